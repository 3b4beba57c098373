//! Arguments of `quelea boot`.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};

/// `quelea boot`.
#[derive(Subcommand, Debug)]
pub enum Boot {
    /// Build a boot directory: kernel, initramfs, firmware, loaders and unified kernel image
    Build(Box<Build>),
    /// Boot machines over their network: DHCP, TFTP and HTTP from this machine, or through a
    /// running node
    ///
    /// Runs as a proxy beside the site's DHCP server, or with --dhcp as the only one. BIOS and UEFI
    /// machines boot by PXE (iPXE by TFTP, the rest by HTTP); UEFI machines can also use HTTP boot.
    /// Each machine gets its name and labels with its image.
    ///
    /// A machine fetches its keys over TLS, once, by a one-time URL that comes with its image.
    /// Anyone who can impersonate the machine or this server while it boots gets them, so provision
    /// on a network that only the rack is on.
    Serve(Box<Serve>),
}

/// `quelea boot serve`.
#[derive(Args, Debug)]
pub struct Serve {
    /// The boot directory, made by `quelea boot build`; one for each architecture of the machines
    #[arg(required = true, value_name = "DIR")]
    pub dirs: Vec<PathBuf>,
    /// Names and labels of machines, by MAC address (TOML)
    #[arg(long, value_name = "FILE")]
    pub rack: Option<PathBuf>,
    /// Serve on this node's network: the NAME of a node in the connected flock, or NAME@ADDRESS
    ///
    /// The node only relays traffic; files, names and keys stay on this machine.
    #[arg(long, value_name = "NODE")]
    pub on: Option<String>,
    /// Network interface to serve on [default: the only one with an address; with --on the node's
    /// own]
    #[arg(short, long, value_name = "NAME")]
    pub interface: Option<String>,
    /// What to do with machines that --rack does not list
    #[arg(long, value_enum, default_value_t = UnknownName::Maintenance)]
    pub unknown: UnknownName,
    /// Name template for unlisted machines: {mac}, {mac6} and {mac4} are the last digits of the MAC
    #[arg(long, value_name = "TEMPLATE", default_value = "m-{mac6}")]
    pub names: String,
    /// Act as the DHCP server and lease this address range; only on a network without one
    ///
    /// Nodes keep their addresses when the server has stopped.
    #[arg(long, value_name = "FIRST-LAST")]
    pub dhcp: Option<String>,
    /// The router that --dhcp hands out, or `none` [default: the serving machine's gateway on that
    /// network, else this machine if it forwards packets]
    #[arg(long, value_name = "ADDRESS", requires = "dhcp")]
    pub router: Option<String>,
    /// The name servers that --dhcp hands out, or `none` [default: the serving machine's]
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',', requires = "dhcp")]
    pub dns: Option<Vec<String>>,
    /// The time servers that --dhcp hands out, or `none` [default: the serving machine's]
    #[arg(long, value_name = "HOST", value_delimiter = ',', requires = "dhcp")]
    pub ntp: Option<Vec<String>>,
    /// The lease time of --dhcp. Nodes renew after half of it, but their leases never end
    /// [default: 1h]
    #[arg(long, value_name = "DURATION", requires = "dhcp")]
    pub lease: Option<String>,
    /// Send no credentials, for machines that already have them on a state disk
    #[arg(long)]
    pub no_credentials: bool,
    /// Send keys with the image, in plain HTTP: for machines that cannot reach this server once
    /// they have booted
    #[arg(long, conflicts_with = "no_credentials")]
    pub plain_keys: bool,
    /// How long after its DHCP request a machine can fetch its configuration
    #[arg(long, value_name = "SECONDS", default_value_t = 180, value_parser = clap::value_parser!(u64).range(10..=3600))]
    pub window: u64,
    /// Additional kernel arguments
    #[arg(long, value_name = "ARGS", default_value = "")]
    pub cmdline: String,
    /// Where credentials and leases are stored, so that they persist across boots [default:
    /// machines in the first DIR]
    #[arg(long, value_name = "DIR")]
    pub state: Option<PathBuf>,
    /// Port of the web server
    #[arg(long, value_name = "PORT", default_value_t = 7403)]
    pub http_port: u16,
}

/// The policy for unlisted machines.
#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnknownName {
    /// Boot them without credentials, to wait to be adopted
    Maintenance,
    /// Do not answer them
    Ignore,
    /// Make them nodes of the flock
    Auto,
}

/// `quelea boot build`.
#[derive(Args, Debug)]
pub struct Build {
    /// The statically linked quelead that the machines run; it decides the architecture
    #[arg(long, value_name = "FILE")]
    pub quelead: PathBuf,
    /// The directory to write
    #[arg(long, value_name = "DIR")]
    pub out: PathBuf,
    /// The set of kernel modules
    #[arg(long, value_enum, default_value_t = SetName::Rack)]
    pub set: SetName,
    /// Debian kernel package: a .deb, a directory with the .deb files of a split kernel, or one
    /// extracted with `dpkg-deb -x` [default: the newest 6.12, by apt]
    #[arg(long, value_name = "DEB|DIR")]
    pub kernel: Option<PathBuf>,
    /// Further kernel modules to include and load at boot, with their dependencies and firmware;
    /// separated by commas, or repeated
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    pub module: Vec<String>,
    /// A directory like / whose files go into the image: firmware, CDI specs, and .ko files built
    /// out of tree, which are loaded at boot; may be repeated
    #[arg(long, value_name = "DIR")]
    pub add: Vec<PathBuf>,
    /// Let this image replace one whose --module and --add contents it lacks, in --out and on nodes
    #[arg(long)]
    pub drop_additions: bool,
    /// Additional kernel arguments, such as console=ttyS1,115200 for a serial console
    #[arg(long, value_name = "ARGS", default_value = "")]
    pub cmdline: String,
    /// A private CA that nodes trust beside the public ones, as PEM; may be repeated
    #[arg(long, value_name = "FILE")]
    pub ca: Vec<PathBuf>,
    /// Leave out CPU microcode and drivers' firmware, which need about 80 MiB during the boot
    #[arg(long)]
    pub no_firmware: bool,
    /// A directory like /lib/firmware whose files are taken before Debian's
    #[arg(long, value_name = "DIR", conflicts_with = "no_firmware")]
    pub firmware_dir: Option<PathBuf>,
    /// Leave out the kernel modules of NFS, SMB, Ceph and replicated volumes
    #[arg(long)]
    pub no_network_storage: bool,
    /// Also write usb.img, a disk image for a USB stick or a BMC's virtual media
    #[arg(long)]
    pub usb: bool,
    /// Also write boot.iso, for a BMC's virtual CD drive (UEFI); needs xorriso and mtools
    #[arg(long)]
    pub iso: bool,
    /// Optional parts of the image, separated by commas
    #[arg(long, value_name = "PARTS", value_delimiter = ',')]
    #[cfg_attr(target_os = "linux", arg(value_parser = images::Part::ALL.map(images::Part::name)))]
    pub with: Vec<String>,
    /// Sign the unified kernel image for Secure Boot with this private key (PEM); needs sbsign
    #[arg(long, value_name = "FILE", requires = "sign_cert")]
    pub sign_key: Option<PathBuf>,
    /// The certificate of --sign-key (PEM), as it is enrolled in the machines' firmware
    #[arg(long, value_name = "FILE", requires = "sign_key")]
    pub sign_cert: Option<PathBuf>,
    /// Where unpacked packages are kept [default: $XDG_CACHE_HOME/quelea, or ~/.cache/quelea]
    #[arg(long, value_name = "DIR")]
    pub cache: Option<PathBuf>,
}

/// Which modules an image has.
#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
pub enum SetName {
    /// Virtio devices, on Debian's cloud kernel: small, boots fastest
    Qemu,
    /// Server NICs, disks, watchdogs and consoles
    Rack,
}
