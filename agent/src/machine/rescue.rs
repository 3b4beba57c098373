//! `quelead install`: installs a node from another system, such as a provider's rescue system.

use std::path::Path;

use anyhow::Context as _;
use bootdisk::NodeFiles;
use identity::Credentials;
use installer::{Image, Payload, Plan, disks};
use setup::boot_facts;
use setup::config::NodeFile;

/// `dir` has a boot directory as `boot`, the node's `/etc/quelea` as `node`, and optionally its own
/// kernel arguments as `cmdline`. Returns a sentence about the result.
pub fn run(dir: &Path, wanted: &[String], wipe: bool) -> anyhow::Result<String> {
    let node = dir.join("node");
    NodeFile::open(&node.join("node.toml"))?;
    Credentials::open(&node).context("create the node's credentials with `quelea node init`")?;
    if let Some(mac) = uplink_mac() {
        std::fs::write(node.join(abi::network::BOOT_PORT_FILE), mac)?;
    }
    let cmdline = boot_facts::read(&dir.join("cmdline"));
    let payload = Payload {
        boot: Image::open(&dir.join("boot"))?.for_machine(&cmdline, ""),
        node: NodeFiles::read(&node).with_context(|| format!("cannot read {}", node.display()))?,
    };
    let plan = Plan::new(&disks::list(""), wanted, wipe, None)?;
    Ok(installer::install(&plan, &payload)?.1)
}

/// The MAC address of the port with this system's default route (proc_net(5)).
fn uplink_mac() -> Option<String> {
    let routes = boot_facts::read("/proc/net/route".as_ref());
    let (device, _) = routes
        .lines()
        .filter_map(|it| it.split_once('\t'))
        .find(|it| it.1.starts_with("00000000"))?;
    std::fs::read_to_string(format!("/sys/class/net/{device}/address")).ok()
}
