//! An image's `VOLUME`, as the anonymous volume that Docker Compose keeps for it.

use std::path::Path;

use sched::spec::VOLUMES_MAX;

use super::{Mounts, Source, anonymous};
use crate::depends::Parts;
use crate::deployed::Container;
use crate::load::Project;
use crate::mounts::{From, Mount, is_kernel_path};
use crate::note::{Notes, Weight};
use crate::yaml::Node;
use crate::{Request, app};

/// Adds a mount for each volume of an image that no other mount covers.
pub(super) fn add(
    request: &Request,
    project: &Project,
    parts: &Parts,
    mounts: &mut Mounts,
    notes: &mut Notes,
) {
    let services = project.services();
    let lenders = Vec::from_iter(services.iter().flat_map(|(_, it)| it.strings_at("volumes_from")));
    for (key, node) in services {
        let (service, pod) = (key.name.as_str(), &parts.of[&key.name].pod);
        // Jobs and daemons have no local volumes.
        let is_lender = lenders.iter().any(|it| it.split(':').next() == Some(service));
        if (parts.of[pod].is_job && !is_lender) || parts.is_daemon(pod) {
            continue;
        }
        let container = Container::of_service(request, &project.name, service);
        let image = app::image_name(project, service, node);
        let targets = match request.flock.images.get(&image) {
            Some(image) => image.volumes.clone(),
            None => deployed_targets(project, &container),
        };
        for target in targets.iter().map(|target| target.trim_end_matches('/')) {
            let count: usize = parts.members(pod).map(|member| volume_count(&mounts[member])).sum();
            // `quelea run` warns of each volume that gets no mount.
            if count >= VOLUMES_MAX || !is_free(target, node, &mounts[service]) {
                continue;
            }
            let name = format!("VOLUME {target}");
            if container.runs(&image) && !container.has_mount(target) {
                let effect = "its files are in no volume, and are lost with the pod; save them \
                              with `quelea pod cp`";
                container.note_kept(&name, effect, &key.at, notes);
                continue;
            }
            let note = "the image's volume is kept, which ties each replica to its node; if its \
                        files need not last, list the path in `tmpfs`";
            notes.add(Weight::Differs, &name, service, &key.at, note);
            let source = Source::Anonymous { service: service.into(), target: target.into() };
            let mount = Mount::new(&key.at, target, From::Volume(source));
            mounts.entry(service.into()).or_default().push(Mount { is_implied: true, ..mount });
        }
    }
}

/// An image that could not be looked up must not cost a deployed service its volumes.
fn deployed_targets(project: &Project, container: &Container<'_>) -> Vec<String> {
    let own = container.volumes().filter(|(target, volume)| {
        (volume.is_local() && volume.name == app::name(&format!("{}{target}", container.name)))
            || volume.owner(&project.name) == Some(anonymous(&project.name, container.name, target))
    });
    own.map(|(target, _)| target.to_owned()).collect()
}

fn volume_count(mounts: &[Mount]) -> usize {
    let is_volume = |mount: &&Mount| {
        !matches!(mount.from, From::Tmpfs { .. } | From::Files { directory: None, .. })
    };
    mounts.iter().filter(is_volume).count()
}

fn is_free(target: &str, service: &Node, mounts: &[Mount]) -> bool {
    let (path, tmpfs) = (Path::new(target), service.strings_at("tmpfs"));
    let tmpfs = tmpfs.iter().filter_map(|entry| entry.split(':').next());
    let mut taken = mounts.iter().map(|mount| mount.target.as_str()).chain(tmpfs).chain(["/dev"]);
    path.is_absolute() && !is_kernel_path(target) && !taken.any(|other| path.starts_with(other))
}
