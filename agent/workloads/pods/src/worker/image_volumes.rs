//! Mounts a pod's image volumes. Each is assembled and released like a container's root.

use std::os::fd::BorrowedFd;

use containers::pod::{Bind, PodSpec};
use imagefs::Upper;
use sched::spec::Volume;
use storage::volumes::prepare::binds;

use super::{PrepareError, Worker};
use crate::plan::Plan;

/// The upper layer holds only the mount points of what is mounted inside the volume.
const UPPER: Upper = Upper::Tmpfs { size_bytes: 1 << 20 };

impl Worker {
    pub(super) fn add_image_volumes(
        &mut self,
        plan: &Plan,
        users: Option<BorrowedFd<'_>>,
        pod: &mut PodSpec,
    ) -> Result<(), PrepareError> {
        let spec = &plan.claim.spec;
        for Volume { name, image, .. } in &spec.volumes {
            let Some(image) = image else { continue };
            // No container has a dot in its name.
            let (image, dir) = (
                self.image(Plan::digest_of(image))?,
                plan.container_dir(&format!("volume.{name}")),
            );
            let root = self.mounts.assemble(&self.store, &image, &dir, UPPER, users);
            let root =
                root.map_err(|error| PrepareError::ImageVolume { volume: name.clone(), error })?;
            for (from, container) in spec.containers.iter().zip(&mut pod.containers) {
                let own = binds(spec, from, |it| (it.name == *name).then(|| root.path.clone()));
                // The overlay has the pod's ids already.
                container.binds.extend(own.map(|bind| Bind {
                    read_only: true,
                    idmap: false,
                    ..bind
                }));
            }
        }
        Ok(())
    }
}
