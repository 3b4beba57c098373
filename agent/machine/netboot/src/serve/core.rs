//! The boot server's state machine: which machines are answered, what each boots, and when it
//! gets its configuration. No IO.
//!
//! ```text
//!  DHCP request ─▶ a window opens ─▶ script or UKI under a one-time token ─▶ configuration, once
//!                                    (only for the address that ARP maps to that MAC)
//!                                    ─▶ keys over TLS, once
//! ```

mod downloads;
mod loaders;

use super::{
    dhcp::{Client, Kind, Mac, Reply, Request, Verdict},
    event::Event,
    lease::{INFINITE, Options, Pool},
    rack::{Machine, Rack},
};
use abi::Arch;
use compact::{BTreeMap, Sort as _};
use std::{
    net::{IpAddr, Ipv4Addr, SocketAddrV4},
    time::Duration,
};

/// The most machines tracked. Further ones are not answered.
pub const TRACKED_MAX: usize = 4096;
/// Unlisted machines are tracked only below this count, so that forged MACs cannot lock out listed
/// ones.
pub const TRACKED_UNLISTED_MAX: usize = TRACKED_MAX / 2;
/// The most previously booted machines that a new one gets as seeds.
pub const PEERS_MAX: usize = 8;

/// An identical event for one machine is suppressed for this long.
const EVENT_REPEAT_INTERVAL: Duration = Duration::from_secs(10);
const BROADCAST: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::BROADCAST, 68);

/// What is done with a machine that `rack.toml` does not name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnlistedPolicy {
    /// It boots, without credentials, and waits.
    Maintenance,
    /// It is not answered.
    Ignore,
    /// It becomes a node, named by the template.
    Auto,
}

/// How a server is set up.
#[derive(Debug, Clone)]
pub struct Config {
    /// Our address on the provisioning network.
    pub server: Ipv4Addr,
    pub prefix: u8,
    /// Port of our web server.
    pub http_port: u16,
    pub unknown: UnlistedPolicy,
    /// The name template for unlisted machines: `{mac}`, `{mac6}` and `{mac4}` are replaced.
    pub names: String,
    /// Whether configurations hold a node's keys.
    pub credentials: bool,
    /// How long after a machine's DHCP its configuration can be fetched.
    pub window: Duration,
    /// Addresses to lease; `None` for proxy DHCP beside the site's own server.
    pub pool: Option<Pool>,
    /// Sent with each lease; unused without a pool.
    pub options: Options,
    /// Kernel arguments of every machine, after those of its image.
    pub cmdline: String,
    pub delivery: Delivery,
    /// One for each architecture that is served.
    pub images: Vec<ImageTraits>,
}

/// How a node gets its keys.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Delivery {
    /// In its initramfs, by plain HTTP.
    #[default]
    Plain,
    /// Its agent fetches them from this server over TLS.
    Tls,
    /// From an operator: this server is a node, and has none to give.
    Adoption,
}

/// What the server has to know of a boot directory.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ImageTraits {
    pub arch: Arch,
    pub cmdline: String,
    pub has_firmware: bool,
    pub has_shim: bool,
    /// UEFI machines get the UKI as it is, without their own files.
    pub is_signed: bool,
}

impl ImageTraits {
    #[must_use]
    pub fn of(dir: &crate::BootDir) -> Self {
        let (has, arch) = (|name| dir.files.contains_key(name), dir.manifest.arch);
        Self {
            arch,
            cmdline: dir.manifest.cmdline.clone(),
            has_firmware: has(crate::bootdir::FIRMWARE),
            has_shim: has(arch.efi().shim) && has(arch.efi().grub_net),
            is_signed: dir.manifest.signed,
        }
    }
}

impl Config {
    pub(super) fn web(&self) -> SocketAddrV4 {
        SocketAddrV4::new(self.server, self.http_port)
    }

    fn image(&self, arch: Arch) -> Option<&ImageTraits> {
        self.images.iter().find(|image| image.arch == arch)
    }

    /// That of the boot directory whose files also have paths without an architecture.
    pub(super) fn first_arch(&self) -> Arch {
        self.images.first().map(|image| image.arch).unwrap_or_default()
    }

    /// The path of a public file.
    fn path(&self, arch: Arch, name: &str) -> String {
        if arch == self.first_arch() { name.to_owned() } else { format!("{arch}/{name}") }
    }

    fn mask(&self) -> Ipv4Addr {
        u32::MAX.checked_shl(32 - u32::from(self.prefix)).unwrap_or(0).into()
    }

    /// Whether another machine of the served network can have this address.
    fn is_neighbour(&self, address: Ipv4Addr) -> bool {
        address & self.mask() == self.server & self.mask() && address != self.server
    }
}

/// A random one-time token in a download's URL.
pub type Token = [u8; 16];

/// A datagram to send.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Send {
    pub to: SocketAddrV4,
    pub bytes: Vec<u8>,
}

/// The response to an HTTP request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// A file of an architecture's boot directory.
    File(Arch, &'static str),
    Text(String),
    /// A machine's own archive, or the image with it inside.
    Node(Box<ConfigHandout>),
    /// The credentials of the node with this name.
    Keys(Mac, String),
    /// An HTTP error status and its reason.
    Refuse(u16, String),
}

/// The configuration to send to a machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigHandout {
    pub mac: Mac,
    pub arch: Arch,
    pub machine: Machine,
    /// Its `node.toml`.
    pub node_toml: String,
    /// All of its kernel arguments.
    pub cmdline: String,
    /// Whether its keys go with it.
    pub credentials: bool,
    /// The path from which it fetches them instead.
    pub keys_path: Option<String>,
    /// The text of `rack.toml`; empty for a machine that is not to be a node.
    pub rack_toml: String,
    /// As an EFI image with kernel and initramfs.
    pub uki: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// The DHCP reply carried this token.
    Open(Token),
    /// The iPXE script carried this token.
    Scripted(Token),
    /// This address has begun to download the configuration.
    Taken(Token, Ipv4Addr),
}

#[derive(Debug, Clone, Default)]
struct MachineState {
    opened: Duration,
    arch: Arch,
    stage: Option<Stage>,
    address: Option<Ipv4Addr>,
    configured: bool,
    /// It is in another subnet, so its hardware address cannot be checked.
    is_relayed: bool,
    /// The token for its keys, until it is used, and when it was issued.
    keys: Option<(Token, Duration)>,
    told: Option<(&'static str, Duration)>,
}

#[derive(Debug)]
pub struct Core {
    config: Config,
    rack: Rack,
    seen: BTreeMap<Mac, MachineState>,
}

impl Core {
    #[must_use]
    pub fn new(mut config: Config, rack: Rack) -> Self {
        let ends = [config.server & config.mask(), config.server | !config.mask()];
        if let Some(pool) = &mut config.pool {
            for (mac, address) in rack.addresses() {
                if let IpAddr::V4(address) = address {
                    pool.reserve(address, mac);
                }
            }
            // Never lease the server's own address. No Ethernet device has the zero MAC.
            pool.reserve(config.server, Mac([0; 6]));
            // A /31 has no network and broadcast address (RFC 3021).
            let ends = ends.iter().filter(|_| config.prefix < 31);
            let Options { router, dns, ntp, .. } = &config.options;
            router.iter().chain(dns).chain(ntp).chain(ends).for_each(|ip| pool.exclude(*ip));
        }
        Self { config, rack, seen: BTreeMap::new() }
    }

    /// How many listed machines have their configuration, and how many are listed.
    #[must_use]
    pub fn progress(&self) -> (usize, usize) {
        let done = |(mac, seen): &(&Mac, &MachineState)| seen.configured && self.rack.names(**mac);
        (self.seen.iter().filter(done).count(), self.rack.named())
    }

    /// The name of a machine; empty where it has none.
    #[must_use]
    pub fn name_of(&self, mac: Mac) -> String {
        self.machine(mac).map(|machine| machine.name).unwrap_or_default()
    }

    /// The infinite leases, which must survive this server.
    #[must_use]
    pub fn permanent_leases(&self) -> Vec<(Ipv4Addr, Mac)> {
        self.config.pool.iter().flat_map(Pool::permanent).collect()
    }

    /// The address that this datagram would newly be offered, and the client. The caller checks
    /// that nobody uses it before it calls [`Core::dhcp`] (RFC 2131, 4.3.1).
    #[must_use]
    pub fn address_to_probe(&self, now: Duration, bytes: &[u8]) -> Option<(Ipv4Addr, Mac)> {
        let pool = self.config.pool.as_ref()?;
        let Request { kind, mac, wanted, .. } = Request::parse(bytes).ok()?;
        let is_answered = kind == Kind::Discover && self.machine(mac).is_some();
        let address = pool.choose(now, mac, wanted).filter(|_| is_answered)?;
        (pool.holder(now, address) != Some(mac)).then_some((address, mac))
    }

    /// Notes that `user` has the address meant for `mac`. Returns whether `mac` can get another.
    pub fn conflict(
        &mut self,
        now: Duration,
        (address, mac): (Ipv4Addr, Mac),
        user: Mac,
    ) -> (bool, Vec<Event>) {
        let Some(pool) = &mut self.config.pool else { return (false, Vec::new()) };
        if pool.fixed(mac) != Some(address) {
            pool.decline(now, mac, address);
            return (true, Vec::new());
        }
        let detail = format!(
            "DHCP request not answered: {user} already uses {address}; switch that machine off, or change `address` in rack.toml"
        );
        let event = Event::new("error", mac).machine(&self.name_of(mac)).detail(&detail);
        (false, self.deduplicate(now, event))
    }

    /// Handles a datagram on port 67, or on 4011 (`late`), where PXE clients that already have an
    /// address request for their boot file.
    pub fn dhcp(
        &mut self,
        now: Duration,
        late: bool,
        from: SocketAddrV4,
        bytes: &[u8],
        new_token: &mut dyn FnMut() -> Token,
    ) -> (Option<Send>, Vec<Event>) {
        // Unparsable messages are common and meant for other servers.
        let Ok(request) = Request::parse(bytes) else { return (None, Vec::new()) };
        let mac = request.mac;
        if self.config.pool.is_none() && request.client == Client::Other {
            return (None, Vec::new());
        }
        let Some(machine) = self.machine(mac) else {
            let event = Event::new("unknown", mac)
                .detail("MAC address is not in rack.toml: DHCP request not answered");
            return (None, self.deduplicate(now, event));
        };
        if self.is_full_for(mac) {
            let event = Event::new("unknown", mac)
                .detail("the boot server is tracking too many machines: DHCP request not answered");
            return (None, vec![event]);
        }
        let is_exhausted = |pool: &Pool| pool.choose(now, mac, request.wanted).is_none();
        if request.kind == Kind::Discover && self.config.pool.as_ref().is_some_and(is_exhausted) {
            let detail = "DHCP request not answered: no address is free; widen --dhcp, or stop the server and delete retired machines from its lease file";
            let event = Event::new("error", mac).machine(&machine.name).detail(detail);
            return (None, self.deduplicate(now, event));
        }
        let (file, class, mut events) = self.boot_file(now, &request, &machine, new_token);
        let relay = Some(request.giaddr).filter(|relay| !relay.is_unspecified());
        if let Some(seen) = self.seen.get_mut(&mac).filter(|_| !late) {
            seen.is_relayed = relay.is_some();
        }
        let send = if late {
            let wanted = request.kind == Kind::Request && file.is_some();
            wanted.then(|| self.reply(&request, Verdict::Ack, None, file.as_deref(), class, from))
        } else if self.config.pool.is_some() {
            self.lease(now, &request, &machine, file.as_deref(), class)
        } else {
            let wanted = request.kind == Kind::Discover && file.is_some();
            let to = relay.map_or(BROADCAST, |relay| SocketAddrV4::new(relay, 67));
            wanted.then(|| self.reply(&request, Verdict::Offer, None, file.as_deref(), class, to))
        };
        // An offer that is not sent is no event, but the reason for having none is.
        if send.is_none() && file.is_some() {
            events.clear();
        }
        (send, events)
    }

    fn lease(
        &mut self,
        now: Duration,
        request: &Request,
        machine: &Machine,
        file: Option<&str>,
        class: Option<&'static str>,
    ) -> Option<Send> {
        let (mac, server) = (request.mac, self.config.server);
        let is_renewal = request.is_node && self.config.is_neighbour(request.ciaddr);
        let length = self.lease_length(request);
        let pool = self.config.pool.as_mut()?;
        if request.server.is_some_and(|chosen| chosen != server) {
            return None;
        }
        let (verdict, address) = match request.kind {
            Kind::Discover => (Verdict::Offer, pool.offer(now, mac, request.wanted)?),
            Kind::Request => {
                let had = Some(request.ciaddr).filter(|a| !a.is_unspecified());
                let address = request.wanted.or(had)?;
                let granted = if is_renewal && had == Some(address) {
                    pool.renew_node(now, mac, address)
                } else {
                    // A client without an address gets only one that was probed and offered.
                    (had.is_some() || pool.holder(now, address) == Some(mac))
                        && pool.take(now, mac, address, length)
                };
                if granted {
                    (Verdict::Ack, address)
                } else {
                    return Some(self.reply(request, Verdict::Nak, None, None, None, BROADCAST));
                }
            }
            Kind::Inform => (Verdict::Ack, Ipv4Addr::UNSPECIFIED),
            Kind::Decline => {
                pool.decline(now, mac, request.wanted?);
                return None;
            }
            Kind::Release => {
                pool.release(mac);
                return None;
            }
        };
        // A full DHCP server sends the vendor class only for HTTP boot: PXE would look for menus.
        let class = class.filter(|class| *class == "HTTPClient");
        let given = Some((address, machine.name.as_str())).filter(|(a, _)| !a.is_unspecified());
        let to = match (request.ciaddr, request.giaddr) {
            (_, relay) if !relay.is_unspecified() => SocketAddrV4::new(relay, 67),
            (own, _) if !own.is_unspecified() => SocketAddrV4::new(own, 68),
            _ => BROADCAST,
        };
        Some(self.reply(request, verdict, given, file, class, to))
    }

    /// Infinite for nodes, and for whatever else a machine of `rack.toml` runs after its firmware.
    fn lease_length(&self, request: &Request) -> Duration {
        let is_listed = request.client == Client::Other && self.rack.find(request.mac).is_some();
        if request.is_node || is_listed { INFINITE } else { self.config.options.lease }
    }

    fn reply(
        &self,
        request: &Request,
        verdict: Verdict,
        given: Option<(Ipv4Addr, &str)>,
        file: Option<&str>,
        class: Option<&str>,
        to: SocketAddrV4,
    ) -> Send {
        let mut options = Vec::new();
        if self.config.pool.is_some() && verdict != Verdict::Nak {
            options.push((1, self.config.mask().octets().to_vec()));
            options.extend(self.config.options.servers());
            if let Some((_, name)) = given {
                options.push((12, name.as_bytes().to_vec()));
                options.extend(self.config.options.times(self.lease_length(request)));
            }
            options.stable_sort();
        }
        // Of equal priorities iPXE takes the last offer, which would be an installed node's.
        if self.config.delivery != Delivery::Adoption && request.client == Client::Ipxe {
            options.push((175, vec![1, 1, 1]));
        }
        let reply = Reply {
            verdict,
            server: self.config.server,
            yiaddr: given.map_or(Ipv4Addr::UNSPECIFIED, |(address, _)| address),
            file,
            class,
            // UEFI's PXE refuses a proxy that bypasses discovery, and asks port 4011 by itself.
            no_discovery: class == Some("PXEClient")
                && matches!(request.client, Client::Ipxe | Client::Pxe(0)),
            options,
        };
        Send { to, bytes: reply.bytes(request) }
    }

    /// The settings for `mac`; `None` if it is ignored.
    fn machine(&self, mac: Mac) -> Option<Machine> {
        self.rack.find(mac).or_else(|| {
            let reason = match self.config.unknown {
                UnlistedPolicy::Ignore => return None,
                UnlistedPolicy::Maintenance => Some("MAC not in rack.toml"),
                UnlistedPolicy::Auto => None,
            };
            self.rack.unnamed(&self.config.names, mac, reason).ok()
        })
    }

    /// Whether the table has no room for this machine.
    fn is_full_for(&self, mac: Mac) -> bool {
        let most = if self.rack.names(mac) { TRACKED_MAX } else { TRACKED_UNLISTED_MAX };
        self.seen.len() >= most && !self.seen.contains_key(&mac)
    }

    /// The token of a machine's open window; opens one if necessary.
    fn open(
        &mut self,
        now: Duration,
        (mac, arch): (Mac, Arch),
        new_token: &mut dyn FnMut() -> Token,
    ) -> Token {
        let window = self.config.window;
        let seen = self.seen.entry(mac).or_default();
        seen.arch = arch;
        match seen.stage {
            // A retransmitted DHCP request gets the same token.
            Some(Stage::Open(token)) if now - seen.opened <= window => token,
            _ => {
                let token = new_token();
                seen.stage = Some(Stage::Open(token));
                seen.opened = now;
                token
            }
        }
    }

    /// Returns the event unless it repeats the machine's last one.
    fn deduplicate(&mut self, now: Duration, event: Event) -> Vec<Event> {
        if self.is_full_for(event.mac) {
            return vec![event];
        }
        let seen = self.seen.entry(event.mac).or_default();
        if seen
            .told
            .is_some_and(|(what, at)| what == event.event && now < at + EVENT_REPEAT_INTERVAL)
        {
            return Vec::new();
        }
        seen.told = Some((event.event, now));
        vec![event]
    }
}

fn own_path(mac: Mac, token: Token, file: &str) -> String {
    format!("m/{}/{}/{file}", mac.to_string().replace(':', "-"), identity::hex::encode(&token))
}

#[cfg(test)]
#[path = "core_tests.rs"]
mod tests;
