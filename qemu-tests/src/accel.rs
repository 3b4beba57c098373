//! Chooses between KVM and emulation.

use std::io::Write as _;
use std::process::Stdio;
use std::sync::LazyLock;

use abi::Arch;

use crate::{qemu, sys};

/// Without the paravirtual clock, a paused guest's time behaves as it does under emulation.
pub(crate) const KVM_CPU: &str = "max,kvmclock=off";

/// Whether guests of this architecture run on KVM.
#[must_use]
pub fn uses_kvm(arch: Arch) -> bool {
    static WORKS: LazyLock<bool> = LazyLock::new(|| is_wanted() && probe().unwrap_or(false));
    arch == Arch::Amd64 && *WORKS
}

/// Some nested hosts create a machine in which Linux then prints nothing, so there it takes
/// `QUELEA_KVM=1`.
fn is_wanted() -> bool {
    let cpus = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    std::env::var("QUELEA_KVM").map_or(!cpus.contains(" hypervisor"), |value| value == "1")
}

/// Creates a machine, because a nested host may have `/dev/kvm` and still refuse its CPU.
fn probe() -> std::io::Result<bool> {
    let mut qemu = qemu::command("qemu-system-x86_64");
    qemu.args(["-M", "q35", "-accel", "kvm", "-cpu", KVM_CPU]);
    qemu.args(["-nodefaults", "-display", "none", "-monitor", "stdio"]);
    let mut qemu =
        qemu.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
    // If QEMU has ended already, its status says so.
    let _ = qemu.stdin.as_mut().map(|monitor| monitor.write_all(b"quit\n"));
    Ok(qemu.wait()?.success())
}

/// The kernel argument with the TSC's frequency. A guest that measures it on a busy host gets a
/// clock that runs up to four times fast.
pub(crate) fn clock_argument() -> &'static str {
    static ARGUMENT: LazyLock<String> = LazyLock::new(|| {
        sys::tsc_khz().map(|khz| format!("tsc_early_khz={khz}")).unwrap_or_default()
    });
    &ARGUMENT
}
