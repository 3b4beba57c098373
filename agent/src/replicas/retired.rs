//! Lists the copies of replica sets that their volume's record no longer names.

use std::os::unix::fs::MetadataExt as _;

use client::types::Volume;

use super::file::{self, MemberFile, OnDisk as _};
use super::{Host, Memberships};

impl Memberships {
    /// The complete copies that wait for the end of their retention. It reads the disk.
    pub(crate) fn retired(&self) -> Vec<Volume> {
        let Ok(host) = self.host() else { return Vec::new() };
        let all = file::list(&host.state).into_iter().filter(|(_, file)| file.retired_ms > 0);
        all.filter_map(|(set, file)| describe(host, set, &file)).collect()
    }
}

fn describe(host: &Host, set: u64, file: &MemberFile) -> Option<Volume> {
    let (mut stack, votes) =
        (file.stack(&host.state, &host.run, set)?, &file.durable.as_ref()?.votes);
    let device = stack.observe().ok().filter(|device| device.is_consistent)?;
    let (data, owner) = (stack.data_file().ok()?, file.owner());
    let role = match votes.layout.copy_of(&votes.me) {
        _ if votes.layout.primary.member == votes.me => "the primary",
        Some(_) if votes.layout.is_redundant() => "the secondary",
        _ => "an outdated copy",
    };
    Some(Volume {
        node: host.node.clone(),
        kind: "named".into(),
        size_bytes: device.file_bytes,
        bytes: data.blocks() * 512,
        volumes: vec![owner.app.clone()],
        epoch: file.epoch,
        state: Volume::RETIRED.into(),
        note: format!("{role} of a deleted or replaced replicated volume"),
        kept: Some(format!("{set:016x}")),
        since_ms: file.retired_ms,
        // No write is later.
        written_ms: file.retired_ms,
        namespace: owner.namespace,
        app: owner.app,
        slot: owner.slot,
        ..Volume::default()
    })
}
