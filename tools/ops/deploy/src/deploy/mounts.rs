//! Says what each mount of a planned app is.

use std::fmt;

use sched::Spec;
use sched::spec::VolumeKind;
use serde::Serialize;

use super::volumes::VolumePlan;

/// One mount in a plan.
#[derive(Debug, Serialize)]
pub struct MountView {
    pub container: String,
    pub path: String,
    /// `content`, `data`, `node` or `temporary`.
    pub kind: &'static str,
    pub source: String,
    pub starts_empty: bool,
}

impl fmt::Display for MountView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { container, path, kind, source, starts_empty } = self;
        write!(
            f,
            "{container}:{path}: {kind} ({source}){}",
            if *starts_empty { ", starts empty" } else { "" }
        )
    }
}

pub(super) fn of(spec: &Spec, plan: &VolumePlan) -> Vec<MountView> {
    let mut views = Vec::new();
    for container in spec.containers.iter() {
        let view = |path: &String, kind, source, starts_empty| MountView {
            container: container.name.clone(),
            path: path.clone(),
            kind,
            source,
            starts_empty,
        };
        let lists = [("secret", &container.secrets), ("config", &container.configs)];
        let files =
            lists.into_iter().flat_map(|(word, list)| list.iter().map(move |it| (word, it)));
        let files = Vec::from_iter(files.filter_map(|(word, it)| {
            Some(view(
                it.path.as_ref()?,
                if it.writable { "data" } else { "content" },
                format!("{word} {}", it.name),
                false,
            ))
        }));
        for mount in &container.mounts {
            let Some(volume) = spec.volumes.iter().find(|it| it.name == mount.volume) else {
                continue;
            };
            let has_files = files.iter().any(|it| it.path.starts_with(&format!("{}/", mount.path)));
            let (kind, source) = match (volume.owner(&spec.namespace), &volume.image, &volume.path)
            {
                (Some(owner), ..) => ("data", format!("volume {owner}")),
                (_, Some(image), _) => ("content", image.clone()),
                (.., Some(path)) => ("node", path.clone()),
                _ if volume.kind == VolumeKind::Local => {
                    ("data", format!("local volume {}", volume.name))
                }
                _ if has_files && mount.read_only => ("content", "the files below".to_owned()),
                _ => ("temporary", volume.name.clone()),
            };
            let entry = (format!("{}/{}", spec.namespace, spec.app), volume.name.clone());
            views.push(view(
                &mount.path,
                kind,
                source,
                !has_files && (kind == "temporary" || plan.empty.contains(&entry)),
            ));
        }
        views.extend(files);
    }
    views
}
