//! Finds the volumes that the argument of a command stands for.

use anyhow::{Result, bail, ensure};
use sched::{Owner, Spec};

use crate::app::deployment::Deployment;
use ops_context::context::{Context, split_namespace};
use ops_context::failure::missing;

/// What `[NAMESPACE/]NAME` or `[NAMESPACE/]APP.SLOT` stands for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    /// A named volume, or the local volumes of a replica.
    One(Owner),
    /// Named volumes of a replica. Scripts that were written for its local volumes keep working
    /// after its app has changed to named ones.
    Mounts { replica: Owner, mounts: Vec<Mount> },
}

/// A named volume in a spec.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mount {
    /// Its name in the spec.
    pub entry: String,
    pub owner: Owner,
}

impl Mount {
    /// Whether this is its name in the spec or in the flock.
    fn is_called(&self, name: &str) -> bool {
        self.entry == name || self.owner.app == compose::volume_name(name)
    }
}

impl Target {
    /// Resolves an argument. `volume` selects one volume of a replica.
    pub async fn resolve(context: &Context, text: &str, volume: Option<&str>) -> Result<Self> {
        let owner = parse(text)?;
        match spec_of(context, &owner).await? {
            Some(spec) => Self::of_replica(owner, &spec, volume),
            None => Ok(Self::One(owner)),
        }
    }

    /// The same, with the replica's replicated and network volumes.
    pub async fn resolve_any(context: &Context, text: &str, volume: Option<&str>) -> Result<Self> {
        let owner = parse(text)?;
        let Some(spec) = spec_of(context, &owner).await? else { return Ok(Self::One(owner)) };
        // Beside directories, they are meant only by their name.
        let mounted =
            spec.network_volumes(owner.slot).filter(|_| volume.is_some() || !spec.is_pinned());
        Self::among(spec.disk_volumes().chain(mounted), owner, &spec, volume)
    }

    fn of_replica(replica: Owner, spec: &Spec, volume: Option<&str>) -> Result<Self> {
        Self::among(spec.disk_volumes(), replica, spec, volume)
    }

    fn among<'a>(
        all: impl Iterator<Item = (Owner, &'a sched::spec::Volume)>,
        replica: Owner,
        spec: &Spec,
        volume: Option<&str>,
    ) -> Result<Self> {
        let all: Vec<Mount> =
            all.map(|(owner, entry)| Mount { entry: entry.name.clone(), owner }).collect();
        if all.is_empty() || replica.slot >= spec.replicas.max(1) {
            return Ok(Self::One(replica));
        }
        let mut mounts = all.clone();
        match volume {
            Some(name) if spec.volumes.iter().any(|entry| entry.name == name) => {
                mounts.retain(|mount| mount.entry == name);
            }
            Some(name) => mounts.retain(|mount| mount.is_called(name)),
            None if spec.has_data() => mounts.clear(),
            // A command for an app must not replace what it only borrows from another namespace.
            None => mounts.retain(|mount| mount.owner.namespace == replica.namespace),
        }
        if let Some(name) = volume.filter(|_| mounts.is_empty() && !spec.has_data()) {
            let names: Vec<&str> = all.iter().map(|mount| mount.entry.as_str()).collect();
            let names = names.join(", ");
            return Err(missing(format!("{replica} has no volume {name}; it has: {names}")));
        }
        // A spec can list one volume under several names.
        mounts.sort_by(|a, b| a.owner.cmp(&b.owner));
        mounts.dedup_by(|a, b| a.owner == b.owner);
        Ok(if mounts.is_empty() { Self::One(replica) } else { Self::Mounts { replica, mounts } })
    }

    /// The data that a command acts on; never empty.
    #[must_use]
    pub fn owners(&self) -> Vec<Owner> {
        match self {
            Self::One(owner) => vec![owner.clone()],
            Self::Mounts { mounts, .. } => mounts.iter().map(|mount| mount.owner.clone()).collect(),
        }
    }
}

/// The spec of a replica. Without the operator's keys it cannot be verified, but a node's own
/// volumes can still be copied and moved.
pub(super) async fn spec_of(context: &Context, owner: &Owner) -> Result<Option<Spec>> {
    if owner.is_named() || !context.has_bundle() {
        return Ok(None);
    }
    let app = Deployment::find(context, &owner.namespace, &owner.app).await?;
    Ok(app.map(|app| app.in_effect()).transpose()?.and_then(|submission| submission.spec().ok()))
}

/// Refuses a replica whose data is all in named volumes, which have backups under their own names.
pub async fn check_has_local_volumes(context: &Context, owner: &Owner) -> Result<()> {
    let spec = spec_of(context, owner).await?.filter(|it| !it.has_data());
    let named = spec.iter().flat_map(|it| it.disk_volumes().chain(it.network_volumes(owner.slot)));
    let names = Vec::from_iter(named.map(|(own, _)| own.to_string())).join(", ");
    match names.is_empty() {
        true => Ok(()),
        false => Err(missing(format!(
            "{owner} has no backup of its own; name one of its volumes: {names}"
        ))),
    }
}

/// A named volume of any kind, or local ones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OneVolume {
    pub owner: Owner,
    /// The operator's choice among the local ones.
    pub local: Option<String>,
}

impl OneVolume {
    /// `APP.SLOT` also stands for a named volume of that replica: its only volume, or `volume`.
    pub async fn resolve(context: &Context, text: &str, volume: Option<&str>) -> Result<Self> {
        let owner = parse(text)?;
        ensure!(
            !owner.is_named() || volume.is_none_or(|it| compose::volume_name(it) == owner.app),
            "--volume selects a volume of a replica, but {text} is a named volume; leave it out"
        );
        let spec = spec_of(context, &owner).await?.filter(|it| volume.is_some() || !it.has_data());
        let named =
            spec.iter().flat_map(|it| it.disk_volumes().chain(it.network_volumes(owner.slot)));
        let named = named.filter(|(own, entry)| {
            own.namespace == owner.namespace
                && volume.is_none_or(|it| {
                    it == entry.name || (it != own.app && compose::volume_name(it) == own.app)
                })
        });
        match Vec::from_iter(named.map(|(own, _)| own)).as_slice() {
            [] => Ok(Self { owner, local: volume.map(str::to_owned) }),
            [only] => Ok(Self { owner: only.clone(), local: None }),
            all => {
                let names = Vec::from_iter(all.iter().map(Owner::to_string)).join(", ");
                bail!("{owner} mounts the volumes {names}; name one of them")
            }
        }
    }
}

/// `NAME` or `APP.SLOT`.
pub(super) fn bare_name(owner: &Owner) -> String {
    split_namespace(&owner.to_string()).1.to_owned()
}

/// Parses `[NAMESPACE/]NAME` or `[NAMESPACE/]APP.SLOT`. Names from a Compose file are mapped as
/// `quelea run` maps them, so `my_shop/pg_data` is `my-shop/pg--data`.
pub fn parse(text: &str) -> Result<Owner> {
    let (namespace, name) = split_namespace(text);
    let replica = name.split_once('.').and_then(|(app, slot)| Some((app, slot.parse().ok()?)));
    let name = replica.map_or(name, |(app, _)| app);
    let is_valid = |text: &str| {
        text.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
            && text.chars().any(|c| c.is_ascii_alphanumeric())
    };
    ensure!(
        is_valid(namespace) && is_valid(name),
        "{text:?} is not a valid volume name: expected [NAMESPACE/]NAME with letters, digits, `-`, \
         `_` and `.`, or a replica such as db.0; see `quelea volume ls`"
    );
    let namespace = compose::project_name(namespace);
    Ok(match replica {
        Some((app, slot)) => Owner::replica(&namespace, &compose::project_name(app), slot),
        None => Owner::named(&namespace, &compose::volume_name(name)),
    })
}

/// Parses the `[NAMESPACE/]NAME` of a named volume.
pub fn parse_name(text: &str) -> Result<Owner> {
    let owner = parse(text)?;
    ensure!(
        owner.is_named(),
        "{text} is a replica, and this command takes a named volume; see `quelea volume ls`"
    );
    Ok(owner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dot_tells_a_replica_from_a_named_volume() {
        assert_eq!(parse("shop/db.1").unwrap(), Owner::replica("shop", "db", 1));
        assert_eq!(parse("data").unwrap(), Owner::named("default", "data"));
        for wrong in ["", "..", "a/b/c", "../x", "my data", "/data"] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
        assert!(parse_name("db.0").unwrap_err().to_string().contains("is a replica"));
    }

    #[test]
    fn compose_names_mean_what_a_deployment_makes_of_them() {
        for (typed, name) in [
            ("my_shop/pg_data", "my-shop/pg--data"),
            ("shop/pg--data", "shop/pg--data"),
            ("PG.Data", "pg-data-651ae06e"),
            ("shop/my_db.0", "shop/my-db.0"),
        ] {
            assert_eq!(parse(typed).unwrap().to_string(), name);
        }
    }

    #[test]
    fn a_replica_stands_for_its_local_volumes_or_else_for_its_named_ones() {
        let resolve = |dump: &str, slot, volume| {
            let text = format!(
                "app = \"db\"\n\
                 [[volume]]\nname = \"data\"\nkind = \"named\"\nsource = \"pg\"\n\
                 [[volume]]\nname = \"lent\"\nkind = \"named\"\nsource = \"other/x\"\n\
                 external = true\n\
                 [[volume]]\nname = \"dump\"\nkind = \"{dump}\"\n\
                 [[container]]\nname = \"c\"\nimage = \"i\"\ncpu = 0.1\nmemory = \"16Mi\"\n\
                 mounts = [{{ volume = \"data\", path = \"/a\" }}, \
                 {{ volume = \"lent\", path = \"/b\" }}, {{ volume = \"dump\", path = \"/c\" }}]\n"
            );
            let spec = Spec::parse(&text, "db.toml").unwrap();
            let target = Target::of_replica(Owner::replica("default", "db", slot), &spec, volume)?;
            anyhow::Ok(target.owners().iter().map(Owner::to_string).collect::<Vec<_>>().join(" "))
        };
        for (dump, slot, volume, owners) in [
            ("named", 0, None, "dump pg"),
            ("named", 0, Some("data"), "pg"),
            ("named", 0, Some("pg"), "pg"),
            ("named", 0, Some("lent"), "other/x"),
            ("named", 1, None, "db.1"),
            ("local", 0, None, "db.0"),
            ("local", 0, Some("dump"), "db.0"),
            ("local", 0, Some("data"), "pg"),
        ] {
            assert_eq!(resolve(dump, slot, volume).unwrap(), owners, "{dump} {slot} {volume:?}");
        }
        let error = resolve("named", 0, Some("logs")).unwrap_err().to_string();
        assert!(error.contains("it has: data, lent, dump"), "{error}");
    }
}
