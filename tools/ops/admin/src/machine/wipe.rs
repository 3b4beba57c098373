//! Wipes the used disks of many machines in two steps: a plan for the operator to confirm, and one
//! order for each node that holds only while that plan does.

use anyhow::{Context as _, Result, ensure};
use client::types::{Disk, MachineDetail, Node};
use setup::order::Action;

use super::NodeDisk;
use super::disk_filter::{DiskFilter, id};
use crate::node::settings::{self, Row};
use ops_context::context::Context;
use ops_deploy::list::is_machine;

/// The disks to wipe on one node.
pub struct Plan {
    pub node: String,
    pub disks: Vec<Disk>,
    /// The node's at the time of the listing. A reboot or any other order voids it.
    challenge: String,
}

impl Plan {
    pub fn rows(&self) -> impl Iterator<Item = NodeDisk> {
        self.disks.iter().map(|disk| NodeDisk { node: self.node.clone(), disk: disk.clone() })
    }

    /// Whether the node still has each disk as it was listed.
    fn holds(&self, now: &MachineDetail) -> bool {
        let without_health = |disk: &Disk| Disk { health: String::new(), ..disk.clone() };
        let is_there = |old| now.disks.iter().any(|new| without_health(new) == without_health(old));
        now.challenge == self.challenge && self.disks.iter().all(is_there)
    }
}

/// Lists the disks of a node that have data, match, and can be spared. Each other one that has data
/// and matches is reported.
///
/// # Errors
/// The node does not tell its disks, or cannot know which are in use.
pub async fn plan(context: &Context, node: &Node, filter: &DiskFilter) -> Result<Plan> {
    let name = &node.name;
    ensure!(
        is_machine(node),
        "it runs on another operating system, which may use any disk; name each by its serial number"
    );
    let detail = super::detail(context, name).await?.context("its build lists no disks")?;
    let settings = settings::list(context, Some(name)).await?;
    let mut disks = Vec::new();
    for disk in filter.apply(&detail.disks)?.into_iter().filter(|disk| !disk.blank) {
        match reason_to_keep(disk, &detail.disks).or_else(|| use_by_pods(disk, node, &settings)) {
            Some(reason) => context.note(format!("{name}: keeping {}: {reason}", id(disk))),
            None => disks.push(disk.clone()),
        }
    }
    Ok(Plan { node: name.clone(), disks, challenge: detail.challenge })
}

/// # Errors
/// The node has changed since the plan, or refuses. It wipes no disk if one of them is busy.
pub async fn carry_out(context: &Context, plan: &Plan) -> Result<()> {
    let now = super::detail(context, &plan.node).await?.unwrap_or_default();
    ensure!(
        plan.holds(&now),
        "it has rebooted or its disks have changed since the list; repeat the command"
    );
    let disks = plan.disks.iter().map(|disk| id(disk).to_owned()).collect();
    let (action, challenge) = (Action::Wipe { disks }, plan.challenge.clone());
    super::send_order(context, &plan.node, challenge, action, None).await.map(drop)
}

fn reason_to_keep(disk: &Disk, all: &[Disk]) -> Option<&'static str> {
    // An offline pool or a damaged state disk has no role, yet may have the only copy of a volume.
    let own = ["a node's state", "pool ", "a Quelea boot medium"];
    if !disk.role.is_empty() {
        Some("the node uses it")
    } else if own.iter().any(|words| disk.contents.contains(words)) {
        Some("it has Quelea's own data, which is wiped only by serial number")
    } else if disk.contents.contains("unreadable") {
        Some("its contents cannot be read")
    } else if disk.contents.ends_with("read-only") {
        Some("it is read-only")
    } else if all.iter().filter(|other| id(other) == id(disk)).count() > 1 {
        Some("several disks have this serial number; an NVMe namespace is wiped by its device name")
    } else {
        None
    }
}

/// The kernel does not tell the node of a pod that has merely opened a device, so grants decide.
fn use_by_pods(disk: &Disk, node: &Node, settings: &[Row]) -> Option<&'static str> {
    let grants = settings.iter().filter(|row| row.key.starts_with("grants."));
    let words = Vec::from_iter(grants.flat_map(|row| row.value.split(['"', '\''])));
    let is_granted = |path: &&str| {
        let partition = path.strip_prefix("/dev/").and_then(|it| it.strip_prefix(&disk.name));
        partition.is_some_and(|it| it.trim_start_matches('p').bytes().all(|b| b.is_ascii_digit()))
            || path.trim_end_matches('/') == "/dev"
            || path.starts_with("/dev/disk")
    };
    if words.iter().any(is_granted) {
        Some("it is granted to pods, so it is wiped only by serial number")
    } else if node.pods > 0 && words.contains(&"privileged") {
        Some("a privileged pod may use it, so it is wiped only by serial number")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn disk(name: &str, contents: &str) -> Disk {
        let serial = name.to_uppercase();
        Disk { name: name.into(), serial, contents: contents.into(), ..Disk::default() }
    }

    #[test]
    fn only_foreign_data_on_a_disk_without_a_role_is_wiped() {
        let is_kept = |disk: Disk| reason_to_keep(&disk, std::slice::from_ref(&disk)).is_some();
        assert!(!is_kept(disk("sda", "a GPT: an ext file system labelled \"photos\"")));
        assert!(is_kept(Disk { role: "boot".into(), ..disk("sda", "a GPT") }));
        for contents in [
            "a GPT: a FAT file system; a node's state, damaged",
            "pool 0a1b2c3d",
            "a Quelea boot medium",
            "unreadable: I/O error",
            "a GPT, read-only",
        ] {
            assert!(is_kept(disk("sda", contents)), "{contents}");
        }
        let paths = [disk("sda", "a GPT"), Disk { name: "sdb".into(), ..disk("sda", "a GPT") }];
        assert!(reason_to_keep(&paths[0], &paths).is_some());
    }

    #[test]
    fn a_disk_that_pods_can_open_is_kept() {
        let is_kept = |key: &str, value: &str, pods| {
            let row =
                Row { target: "all".into(), key: key.into(), value: format!("[\"{value}\"]") };
            use_by_pods(&disk("sda", "a GPT"), &Node { pods, ..Node::default() }, &[row]).is_some()
        };
        for path in ["/dev/sda", "/dev/sda2", "/dev/", "/dev/disk/by-id/x"] {
            assert!(is_kept("grants.devices.osd", path, 0), "{path}");
        }
        for path in ["/dev/sdab", "/dev/sdb", "/dev/kvm"] {
            assert!(!is_kept("grants.devices.osd", path, 1), "{path}");
        }
        assert!(is_kept("grants.namespace.ceph.host_access", "privileged", 1));
        assert!(!is_kept("grants.namespace.ceph.host_access", "privileged", 0));
    }

    #[test]
    fn a_plan_ends_with_a_reboot_or_a_change_of_a_listed_disk() {
        let listed = Disk { serial: String::new(), ..disk("vda", "a GPT") };
        let plan = Plan { node: "n1".into(), disks: vec![listed.clone()], challenge: "1".into() };
        let holds = |challenge: &str, now: Disk| {
            let (challenge, disks) = (challenge.into(), vec![disk("sdb", "a GPT"), now]);
            plan.holds(&MachineDetail { challenge, disks, ..MachineDetail::default() })
        };
        assert!(holds("1", Disk { health: "ok".into(), ..listed.clone() }));
        assert!(!holds("2", listed.clone()));
        assert!(!holds("1", Disk { bytes: 1, ..listed.clone() }));
        assert!(!holds("1", Disk { role: "pool".into(), ..listed.clone() }));
        assert!(!holds("1", Disk { contents: "pool 0a1b2c3d".into(), ..listed }));
    }
}
