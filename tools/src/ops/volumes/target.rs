//! Finds the volumes that the argument of a command stands for.

use anyhow::{Context as _, Result, ensure};
use sched::{Owner, Spec};

use crate::ops::app::deployment::Deployment;
use crate::ops::context::{Context, split_namespace};
use crate::ops::failure::missing;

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
        self.entry == name || self.owner.app == name
    }
}

impl Target {
    /// Resolves an argument. `volume` selects one volume of a replica.
    pub async fn resolve(context: &Context, text: &str, volume: Option<&str>) -> Result<Self> {
        let owner = parse(text)?;
        // Without the operator's keys the spec cannot be verified, but a node's own volumes can
        // still be copied and moved.
        if owner.is_named() || !context.has_bundle() {
            return Ok(Self::One(owner));
        }
        let app = Deployment::find(context, &owner.namespace, &owner.app).await?;
        let submission = app.map(|app| app.in_effect()).transpose()?;
        match submission.and_then(|submission| submission.spec().ok()) {
            Some(spec) => Self::of_replica(owner, &spec, volume),
            None => Ok(Self::One(owner)),
        }
    }

    fn of_replica(replica: Owner, spec: &Spec, volume: Option<&str>) -> Result<Self> {
        let all = spec.disk_volumes();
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

/// Parses `[NAMESPACE/]NAME` or `[NAMESPACE/]APP.SLOT`.
pub fn parse(text: &str) -> Result<Owner> {
    let (namespace, name) = split_namespace(text);
    let Some((app, slot)) = name.split_once('.') else { return parse_name(text) };
    let slot = slot.parse().ok().with_context(|| {
        format!(
            "{text} is not a replica or a volume: expected APP.SLOT, such as db.0, or a volume's \
             name; see `quelea volume ls`"
        )
    })?;
    Ok(Owner::replica(namespace, app, slot))
}

/// Parses the `[NAMESPACE/]NAME` of a named volume.
pub fn parse_name(text: &str) -> Result<Owner> {
    let (namespace, name) = split_namespace(text);
    let is_replica = name.split_once('.').is_some_and(|(_, slot)| slot.parse::<u32>().is_ok());
    ensure!(
        !is_replica,
        "{text} is a replica, and this command takes a named volume; see `quelea volume ls`"
    );
    ensure!(
        identity::name_is_valid(namespace) && identity::name_is_valid(name),
        "{text:?} is not a valid volume name: use at most 63 of a-z, 0-9 and `-`, optionally \
         prefixed with NAMESPACE/"
    );
    Ok(Owner::named(namespace, name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dot_tells_a_replica_from_a_named_volume() {
        assert_eq!(parse("shop/db.1").unwrap(), Owner::replica("shop", "db", 1));
        assert_eq!(parse("data").unwrap(), Owner::named("default", "data"));
        for wrong in ["", "db.x", "a/b/c", "../x", "My_Data", "/data"] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
        assert!(parse_name("db.0").unwrap_err().to_string().contains("is a replica"));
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
