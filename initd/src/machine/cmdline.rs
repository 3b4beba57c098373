//! Parses the `quelea.*` arguments of the kernel command line, and warns about invalid ones.
//!
//! ```text
//! quelea.ip=dhcp[,dev=NAME|MAC] | off | ADDRESS/PREFIX[,gw=ADDRESS][,dev=NAME|MAC]
//!                              default dhcp
//! quelea.net.wait=SECONDS      how long the boot waits for an address; default 30
//! quelea.hostname=NAME         overrides DHCP and /etc/quelea/hostname
//! quelea.label=KEY=VALUE       repeatable; passed to the agent
//! quelea.join=IP:PORT[,…]      seed nodes; repeatable; before those from DHCP (option 225)
//! quelea.discover=on | auto | off
//!                              for the agent: whether to discover nodes on the link
//! quelea.dns=IP[,…]            name servers; before those from DHCP (option 6)
//! quelea.ntp=IP[:PORT][,…]     time servers; before those from DHCP (option 42)
//! quelea.state=auto | memory | disk | format:WHICH
//!                              default auto; also read from /etc/quelea/state
//! quelea.state.wait=SECONDS    how long to wait for a required disk; default 15
//! quelea.watchdog=auto | soft | off
//!                              default auto: the hardware watchdog, if there is one
//! quelea.trial=SECONDS         reboot by then unless the agent confirms this kernel
//! quelea.adopt=on | off        for the agent: whether it may be adopted; default on
//! quelea.slot=SLOT-ID | off    set by the loader of an installed disk
//! quelea.image=ID              for the agent: the boot image, as an upgrade named it
//! ```
//!
//! Bonds and VLANs are set in `rack.toml`, which then overrides `quelea.ip`.

use abi::boot::{InvalidWish, TRIAL_S, Wish};
use bootdisk::SlotArgument;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use self::ArgumentError::Expected;

/// Further labels are ignored with a warning.
pub const LABELS_MAX: usize = 32;
/// The longest wait for an address or a disk. A larger value is ignored with a warning.
pub const WAIT_S_MAX: u32 = 3600;

/// Further seed nodes are ignored with a warning.
pub const SEEDS_MAX: usize = 16;
/// Further time servers are ignored with a warning.
pub const NTP_MAX: usize = 4;
/// RFC 5905.
const NTP_PORT: u16 = 123;
const DNS_PORT: u16 = 53;

/// A network device as an operator names it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Device {
    /// The kernel's name, which may change between boots on a machine with several devices.
    Name(String),
    Mac([u8; 6]),
}

impl std::fmt::Display for Device {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Name(name) => f.write_str(name),
            Self::Mac([a, b, c, d, e, g]) => {
                write!(f, "{a:02x}:{b:02x}:{c:02x}:{d:02x}:{e:02x}:{g:02x}")
            }
        }
    }
}

/// How the machine gets an IPv4 address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Ip {
    Dhcp,
    Off,
    Static {
        address: Ipv4Addr,
        /// Prefix length, 1 to 32.
        prefix: u8,
        gateway: Option<Ipv4Addr>,
    },
}

/// Which watchdog is used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WatchdogMode {
    /// The hardware watchdog, if there is one.
    Auto,
    /// The hardware watchdog, or else the kernel's software timer, which does not help if the
    /// kernel hangs.
    Soft,
    Off,
}

/// Why an argument is ignored.
#[derive(Debug, Clone, Copy, thiserror::Error)]
enum ArgumentError {
    #[error("unknown kernel argument")]
    Unknown,
    /// The value does not have this form.
    #[error("invalid value: expected {0}")]
    Expected(&'static str),
    #[error("too many {what}: at most {max} are allowed")]
    TooMany { what: &'static str, max: usize },
    #[error(transparent)]
    State(#[from] InvalidWish),
}

/// The parsed arguments.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cmdline {
    pub ip: Ip,
    /// The network device to use. By default all devices with a carrier are used, and a static
    /// address goes to the first.
    pub device: Option<Device>,
    /// How long boot waits for an address, in seconds.
    pub net_wait_s: u32,
    pub hostname: Option<String>,
    /// Where state is kept, if the command line sets it.
    pub state: Option<Wish>,
    /// How long to wait for a disk, if the command line sets it.
    pub state_wait_s: Option<u32>,
    pub watchdog: WatchdogMode,
    /// The uptime by which the agent must confirm this kernel.
    pub trial_s: Option<u64>,
    /// The slot that this kernel came from.
    pub slot: Option<SlotArgument>,
    /// `key=value` labels in order.
    pub labels: Vec<String>,
    /// Seed nodes, in order.
    pub seeds: Vec<SocketAddr>,
    /// The discovery setting, passed to the agent unparsed.
    pub discover: Option<String>,
    /// Name servers, in order.
    pub dns: Vec<SocketAddr>,
    /// Time servers, in order.
    pub ntp: Vec<SocketAddr>,
    /// One sentence for the console about each ignored argument.
    pub warnings: Vec<String>,
}

impl Default for Cmdline {
    fn default() -> Self {
        Self {
            ip: Ip::Dhcp,
            device: None,
            net_wait_s: 30,
            hostname: None,
            state: None,
            state_wait_s: None,
            watchdog: WatchdogMode::Auto,
            trial_s: None,
            slot: None,
            labels: Vec::new(),
            seeds: Vec::new(),
            discover: None,
            dns: Vec::new(),
            ntp: Vec::new(),
            warnings: Vec::new(),
        }
    }
}

impl Cmdline {
    /// Parses `/proc/cmdline`. Arguments without `quelea.` are skipped. Invalid ones are ignored
    /// with a warning, because a typo must not keep a rack from booting.
    #[must_use]
    pub fn parse(text: &str) -> Self {
        let mut line = Self::default();
        for word in text.split_ascii_whitespace() {
            let Some(argument) = word.strip_prefix("quelea.") else { continue };
            let (key, value) = argument.split_once('=').unwrap_or((argument, ""));
            if let Err(why) = line.take(key, value) {
                line.warnings.push(format!("ignored {word}: {why}"));
            }
        }
        line
    }

    /// Adds what the name of systemd-boot's entry says. `variable` is `LoaderEntrySelected`: four
    /// bytes of attributes, then UTF-16.
    pub(super) fn take_loader_entry(&mut self, variable: &[u8]) {
        let name: String =
            variable.iter().skip(4).step_by(2).map(|byte| char::from(*byte)).collect();
        // The variable outlives a kexec, and a medium's id is 0.
        let is_direct =
            self.slot.is_none() && !super::read("/proc/cmdline").contains("quelea.image=");
        if let Some((slot, trial_s)) = SlotArgument::of_entry(&name).filter(|(it, _)| it.id != 0)
            && is_direct
        {
            (self.slot, self.trial_s) = (Some(slot), trial_s.map(u64::from));
        }
    }

    fn take(&mut self, key: &str, value: &str) -> Result<(), ArgumentError> {
        match key {
            "ip" => (self.ip, self.device) = parse_ip(value)?,
            "join" => extend(&mut self.seeds, value, SEEDS_MAX, "a list of IP:PORT", |one| {
                one.parse().ok().filter(seed_is_valid)
            })?,
            "discover" => {
                if !["on", "auto", "off"].contains(&value) {
                    return Err(Expected("on, auto or off"));
                }
                self.discover = Some(value.to_owned());
            }
            "dns" => extend(
                &mut self.dns,
                value,
                abi::resolv::SERVERS_MAX,
                "a list of IP addresses",
                |one| Some(SocketAddr::new(one.parse().ok()?, DNS_PORT)).filter(seed_is_valid),
            )?,
            "ntp" => extend(&mut self.ntp, value, NTP_MAX, "a list of IP or IP:PORT", |one| {
                let bare = |ip: IpAddr| SocketAddr::new(ip, NTP_PORT);
                one.parse().ok().or_else(|| one.parse().ok().map(bare)).filter(seed_is_valid)
            })?,
            "net.wait" => self.net_wait_s = parse_wait(value)?,
            "state" => self.state = Some(Wish::parse(value)?),
            "state.wait" => self.state_wait_s = Some(parse_wait(value)?),
            "hostname" => {
                if !hostname_is_valid(value) {
                    return Err(Expected("a host name of 1 to 63 characters from a-z, 0-9 and -"));
                }
                self.hostname = Some(value.to_owned());
            }
            "watchdog" => {
                self.watchdog = match value {
                    "auto" => WatchdogMode::Auto,
                    "soft" => WatchdogMode::Soft,
                    "off" => WatchdogMode::Off,
                    _ => return Err(Expected("auto, soft or off")),
                };
            }
            "trial" => {
                let trial: u64 = value.parse().map_err(|_| Expected("a number of seconds"))?;
                if !TRIAL_S.contains(&trial) {
                    return Err(Expected("10 to 3600 seconds"));
                }
                self.trial_s = Some(trial);
            }
            "image" => {}
            "slot" if value == "off" => {}
            "slot" => {
                let slot = SlotArgument::parse(value);
                self.slot = Some(slot.ok_or(Expected("off, or a slot such as a-1a2b3c4d"))?);
            }
            "adopt" => {
                if !["on", "off"].contains(&value) {
                    return Err(Expected("on or off"));
                }
            }
            "label" => {
                if !label_is_valid(value) {
                    return Err(Expected("a label as KEY=VALUE"));
                }
                if self.labels.len() >= LABELS_MAX {
                    return Err(ArgumentError::TooMany { what: "labels", max: LABELS_MAX });
                }
                self.labels.push(value.to_owned());
            }
            _ => return Err(ArgumentError::Unknown),
        }
        Ok(())
    }
}

/// `[a-z0-9-]{1,63}`, no dash at either end.
#[must_use]
pub fn hostname_is_valid(name: &str) -> bool {
    (1..=63).contains(&name.len())
        && name.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-')
        && !name.starts_with('-')
        && !name.ends_with('-')
}

/// `KEY=VALUE`, neither empty.
pub(super) fn label_is_valid(label: &str) -> bool {
    label.split_once('=').is_some_and(|(key, value)| !key.is_empty() && !value.is_empty())
}

/// Whether a node could listen at this address.
pub(super) fn seed_is_valid(at: &SocketAddr) -> bool {
    let ip = at.ip();
    let broadcast = ip == IpAddr::V4(Ipv4Addr::BROADCAST);
    at.port() != 0 && !ip.is_unspecified() && !ip.is_multicast() && !broadcast
}

/// Adds all of a list of addresses or none of them, skipping duplicates.
fn extend(
    list: &mut Vec<SocketAddr>,
    value: &str,
    max: usize,
    form: &'static str,
    parse: impl Fn(&str) -> Option<SocketAddr>,
) -> Result<(), ArgumentError> {
    let mut longer = list.clone();
    for one in value.split(',') {
        let at = parse(one).ok_or(Expected(form))?;
        if !longer.contains(&at) {
            longer.push(at);
        }
    }
    if longer.len() > max {
        return Err(ArgumentError::TooMany { what: "addresses", max });
    }
    *list = longer;
    Ok(())
}

fn parse_wait(value: &str) -> Result<u32, ArgumentError> {
    let wait: u32 = value.parse().map_err(|_| Expected("a number of seconds"))?;
    if wait > WAIT_S_MAX { Err(Expected("at most 3600 seconds")) } else { Ok(wait) }
}

fn parse_ip(value: &str) -> Result<(Ip, Option<Device>), ArgumentError> {
    let mut parts = value.split(',');
    let given = match parts.next() {
        Some("off") if value == "off" => return Ok((Ip::Off, None)),
        Some("dhcp") => None,
        Some(address) => Some(parse_address(address)?),
        None => return Err(Expected("dhcp, off or ADDRESS/PREFIX")),
    };
    let (mut gateway, mut device) = (None, None);
    for part in parts {
        match part.split_once('=') {
            Some(("gw", v)) if given.is_some() => {
                gateway = Some(v.parse().map_err(|_| Expected("an IPv4 address after gw="))?);
            }
            Some(("dev", v)) => {
                device = Some(
                    parse_device(v)
                        .ok_or(Expected("an interface name or a MAC address after dev="))?,
                );
            }
            _ => return Err(Expected("dhcp[,dev=NAME] or ADDRESS/PREFIX[,gw=ADDRESS][,dev=NAME]")),
        }
    }
    let ip = given.map_or(Ip::Dhcp, |(address, prefix)| Ip::Static { address, prefix, gateway });
    Ok((ip, device))
}

fn parse_address(text: &str) -> Result<(Ipv4Addr, u8), ArgumentError> {
    let (address, prefix) = text.split_once('/').ok_or(Expected("dhcp, off or ADDRESS/PREFIX"))?;
    let address: Ipv4Addr = address.parse().map_err(|_| Expected("an IPv4 address"))?;
    let prefix: u8 = prefix.parse().map_err(|_| Expected("a prefix length of 1 to 32"))?;
    if !(1..=32).contains(&prefix) {
        return Err(Expected("a prefix length of 1 to 32"));
    }
    if address.is_unspecified() || address.is_multicast() || address.is_broadcast() {
        return Err(Expected("a unicast IP address"));
    }
    Ok((address, prefix))
}

/// Device names contain no colon, so a MAC address is unambiguous.
fn parse_device(text: &str) -> Option<Device> {
    if text.contains(':') {
        return parse_mac(text).map(Device::Mac);
    }
    device_is_valid(text).then(|| Device::Name(text.to_owned()))
}

/// `52:54:00:12:34:56`.
pub(super) fn parse_mac(text: &str) -> Option<[u8; 6]> {
    let mut mac = [0; 6];
    let mut parts = text.split(':');
    for byte in &mut mac {
        let part = parts.next().filter(|part| part.len() == 2)?;
        *byte = u8::from_str_radix(part, 16).ok()?;
    }
    parts.next().is_none().then_some(mac)
}

/// As the kernel's `dev_valid_name`: 1 to 15 bytes, no `/`, no `:`, no space, neither `.` nor `..`.
fn device_is_valid(name: &str) -> bool {
    (1..=15).contains(&name.len())
        && name.bytes().all(|b| b.is_ascii_graphic() && b != b'/' && b != b':')
        && name != "."
        && name != ".."
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_quelea_arguments_and_skips_others() {
        let c = Cmdline::parse(
            "console=ttyS0 ip=any quelea.ip=10.0.0.2/24,gw=10.0.0.1,dev=eth1 quelea.net.wait=5 quelea.hostname=n1 \
             quelea.label=rack=a3\n",
        );
        assert_eq!(
            c.ip,
            Ip::Static {
                address: [10, 0, 0, 2].into(),
                prefix: 24,
                gateway: Some([10, 0, 0, 1].into()),
            }
        );
        assert_eq!(c.device, Some(Device::Name("eth1".into())));
        assert_eq!((c.net_wait_s, c.hostname.as_deref()), (5, Some("n1")));
        assert_eq!(c.labels, ["rack=a3"]);
        assert_eq!(c.warnings, Vec::<String>::new());
    }

    #[test]
    fn devices_by_name_or_hardware_address() {
        let mac = Device::Mac([0x52, 0x54, 0, 0x12, 0x34, 0x56]);
        let c = Cmdline::parse("quelea.ip=dhcp,dev=52:54:00:12:34:56");
        assert_eq!((c.ip, c.device.as_ref(), c.warnings), (Ip::Dhcp, Some(&mac), vec![]));
        assert_eq!(mac.to_string(), "52:54:00:12:34:56");
        for bad in
            ["", "52:54:00:12:34", "52:54:00:12:34:56:78", "5254:00:12:34:zz:56", "+2:0:0:0:0:0"]
        {
            assert_eq!(parse_mac(bad), None, "{bad}");
        }
    }

    #[test]
    fn parses_seeds_and_time_servers() {
        let c = Cmdline::parse(
            "quelea.join=10.0.0.1:7400,[fd00::1]:7400 quelea.join=10.0.0.1:7400,10.0.0.2:7400 \
             quelea.ntp=10.0.0.9,10.0.0.8:1230,fd00::9 quelea.discover=on",
        );
        assert_eq!(c.discover.as_deref(), Some("on"));
        assert_eq!(c.warnings, Vec::<String>::new());
        let text = |list: &[SocketAddr]| list.iter().map(ToString::to_string).collect::<Vec<_>>();
        assert_eq!(text(&c.seeds), ["10.0.0.1:7400", "[fd00::1]:7400", "10.0.0.2:7400"]);
        assert_eq!(text(&c.ntp), ["10.0.0.9:123", "10.0.0.8:1230", "[fd00::9]:123"]);
    }

    #[test]
    fn invalid_arguments_are_ignored_with_a_warning() {
        for bad in [
            "quelea.colour=red",
            "quelea.ip=",
            "quelea.ip=dhcp,gw=1.2.3.4",
            "quelea.ip=10.0.0.1",
            "quelea.ip=10.0.0.1/33",
            "quelea.ip=0.0.0.0/8",
            "quelea.ip=10.0.0.1/8,dev=a/b",
            "quelea.net.wait=soon",
            "quelea.net.wait=4000",
            "quelea.hostname=-x",
            "quelea.hostname=Ünder",
            "quelea.label=x",
            "quelea.ip=dhcp,dev=52:54:00",
            "quelea.ip=off,dev=eth0",
            "quelea.join=10.0.0.1",
            "quelea.join=10.0.0.1:0",
            "quelea.join=10.0.0.1:7400,host:7400",
            "quelea.discover=yes",
            "quelea.dns=10.0.0.1:53",
            "quelea.ntp=pool.ntp.org",
            "quelea.ntp=224.0.1.1",
            "quelea.ntp=10.0.0.1,10.0.0.2,10.0.0.3,10.0.0.4,10.0.0.5",
            "quelea.watchdog=on",
            "quelea.state=tape",
            "quelea.state=format:",
            "quelea.state.wait=-1",
            "quelea.trial=5",
            "quelea.trial=5000",
        ] {
            let c = Cmdline::parse(bad);
            assert_eq!(c.warnings.len(), 1, "{bad}");
            assert!(c.warnings[0].starts_with(&format!("ignored {bad}: ")), "{:?}", c.warnings);
            assert_eq!(Cmdline { warnings: vec![], ..c }, Cmdline::default(), "{bad}");
        }
    }
}
