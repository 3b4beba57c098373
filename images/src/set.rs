//! The two module sets: QEMU's devices, and server hardware.

use abi::Arch;

use crate::{kernel::Flavour, modules::Want};

/// Which machines an image is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Set {
    /// Virtio devices on the cloud kernel: small, boots fastest.
    Qemu,
    /// Server NICs, disks, watchdogs and consoles on the generic kernel.
    Rack,
}

use Want::{Dir, Module, Optional};

/// The modules that every node needs for pods, loaded at boot in this order. `quota_v2` must be
/// loaded before a disk with quotas is mounted. The `nft` modules serve the agent's firewall
/// (`netshim::nft`); the kernel would otherwise call `modprobe` for them.
pub const ALWAYS: [&str; 12] = [
    "tun",
    "loop",
    "erofs",
    "overlay",
    "quota_v2",
    "nf_tables",
    "nft_ct",
    "nft_chain_nat",
    "nft_masq",
    "nft_nat",
    "nft_reject_inet",
    "nft_fib_inet",
];

const BASE: &[Want] = &[
    Module("tun"),
    Module("loop"),
    Module("erofs"),
    Module("overlay"),
    Module("quota_v2"),
    Module("nf_tables"),
    Module("nft_ct"),
    Module("nft_chain_nat"),
    Module("nft_masq"),
    Module("nft_nat"),
    Module("nft_reject_inet"),
    Module("nft_fib_inet"),
    Module("ext4"),
    Module("button"),
    Module("virtio_pci"),
    Module("virtio_net"),
    Module("virtio_blk"),
    Module("virtio_console"),
    Module("virtio_rng"),
    // State disks: what QEMU, hypervisors and most servers have.
    Module("virtio_scsi"),
    Module("nvme"),
    Module("ahci"),
    Module("sd_mod"),
    // The watchdog that firmware describes, and the kernel's own where there is none.
    Module("wdat_wdt"),
    Module("softdog"),
    // Firmware variables and what is kept of a crash. ERST is built in.
    Module("efivarfs"),
    Module("efi_pstore"),
    Module("ramoops"),
];

/// The drivers of `[lan]`, bonds, VLANs, mirrors, snapshots and encrypted devices.
/// They are loaded at the first use.
const ON_DEMAND: &[Want] = &[
    Module("bonding"),
    Module("8021q"),
    Module("raid1"),
    Module("macvlan"),
    Module("ipvlan"),
    Module("dm_crypt"),
    Module("dm_snapshot"),
    Module("xts"),
];

/// The drivers of network and replicated volumes, and what they ask for by name.
pub(crate) const NETWORK_STORAGE: &[Want] = &[
    Module("nfsv3"),
    Module("nfsv4"),
    Module("cifs"),
    Module("nls_utf8"),
    Module("cmac"),
    Module("gcm"),
    Module("ccm"),
    Module("ctr"),
    // Newer kernels have it as a library, which `gcm` depends on.
    Optional("ghash_generic"),
    Module("rbd"),
    Module("drbd"),
];

const RACK: &[Want] = &[
    Dir("drivers/net/ethernet/amazon"),
    Dir("drivers/net/ethernet/amd/xgbe"),
    Dir("drivers/net/ethernet/aquantia"),
    Dir("drivers/net/ethernet/broadcom/bnxt"),
    Module("tg3"),
    Dir("drivers/net/ethernet/chelsio/cxgb4"),
    Dir("drivers/net/ethernet/cisco"),
    Dir("drivers/net/ethernet/emulex"),
    Dir("drivers/net/ethernet/google"),
    Dir("drivers/net/ethernet/intel"),
    Dir("drivers/net/ethernet/mellanox"),
    Dir("drivers/net/ethernet/pensando"),
    Dir("drivers/net/ethernet/realtek"),
    Module("sfc"),
    Dir("drivers/net/vmxnet3"),
    Module("hv_netvsc"),
    Module("bnx2"),
    Module("bnx2x"),
    Module("qede"),
    Module("ata_piix"),
    Module("mpt3sas"),
    Module("mptsas"),
    Module("lpfc"),
    Module("qla2xxx"),
    Module("mpi3mr"),
    Module("megaraid_sas"),
    Module("hpsa"),
    Module("smartpqi"),
    Module("aacraid"),
    Module("hv_storvsc"),
    Module("usb_storage"),
    Module("uas"),
    Module("xhci_pci"),
    Module("ehci_pci"),
    Module("usbhid"),
    Module("hid_generic"),
    Module("ipmi_si"),
    Module("ipmi_devintf"),
    Module("ipmi_watchdog"),
    Module("vfat"),
    Module("nls_ascii"),
    Module("nls_cp437"),
    Module("zram"),
];

/// What differs between architectures.
struct OfArch {
    base: &'static [Want<'static>],
    on_demand: &'static [Want<'static>],
    rack: &'static [Want<'static>],
}

const AMD64: OfArch = OfArch {
    // QEMU's watchdog.
    base: &[Module("i6300esb")],
    on_demand: &[Module("aesni_intel")],
    rack: &[
        Module("vmd"),
        Module("isci"),
        Module("acpi_cpufreq"),
        Module("vmw_pvscsi"),
        // Intel's watchdog is a device of one of the two bridges.
        Module("iTCO_wdt"),
        Module("lpc_ich"),
        Module("i2c_i801"),
        Module("sp5100_tco"),
        Module("hpwdt"),
        // Memory errors and temperatures.
        Module("sb_edac"),
        Module("skx_edac"),
        Module("i10nm_edac"),
        Module("ie31200_edac"),
        Module("amd64_edac"),
        Module("coretemp"),
        Module("k10temp"),
        // The cards and controllers of used servers. An operator's own kernel may lack them.
        Optional("qlcnic"),
        Optional("netxen_nic"),
        Optional("bna"),
        Optional("sfc_siena"),
        Optional("sfc_falcon"),
        Optional("cxgb3"),
        Optional("arcmsr"),
        Optional("3w_9xxx"),
        Optional("3w_sas"),
        Optional("pm80xx"),
        Optional("mvsas"),
        Optional("pata_atiixp"),
        // A BMC's virtual keyboard is often a USB 1.1 device.
        Optional("uhci_hcd"),
        Optional("ohci_pci"),
        // `/dev/kvm`, which is built into the kernels for arm64.
        Optional("kvm_intel"),
        Optional("kvm_amd"),
    ],
};

const ARM64: OfArch = OfArch {
    base: &[Module("sbsa_gwdt")],
    on_demand: &[Module("aes_ce_blk"), Module("aes_neon_bs")],
    rack: &[
        // Ampere's BMC interface and temperatures.
        Module("ipmi_ssif"),
        Module("i2c_designware_platform"),
        Module("xgene_hwmon"),
        // The controllers in Kunpeng and ThunderX processors.
        Module("hns3"),
        Module("hclge"),
        Module("hisi_sas_v3_hw"),
        Module("nicpf"),
        Module("nicvf"),
        Module("ahci_platform"),
        // Raspberry Pi 4: network, USB, SD card and watchdog.
        Module("genet"),
        Module("mdio_bcm_unimac"),
        Module("broadcom"),
        Module("pcie_brcmstb"),
        Module("reset_raspberrypi"),
        Module("xhci_plat_hcd"),
        Module("sdhci_iproc"),
        Module("mmc_block"),
        Module("bcm2835_wdt"),
    ],
};

fn of_arch(arch: Arch) -> OfArch {
    match arch {
        Arch::Amd64 => AMD64,
        Arch::Arm64 => ARM64,
    }
}

impl Set {
    pub const ALL: [Self; 2] = [Self::Qemu, Self::Rack];

    /// `qemu` or `rack`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Qemu => "qemu",
            Self::Rack => "rack",
        }
    }

    /// The set of that name.
    #[must_use]
    pub fn by_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|set| set.name() == name)
    }

    /// The kernel build it goes with.
    #[must_use]
    pub fn flavour(self) -> Flavour {
        match self {
            Self::Qemu => Flavour::Cloud,
            Self::Rack => Flavour::Generic,
        }
    }

    /// The modules that the set includes.
    #[must_use]
    pub fn wants(self, arch: Arch) -> Vec<Want<'static>> {
        [&self.wants_at_boot(arch), ON_DEMAND, of_arch(arch).on_demand].concat()
    }

    /// Those of them that a machine may load at boot.
    #[must_use]
    pub fn wants_at_boot(self, arch: Arch) -> Vec<Want<'static>> {
        let OfArch { base, rack, .. } = of_arch(arch);
        match self {
            Self::Qemu => [BASE, base].concat(),
            Self::Rack => [BASE, base, RACK, rack].concat(),
        }
    }

    /// Whether the modules for the boot are stored decompressed and without Debian's signature.
    ///
    /// Checking the signature is nine tenths of a module's load time (44 million instructions), and
    /// xz is most of the rest. A virtual machine loads most of its few modules, and they compress
    /// better together. A kernel that requires signatures (Secure Boot's lockdown,
    /// `module.sig_enforce`) needs the rack set. A rack machine loads a tenth of its hundred
    /// modules, and decompressing them all would take 29 MB of memory.
    #[must_use]
    pub fn strips_modules(self) -> bool {
        self == Self::Qemu
    }

    /// The size budget of the initramfs.
    #[must_use]
    pub fn initramfs_bytes_max(self) -> u64 {
        match self {
            Self::Qemu => 6_000_000,
            Self::Rack => 16_000_000,
        }
    }
}
