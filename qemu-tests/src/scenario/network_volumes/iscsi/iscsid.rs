//! The daemon of open-iscsi on a node, as a server has it.

use abi::Arch;
use anyhow::{Result, ensure};
use images::cpio::Archive;
use images::deb::Apt;

use super::super::Rack;
use crate::Env;
use crate::pace::eventually;
use crate::scenario::operator::seconds;

const DIR: &str = "/usr/lib/open-iscsi";

pub(super) fn files(env: &Env) -> Result<Archive> {
    let (mut files, apt) = (Archive::new(), Apt::new(Arch::HOST, &env.cache));
    images::add_programs(&mut files, &apt, &["open-iscsi"], &["iscsid"], DIR)?;
    files.file("etc/iscsi/name", 0o644, "InitiatorName=iqn.2026-01.test:host\n")?;
    files.file("etc/iscsi/iscsid.conf", 0o644, "")?;
    // It looks up the user of each client.
    files.file("etc/passwd", 0o644, "root:x:0:0::/:\n")?;
    files.file_from(&format!("{}/busybox", &DIR[1..]), 0o755, "/bin/busybox".as_ref())?;
    Ok(files)
}

/// Starts or restarts it, and waits until it has looked at the machine's sessions.
pub(super) fn restart(rack: &mut Rack, machine: usize) -> Result<()> {
    let (ctl, log) = (&mut rack.ctls[machine], "/tmp/iscsid.log");
    let loader = format!("{DIR}/ld.so");
    eventually(seconds(30), "iscsid ends", || {
        let running = ctl.find(&loader)?;
        running.iter().try_for_each(|pid| ctl.kill(*pid, libc::SIGKILL))?;
        ensure!(running.is_empty(), "{running:?}");
        Ok(())
    })?;
    let script = format!(
        "$(cat /proc/sys/kernel/modprobe) iscsi_tcp; mkdir -p /run/lock/iscsi
         exec {loader} --library-path {DIR} {DIR}/iscsid -f -d 8 -i /etc/iscsi/name"
    );
    ctl.write(log, "")?;
    ctl.spawn(&[&format!("{DIR}/busybox"), "sh", "-c", &script], log)?;
    let has_sessions = !ctl.list("/sys/class/iscsi_session").unwrap_or_default().is_empty();
    eventually(seconds(60), "iscsid starts", || {
        let text = ctl.read(log)?;
        ensure!(
            text.contains(if has_sessions { "reaped pid" } else { "in ctldev_open" }),
            "{text}"
        );
        Ok(())
    })
}
