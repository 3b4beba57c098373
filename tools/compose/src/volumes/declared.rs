//! The identity of a top-level volume, with `name:` and `external:`.
//!
//! Docker has one set of names for all projects: a key `data` is `PROJECT_data`, and `name: data`
//! is `data`. Here the first is `PROJECT/data`. The second is `PROJECT/shared---data` in the
//! project that is deployed first, where the others find it.

use compact::BTreeSet;
use sched::Owner;

use super::{Identity, note_missing};
use crate::load::{Project, is_true};
use crate::note::{Notes, Weight};
use crate::volume_name::{encode, is_valid, keep_or_encode};
use crate::yaml::{At, Node};
use crate::{Error, Flock, Request, app};

fn is_external(node: &Node) -> bool {
    is_true(node, "external") || node.text_at("external.name").is_some()
}

/// The name by which other projects know the volume of a key, unless that is `PROJECT_KEY`.
fn global_name(project: &Project, key: &str) -> Option<String> {
    let node = project.volume(key)?;
    let name = node.get("name").or_else(|| node.at_path("external.name")).and_then(Node::literal);
    name.filter(|name| !name.is_empty()).or(is_external(node).then_some(key)).map(str::to_owned)
}

fn shared(name: &str) -> String {
    encode(&format!("shared/{name}"))
}

/// Each reading of a name as `PROJECT_KEY`.
fn project_volumes(name: &str) -> impl Iterator<Item = Owner> {
    let owner = move |at: usize| Owner::named(&app::name(&name[..at]), &encode(&name[at + 1..]));
    name.match_indices('_').map(move |(at, _)| owner(at))
}

/// Whether a volume is that of a key without `name:` in this project.
fn is_private(project: &Project, owner: &Owner) -> bool {
    let keys = project.section("volumes").iter().map(|(key, _)| key.name.as_str());
    let names = || keys.filter(|key| global_name(project, key).is_none()).map(encode).collect();
    owner.namespace == project.name
        && project.private_volumes.get_or_init(names).contains(&owner.app)
}

/// The volume that a key refers to if no other project has it.
pub(super) fn own(project: &Project, key: &str) -> Owner {
    let in_project = |name: String| Owner::named(&project.name, &name);
    let Some(name) = global_name(project, key) else { return in_project(encode(key)) };
    if let Some((namespace, name)) = name.split_once('/').filter(|(first, _)| is_valid(first)) {
        return Owner::named(namespace, &keep_or_encode(name));
    }
    if let Some(owner) = project_volumes(&name).find(|owner| owner.namespace == project.name) {
        return owner;
    }
    let plain = in_project(keep_or_encode(&name));
    if project.volume(key).is_some_and(is_external) && !is_private(project, &plain) {
        return plain;
    }
    in_project(shared(&name))
}

/// The existing volumes that a name may mean, of the first kind that has any: in the project's
/// namespace, mounted by the project already, in `default`, elsewhere.
fn candidates(project: &Project, flock: &Flock, name: &str) -> Vec<Owner> {
    let (shared, of_projects) = (shared(name), project_volumes(name).collect::<Vec<_>>());
    let plain = Owner::named("default", &keep_or_encode(name));
    let fits = |owner: &&Owner| {
        owner.app == shared
            || of_projects.contains(owner)
            || (**owner == plain && !is_private(project, owner))
    };
    let specs = flock.specs.iter().filter(|spec| spec.namespace == project.name);
    let mounted: BTreeSet<Owner> =
        specs.flat_map(|spec| spec.named_volumes()).map(|(owner, _)| owner).collect();
    let rank = |owner: &Owner| {
        (owner.namespace != project.name, !mounted.contains(owner), owner.namespace != "default")
    };
    let best = flock.named.iter().filter(fits).map(rank).min();
    flock.named.iter().filter(fits).filter(|owner| Some(rank(owner)) == best).cloned().collect()
}

/// Swarm gives each replica its own volume by `{{.Task.Slot}}` in the name.
fn note_template(project: &Project, key: &str, exists: bool, at: &At, notes: &mut Notes) {
    let has_replicas = project.services().iter().any(|(_, service)| {
        project.budget.spend(1 + service.items_at("volumes").len())
            && service.text_at("deploy.replicas").is_some_and(|count| count != "1" && count != "0")
            && service
                .items_at("volumes")
                .iter()
                .any(|it| it.text_at("source").as_deref() == Some(key))
    });
    let note = "the template is not filled in, so all replicas share one volume; a mount without a \
                name, as in `volumes: [/data]`, gives each its own";
    match has_replicas && !exists {
        true => notes.change("shares", "volumes: name", key, at, note),
        false => notes.add(Weight::Lacking, "volumes: name", key, at, note),
    }
}

/// `has_data`: a local volume of the project has files for this key.
pub(super) fn identity(
    project: &Project,
    request: &Request,
    key: &str,
    has_data: bool,
    at: &At,
    notes: &mut Notes,
) -> Result<Identity, Error> {
    let (flock, owner) = (&request.flock, own(project, key));
    let Some(name) = global_name(project, key) else {
        return Ok(Identity { owner, is_external: false });
    };
    if name.contains("{{") {
        note_template(project, key, flock.named.contains(&owner), at, notes);
    }
    let is_foreign = |owner: &Owner| owner.namespace != project.name;
    let must_exist = project.volume(key).is_some_and(is_external) || is_foreign(&owner);
    if flock.named.contains(&owner) {
        return Ok(Identity { owner, is_external: must_exist });
    }
    let found = candidates(project, flock, &name);
    let full = |owner: &Owner| format!("{}/{}", owner.namespace, owner.app);
    let shown = found.iter().map(full).collect::<Vec<_>>().join(" and ");
    if has_data && !is_foreign(&owner) && found.iter().all(is_foreign) {
        if !found.is_empty() {
            let note = format!(
                "this project has its own files for `{name}` and keeps them, apart from {shown}; \
                 to share a volume, set `name: NAMESPACE/NAME`"
            );
            notes.add(Weight::Differs, "volumes: name", key, at, note);
        }
        return Ok(Identity { owner, is_external: false });
    }
    match found.as_slice() {
        [] => {
            let is_external = must_exist && note_missing(request, &owner, at, notes);
            if is_external && request.is_offline {
                let note = "`quelea app convert` cannot look up an external volume, so it would be \
                            created empty; `quelea plan` and `quelea run` find it in the flock";
                notes.change("external", "volumes: external", key, at, note);
            }
            Ok(Identity { owner, is_external })
        }
        [only] => {
            if is_foreign(only) {
                let note = format!("`{name}` is the volume {shown} of another namespace");
                notes.add(Weight::Differs, "volumes: name", key, at, note);
            }
            Ok(Identity { owner: only.clone(), is_external: must_exist || is_foreign(only) })
        }
        [first, ..] => {
            let error = Error::at(at, format!("the volume name `{name}` matches {shown}"));
            Err(error.help(format!("choose one: {key}: {{ name: {} }}", full(first))))
        }
    }
}
