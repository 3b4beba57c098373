//! A volume of the type `tmpfs` that several containers mount. A tmpfs belongs to one container
//! here, so such a volume is rewritten to an ordinary one.

use crate::Request;
use crate::deploy::swarm;
use crate::deployed::Container;
use crate::load::Project;
use crate::note::{Notes, Weight};
use crate::yaml::{Key, Node, Value};

const KEY: &str = "volumes: type: tmpfs";

pub(crate) fn rewrite(request: &Request, project: &mut Project, notes: &mut Notes) {
    let volumes = project.section("volumes").iter().filter(|(key, volume)| {
        volume.text_at("driver_opts.type").as_deref() == Some("tmpfs")
            && must_share(request, project, key, notes)
    });
    for name in Vec::from_iter(volumes.map(|(key, _)| key.name.clone())) {
        if let Some(volume) = project.root.get_mut("volumes").and_then(|all| all.get_mut(&name)) {
            volume.remove("driver_opts");
        }
        let services = project.root.get_mut("services").map(|services| &mut services.value);
        let Some(Value::Map(services)) = services else { return };
        for list in services.iter_mut().filter_map(|(_, service)| service.get_mut("volumes")) {
            let Value::List(mounts) = &mut list.value else { continue };
            mounts.iter_mut().filter(|mount| is_of(mount, &name)).for_each(start_empty);
        }
    }
}

fn is_of(mount: &Node, volume: &str) -> bool {
    mount.text_at("source").as_deref() == Some(volume)
}

fn start_empty(mount: &mut Node) {
    let options = mount.remove("volume");
    let mut options =
        options.unwrap_or_else(|| Node::new(&mount.at, Value::Map(Default::default())));
    options.set("nocopy", Node::text(&mount.at, "true"));
    mount.set("volume", options);
}

fn must_share(request: &Request, project: &Project, volume: &Key, notes: &mut Notes) -> bool {
    let services = project.services();
    // Each mount as its service and its path.
    let mut mounts = Vec::new();
    let lenders: usize = services.iter().map(|(_, it)| 1 + it.items_at("volumes_from").len()).sum();
    for (key, service) in services {
        if !project.budget.spend(1 + service.items_at("volumes").len()) {
            return false;
        }
        for mount in service.items_at("volumes").iter().filter(|it| is_of(it, &volume.name)) {
            if !project.budget.spend(lenders) {
                return false;
            }
            let lends = |from: &String| from.split(':').next() == Some(&key.name);
            let users = services.iter().filter(|(other, node)| {
                other.name == key.name || node.strings_at("volumes_from").iter().any(lends)
            });
            mounts.extend(users.map(|user| (user, mount.text_at("target").unwrap_or_default())));
        }
    }
    let nodes = || mounts.iter().map(|((_, node), _)| node);
    let count = |node: &Node| node.text_at("scale").or(node.text_at("deploy.replicas"));
    if mounts.len() < 2 && nodes().filter_map(count).all(|count| count == "1") {
        return false;
    }
    // Swarm spreads replicas over nodes, which share no volume.
    if (mounts.len() < 2 && swarm::is_stack(project))
        || nodes().any(|node| node.text_at("deploy.mode").as_deref() == Some("global"))
    {
        let note = "each container has its own tmpfs, and does not see the files of the others";
        notes.add(Weight::Differs, KEY, &volume.name, &volume.at, note);
        return false;
    }
    let separate = Vec::from_iter(mounts.iter().filter_map(|((key, _), target)| {
        let container = Container::of_service(request, &project.name, &key.name);
        let target = target.trim_end_matches('/');
        let is_shared =
            container.volumes().any(|(path, it)| path == target && it.owner("").is_some());
        (container.has_mount(target) && !is_shared).then_some(container)
    }));
    if separate.len() == mounts.len() {
        let effect = "each container has its own tmpfs";
        separate.iter().for_each(|it| it.note_kept(KEY, effect, &volume.at, notes));
        return false;
    }
    let note = "to be shared, it is a named volume without mount options: its files are on disk \
                and in backups, and outlast the containers";
    notes.add(Weight::Differs, KEY, &volume.name, &volume.at, note);
    true
}
