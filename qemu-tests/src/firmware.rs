//! Machines that are given no kernel: SeaBIOS with iPXE in the network card's ROM, or OVMF with its
//! own network stack.

use abi::Arch;
use anyhow::{Context as _, Result, ensure};
use std::path::Path;

const CODE: &str = "/usr/share/OVMF/OVMF_CODE_4M.fd";
const SECURE_CODE: &str = "/usr/share/OVMF/OVMF_CODE_4M.secboot.fd";
const ARM64_CODE: &str = "/usr/share/AAVMF/AAVMF_CODE.fd";

/// Marks the arguments of a device that selects its own ROM.
pub(crate) const ROM: &str = "rombar=1";

/// What boots a blank machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Firmware {
    /// SeaBIOS; the card's ROM is iPXE.
    Bios,
    /// SeaBIOS; the site's DHCP server has the ROM load iPXE once more, as `undionly.kpxe`, which
    /// reaches the network through the ROM's PXE functions alone.
    BiosUndi,
    UefiPxe,
    UefiHttp,
    /// Disks first, then PXE.
    DiskOrPxe,
    /// Disks first, then HTTP boot, which is faster.
    DiskOrHttp,
    /// As [`Self::DiskOrPxe`], with Secure Boot and Microsoft's keys.
    SecureBoot,
    /// Disks first, then HTTP boot, with Secure Boot and only OVMF's published test key.
    OwnKey,
}

impl Firmware {
    #[must_use]
    pub fn is_bios(self) -> bool {
        matches!(self, Self::Bios | Self::BiosUndi)
    }

    /// The Debian package to install if this firmware is missing.
    #[must_use]
    pub fn missing(self) -> Option<&'static str> {
        (!self.is_bios() && !Path::new(CODE).exists()).then_some("ovmf")
    }

    /// The network device, and which ROM it has.
    pub(crate) fn nic(self) -> &'static str {
        match self {
            // QEMU fits the device's own ROM, which is iPXE, to it only where none is named.
            Self::Bios | Self::BiosUndi => "virtio-net-pci,bootindex=1,rombar=1",
            // Without a ROM it is OVMF's stack that boots.
            Self::UefiPxe | Self::UefiHttp => "virtio-net-pci,bootindex=1,rombar=1,romfile=",
            _ => "virtio-net-pci,rombar=1,romfile=",
        }
    }

    /// QEMU's arguments; the machine starts paused. `variables` keeps its UEFI variables.
    pub(crate) fn arguments(self, arch: Arch, variables: &Path) -> Result<Vec<String>> {
        let mut arguments = vec!["-S".to_owned()];
        if self.is_bios() {
            return Ok(arguments);
        }
        ensure!(self.missing().is_none(), "{CODE} is not there: apt-get install ovmf");
        let (code, keys) = match self {
            Self::SecureBoot => (SECURE_CODE, ".ms"),
            Self::OwnKey => (SECURE_CODE, ".snakeoil"),
            _ => (CODE, ""),
        };
        let (code, factory) = match arch {
            Arch::Amd64 => (code, format!("/usr/share/OVMF/OVMF_VARS_4M{keys}.fd")),
            Arch::Arm64 => (ARM64_CODE, format!("/usr/share/AAVMF/AAVMF_VARS{keys}.fd")),
        };
        if !variables.exists() {
            std::fs::copy(&factory, variables).with_context(|| format!("copy {factory}"))?;
        }
        if code == SECURE_CODE {
            let protected = "driver=cfi.pflash01,property=secure,value=on";
            arguments.extend(["-M", "smm=on", "-global", protected].map(str::to_owned));
        }
        let drive = |unit: u8, rest: String| format!("if=pflash,format=raw,unit={unit},{rest}");
        let no = |what: &str| format!("name=opt/org.tianocore/{what},string=n");
        arguments.extend(["-drive".into(), drive(0, format!("readonly=on,file={code}"))]);
        arguments.extend(["-drive".into(), drive(1, format!("file={}", variables.display()))]);
        arguments.extend(["-fw_cfg".into(), no("IPv6PXESupport")]);
        if matches!(self, Self::UefiHttp | Self::DiskOrHttp | Self::OwnKey) {
            arguments.extend(["-fw_cfg".into(), no("IPv4PXESupport")]);
        }
        Ok(arguments)
    }
}
