//! Tests of the boot server's state machine.

use super::*;
use crate::serve::{dhcp::tests::message, http};

const RACK: &str = r#"
    [[machine]]
    mac = "52:54:00:00:00:01"
    name = "n1"
    labels = { rack = "r1" }
    cmdline = "quiet"
    [[machine]]
    mac = "52:54:00:00:00:02"
    name = "n2"
    address = "10.0.0.200"
"#;
const BIOS: &[u8] = b"PXEClient:Arch:00000:UNDI:002001";
const HTTP: &[u8] = b"HTTPClient:Arch:00016:UNDI:003001";
const NOBODY: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, 68);

fn raw(n: u8) -> [u8; 6] {
    [0x52, 0x54, 0, 0, 0, n]
}

const fn s(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn ip(n: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 0, 0, n)
}

struct World {
    core: Core,
    next: u8,
    events: Vec<Event>,
}

impl World {
    fn new(change: impl FnOnce(&mut Config)) -> Self {
        let mut config = Config {
            server: ip(1),
            prefix: 24,
            http_port: 7403,
            unknown: UnlistedPolicy::Maintenance,
            names: "m-{mac6}".into(),
            credentials: true,
            window: s(120),
            pool: None,
            options: Options::default(),
            cmdline: "panic=30".into(),
            delivery: Delivery::Plain,
            images: vec![ImageTraits::default()],
        };
        change(&mut config);
        let core = Core::new(config, Rack::parse(RACK).unwrap());
        Self { core, next: 0, events: Vec::new() }
    }

    fn dhcp(&mut self, now: Duration, late: bool, bytes: &[u8]) -> Option<Send> {
        let next = &mut self.next;
        let mut fresh = || {
            *next += 1;
            [*next; 16]
        };
        let from = if late { SocketAddrV4::new(ip(77), 4011) } else { NOBODY };
        let (send, events) = self.core.dhcp(now, late, from, bytes, &mut fresh);
        self.events.extend(events);
        send
    }

    /// A discover with these options; the file of the answer.
    fn file(&mut self, now: Duration, mac: u8, options: &[(u8, &[u8])]) -> Option<String> {
        let mut all: Vec<(u8, &[u8])> = vec![(53, &[1])];
        all.extend_from_slice(options);
        let send = self.dhcp(now, false, &message(raw(mac), &all))?;
        let end = send.bytes[108..236].iter().position(|b| *b == 0).unwrap();
        Some(String::from_utf8(send.bytes[108..108 + end].to_vec()).unwrap())
    }

    fn ipxe(&mut self, now: Duration, mac: u8) -> Option<String> {
        self.file(now, mac, &[(60, BIOS), (77, b"iPXE")])
    }

    fn get(&mut self, now: Duration, peer: u8, mac: Option<u8>, url: &str) -> Answer {
        self.ask(now, peer, mac, url, false, false)
    }

    fn ask(
        &mut self,
        now: Duration,
        peer: u8,
        mac: Option<u8>,
        url: &str,
        head: bool,
        resumes: bool,
    ) -> Answer {
        let path = url.strip_prefix("http://10.0.0.1:7403").unwrap_or(url).to_owned();
        let next = &mut self.next;
        let mut fresh = || {
            *next += 1;
            [*next; 16]
        };
        let ask = http::Request { path, head, resumes, is_private: url.ends_with("/keys") };
        let mac = mac.map(|n| Mac(raw(n)));
        let (answer, events) = self.core.http(now, ip(peer), mac, &ask, &mut fresh);
        self.events.extend(events);
        answer
    }

    /// The URL of the archive in a machine's script.
    fn script(&mut self, now: Duration, mac: u8) -> String {
        let url = self.ipxe(now, mac).unwrap();
        let Answer::Text(text) = self.get(now, mac, Some(mac), &url) else { panic!() };
        let line = text.lines().find(|line| line.contains("node.cpio http")).unwrap();
        line.split(' ').find(|word| word.starts_with("http")).unwrap().to_owned()
    }
}

fn refused(answer: &Answer) -> bool {
    matches!(answer, Answer::Refuse(403, _))
}

#[test]
fn a_proxy_answers_boot_clients_without_an_address() {
    let mut world = World::new(|_| {});
    let bios = message(raw(1), &[(53, &[1]), (60, BIOS)]);
    let send = world.dhcp(s(0), false, &bios).unwrap();
    assert_eq!(send.to, BROADCAST);
    assert_eq!(send.bytes[16..20], [0; 4], "yiaddr");
    assert_eq!(world.file(s(0), 1, &[(60, BIOS)]).as_deref(), Some("undionly.kpxe"));
    let efi = b"PXEClient:Arch:00007:UNDI:003016";
    assert_eq!(world.file(s(0), 1, &[(60, efi)]).as_deref(), Some("snponly.efi"));
    // An operating system, another architecture, a request on port 67: not ours.
    assert_eq!(world.file(s(0), 1, &[]), None);
    assert_eq!(world.file(s(0), 1, &[(60, b"PXEClient:Arch:00011:UNDI:003016")]), None);
    let request = message(raw(1), &[(53, &[3]), (60, BIOS)]);
    assert_eq!(world.dhcp(s(0), false, &request), None);
    assert_eq!(world.dhcp(s(0), false, b"no DHCP"), None);
    // Port 4011 replies to the sender's address and port.
    let send = world.dhcp(s(0), true, &request).unwrap();
    assert_eq!(send.to, SocketAddrV4::new(ip(77), 4011));
    assert_eq!(send.bytes[242], 5, "an acknowledgement");
}

#[test]
fn ipxe_gets_its_script_then_its_configuration_once() {
    let mut world = World::new(|_| {});
    let url = world.ipxe(s(0), 1).unwrap();
    assert_eq!(world.ipxe(s(1), 1).unwrap(), url, "the same question has the same answer");
    let Answer::Text(text) = world.get(s(2), 9, Some(1), &url) else { panic!() };
    assert!(text.contains("http://10.0.0.1:7403/vmlinuz"), "{text}");
    assert!(text.contains("panic=30 quiet\n"), "{text}");
    let node = world.script(s(3), 1);
    assert!(refused(&world.get(s(4), 9, Some(2), &node)), "another machine");
    assert!(refused(&world.get(s(4), 9, None, &node)), "from beyond the link");
    assert!(refused(&world.get(s(4), 9, Some(1), &node.replace("/0", "/1"))), "another token");
    let Answer::Node(given) = world.get(s(5), 9, Some(1), &node) else { panic!() };
    assert!(given.credentials && !given.uki);
    assert!(given.node_toml.contains("name = \"n1\"") && given.node_toml.contains("rack = \"r1\""));
    assert_eq!(world.core.progress(), (1, 2));
    assert!(refused(&world.get(s(6), 9, Some(1), &node)), "twice");
    assert!(refused(&world.get(s(6), 9, Some(1), &url)), "the script again");
    // Booted again, it asks again.
    let again = world.script(s(7), 1);
    assert_ne!(again, node);
    assert!(matches!(world.get(s(8), 9, Some(1), &again), Answer::Node(_)));
    let told: Vec<&str> = world.events.iter().map(|e| e.event).collect();
    assert!(told.contains(&"configured") && told.contains(&"refused") && told.contains(&"ipxe"));
}

#[test]
fn a_window_closes() {
    let mut world = World::new(|_| {});
    let node = world.script(s(0), 1);
    assert!(refused(&world.get(s(121), 9, Some(1), &node)));
    let url = world.ipxe(s(200), 1).unwrap();
    assert!(refused(&world.get(s(321), 9, Some(1), &url)));
}

#[test]
fn uefi_http_boot_may_send_head_and_resume() {
    let mut world = World::new(|_| {});
    let url = world.file(s(0), 1, &[(60, HTTP)]).unwrap();
    assert!(url.ends_with("/uki.efi"), "{url}");
    let head = world.ask(s(1), 9, Some(1), &url, true, false);
    let Answer::Node(given) = head else { panic!() };
    assert!(given.uki && given.cmdline == "panic=30 quiet", "{}", given.cmdline);
    assert_eq!(world.core.progress().0, 0, "a size is no configuration");
    assert!(matches!(world.get(s(2), 9, Some(1), &url), Answer::Node(_)));
    assert!(matches!(world.ask(s(3), 9, Some(1), &url, false, true), Answer::Node(_)));
    assert!(refused(&world.ask(s(3), 8, Some(1), &url, false, true)), "another address");
    assert!(refused(&world.get(s(3), 9, Some(1), &url)), "from the start");
}

#[test]
fn without_credentials_the_link_does_not_matter() {
    let mut world = World::new(|config| config.credentials = false);
    let url = world.ipxe(s(0), 1).unwrap();
    assert!(matches!(world.get(s(1), 9, None, &url), Answer::Text(_)));
    let node = world.script(s(2), 1);
    let Answer::Node(given) = world.get(s(3), 9, None, &node) else { panic!() };
    assert!(!given.credentials);
}

#[test]
fn unlisted_machines_follow_the_policy() {
    let mut ignore = World::new(|config| config.unknown = UnlistedPolicy::Ignore);
    assert_eq!(ignore.ipxe(s(0), 9), None);
    assert_eq!(ignore.events[0].event, "unknown");
    let mut wait = World::new(|_| {});
    let node = wait.script(s(0), 9);
    let Answer::Node(given) = wait.get(s(1), 9, Some(9), &node) else { panic!() };
    assert!(!given.credentials, "a stranger is given no keys");
    assert!(given.node_toml.contains("maintenance = true"), "{}", given.node_toml);
    assert!(given.node_toml.contains("MAC not in rack.toml"), "{}", given.node_toml);
    let mut auto = World::new(|config| config.unknown = UnlistedPolicy::Auto);
    let node = auto.script(s(0), 9);
    let Answer::Node(given) = auto.get(s(1), 9, Some(9), &node) else { panic!() };
    assert!(given.credentials && given.machine.name == "m-000009");
}

#[test]
fn later_machines_join_earlier_ones() {
    let mut world = World::new(|_| {});
    let first = world.script(s(0), 1);
    let Answer::Node(given) = world.get(s(1), 31, Some(1), &first) else { panic!() };
    assert!(given.node_toml.contains("join = []"), "{}", given.node_toml);
    let second = world.script(s(2), 2);
    let Answer::Node(given) = world.get(s(3), 32, Some(2), &second) else { panic!() };
    assert!(given.node_toml.contains("join = [\"10.0.0.31:7400\"]"), "{}", given.node_toml);
}

#[test]
fn a_full_server_leases_addresses_to_all() {
    let mut world =
        World::new(|config| config.pool = Some(Pool::parse("10.0.0.100-10.0.0.109").unwrap()));
    let discover = |mac: u8| message(raw(mac), &[(53, &[1])]);
    let offer = world.dhcp(s(0), false, &discover(1)).unwrap();
    let address = <[u8; 4]>::try_from(&offer.bytes[16..20]).unwrap();
    assert_eq!(address[..3], [10, 0, 0]);
    let request = |mac: u8, address: [u8; 4]| {
        message(raw(mac), &[(53, &[3]), (50, &address), (54, &[10, 0, 0, 1])])
    };
    assert_eq!(world.dhcp(s(1), false, &request(1, address)).unwrap().bytes[242], 5);
    assert_eq!(world.dhcp(s(1), false, &request(3, address)).unwrap().bytes[242], 6, "another's");
    let other = message(raw(1), &[(53, &[3]), (50, &address), (54, &[10, 0, 0, 2])]);
    assert_eq!(world.dhcp(s(1), false, &other), None, "it chose another server");
    // rack.toml fixes this one's.
    let offer = world.dhcp(s(2), false, &discover(2)).unwrap();
    assert_eq!(offer.bytes[16..20], [10, 0, 0, 200]);
    // A booting client also gets its file, without the class that makes PXE look for menus.
    let boots = world.dhcp(s(3), false, &message(raw(1), &[(53, &[1]), (60, BIOS)])).unwrap();
    assert!(boots.bytes[108..].starts_with(b"undionly.kpxe"));
    assert!(!boots.bytes.windows(9).any(|w| w == b"PXEClient"));
}

/// What a node asks for.
const NODE: (u8, &[u8]) = (55, &[1, 3, 6, 12, 42, 51, 224, 225]);

/// A server with a range, a router, name servers, a time server and the stored leases.
fn full_server(range: &str, stored: &[(Ipv4Addr, Mac)]) -> World {
    World::new(|config| {
        let pool = config.pool.insert(Pool::parse(range).unwrap());
        stored.iter().for_each(|(address, mac)| pool.restore(*address, *mac));
        let (dns, ntp) = (vec![ip(53), Ipv4Addr::new(10, 1, 0, 53)], vec![ip(123)]);
        config.options = Options { router: Some(ip(254)), dns, ntp, lease: s(80) };
    })
}

fn option(send: &Send, code: u8) -> Option<Vec<u8>> {
    let packet = smoltcp::wire::DhcpPacket::new_checked(&send.bytes[..]).unwrap();
    packet.options().find(|option| option.kind == code).map(|option| option.data.to_vec())
}

impl World {
    /// A discover and a request; the address and the acknowledgement.
    fn acquire(&mut self, now: Duration, mac: u8, more: (u8, &[u8])) -> Option<(Ipv4Addr, Send)> {
        let offer = self.dhcp(now, false, &message(raw(mac), &[(53, &[1]), more]))?;
        let address = <[u8; 4]>::try_from(&offer.bytes[16..20]).unwrap();
        let ack = self.dhcp(now, false, &message(raw(mac), &[(53, &[3]), (50, &address), more]))?;
        assert_eq!(option(&ack, 53), Some(vec![5]));
        Some((address.into(), ack))
    }

    /// Whether a node's renewal is acknowledged.
    fn renews(&mut self, now: Duration, mac: u8, address: Ipv4Addr) -> bool {
        let mut bytes = message(raw(mac), &[(53, &[3]), NODE]);
        bytes[12..16].copy_from_slice(&address.octets());
        option(&self.dhcp(now, false, &bytes).unwrap(), 53) == Some(vec![5])
    }
}

#[test]
fn a_lease_carries_router_dns_and_ntp_and_a_nodes_never_ends() {
    let mut world = full_server("10.0.0.100-10.0.0.109", &[]);
    let (_, ack) = world.acquire(s(0), 7, NODE).unwrap();
    assert_eq!(option(&ack, 3).unwrap(), [10, 0, 0, 254]);
    assert_eq!(option(&ack, 6).unwrap(), [10, 0, 0, 53, 10, 1, 0, 53]);
    assert_eq!(option(&ack, 42).unwrap(), [10, 0, 0, 123]);
    assert_eq!(option(&ack, 51).unwrap(), [255; 4]);
    assert_eq!([58, 59].map(|code| option(&ack, code).unwrap()), [[0, 0, 0, 40], [0, 0, 0, 70]]);
    let (_, visitor) = world.acquire(s(0), 8, (55, &[1, 3, 6])).unwrap();
    assert_eq!(option(&visitor, 51).unwrap(), [0, 0, 0, 80]);
    // The node reboots: its firmware gets the same address, and the lease stays on record.
    let stored = world.core.permanent_leases();
    assert_eq!(stored, [(world.acquire(s(9), 7, (60, BIOS)).unwrap().0, Mac(raw(7)))]);
    assert_eq!(world.core.permanent_leases(), stored);
}

#[test]
fn a_restarted_server_gives_a_nodes_address_to_no_other() {
    let range = "10.0.0.100-10.0.0.100";
    let mut first = full_server(range, &[]);
    first.acquire(s(0), 7, NODE).unwrap();
    let mut second = full_server(range, &first.core.permanent_leases());
    let year = s(365 * 86_400);
    assert!(second.acquire(year, 8, NODE).is_none());
    assert!(second.events[0].detail.contains("no address is free"), "{:?}", second.events);
    assert!(!second.renews(year, 8, ip(100)));
    assert_eq!(second.acquire(year, 7, NODE).unwrap().0, ip(100));
}

#[test]
fn a_running_node_keeps_its_address_without_records_and_outside_the_range() {
    let mut world = full_server("10.0.0.100-10.0.0.100", &[]);
    assert!(world.renews(s(0), 7, ip(100)) && world.renews(s(0), 8, ip(40)));
    assert!(world.acquire(s(9000), 9, NODE).is_none());
    assert_eq!(world.acquire(s(9000), 8, NODE).unwrap().0, ip(40));
    assert!(!world.renews(s(0), 9, Ipv4Addr::new(10, 0, 1, 40)), "another network");
    assert!(!world.renews(s(0), 9, ip(1)), "the server's");
    // rack.toml has since promised this address to a machine that has not booted yet.
    assert!(world.renews(s(0), 9, ip(200)));
}

#[test]
fn the_addresses_of_router_servers_and_broadcast_are_not_leased() {
    for range in ["10.0.0.254-10.0.0.255", "10.0.0.0-10.0.0.1", "10.0.0.53-10.0.0.53"] {
        assert!(full_server(range, &[]).acquire(s(0), 7, NODE).is_none(), "{range}");
    }
}

#[test]
fn a_fixed_address_that_another_machine_uses_is_reported() {
    let mut world = full_server("10.0.0.100-10.0.0.109", &[(ip(200), Mac(raw(7)))]);
    let discover = message(raw(2), &[(53, &[1])]);
    let candidate = world.core.address_to_probe(s(0), &discover).unwrap();
    assert_eq!(candidate, (ip(200), Mac(raw(2))));
    let (again, events) = world.core.conflict(s(0), candidate, Mac(raw(7)));
    assert!(!again && events[0].detail.contains("52:54:00:00:00:07 already uses 10.0.0.200"));
    let unoffered = message(raw(2), &[(53, &[3]), (50, &[10, 0, 0, 200])]);
    assert_eq!(option(&world.dhcp(s(0), false, &unoffered).unwrap(), 53), Some(vec![6]));
    // Once the other machine is gone, rack.toml wins over the record.
    world.acquire(s(1), 2, NODE).unwrap();
    assert_eq!(world.core.permanent_leases(), [candidate]);
}

#[test]
fn a_flood_of_unlisted_machines_is_bounded() {
    let mut world = World::new(|_| {});
    for n in 0..TRACKED_UNLISTED_MAX + 50 {
        let [a, b] = (n as u16).to_be_bytes();
        let bytes = message([2, 0, 0, 0, a, b], &[(53, &[1]), (60, BIOS)]);
        let answered = world.dhcp(s(0), false, &bytes).is_some();
        assert_eq!(answered, n < TRACKED_UNLISTED_MAX, "{n}");
    }
    assert_eq!(world.core.seen.len(), TRACKED_UNLISTED_MAX);
    let named = message(raw(1), &[(53, &[1]), (60, BIOS)]);
    assert!(world.dhcp(s(0), false, &named).is_some(), "rack.toml names it");
}

proptest::proptest! {
    #[test]
    fn keys_go_only_to_their_machine(steps in proptest::collection::vec((0u8..4, 1u8..4, 1u8..4, 0u64..60), 1..60)) {
        let mut world = World::new(|config| config.unknown = UnlistedPolicy::Auto);
        let mut now = Duration::ZERO;
        let mut urls: Vec<String> = Vec::new();
        for (what, mac, other, later) in steps {
            now += s(later);
            match what {
                0 => urls.extend(world.ipxe(now, mac)),
                1 => urls.extend(world.file(now, mac, &[(60, HTTP)])),
                _ => for url in urls.clone() {
                    match world.get(now, other, Some(other), &url) {
                        Answer::Node(given) => proptest::prop_assert_eq!(given.mac, Mac(raw(other))),
                        Answer::Text(text) => urls.extend(text.split_whitespace().filter(|w| w.ends_with("node.cpio") && w.starts_with("http")).map(str::to_owned)),
                        _ => {}
                    }
                },
            }
        }
    }
}

const UEFI: &[u8] = b"PXEClient:Arch:00007:UNDI:003016";

/// Boots the first machine by iPXE from the address 50; returns what it is handed.
fn configure(world: &mut World, mac: Option<u8>) -> Answer {
    let url = world.ipxe(s(0), 1).unwrap();
    let Answer::Text(script) = world.get(s(1), 50, mac, &url) else {
        return Answer::File(Arch::Amd64, "");
    };
    let node =
        script.split_whitespace().find(|word| word.contains("/node.cpio") && word.contains("/m/"));
    world.get(s(2), 50, mac, node.unwrap())
}

#[test]
fn keys_go_once_over_tls_to_their_own_machine() {
    let mut world = World::new(|config| config.delivery = Delivery::Tls);
    let Answer::Node(given) = configure(&mut world, Some(1)) else { panic!() };
    assert!(!given.credentials);
    let path = given.keys_path.unwrap();
    let plain =
        http::Request { path: path.clone(), head: false, resumes: false, is_private: false };
    let (answer, _) = world.core.http(s(3), ip(50), Some(Mac(raw(1))), &plain, &mut || [0; 16]);
    assert!(matches!(answer, Answer::Refuse(403, why) if why.contains("TLS")));
    assert!(matches!(world.get(s(4), 51, Some(2), &path), Answer::Refuse(403, _)));
    assert!(matches!(world.get(s(5), 52, Some(1), &path), Answer::Keys(_, name) if name == "n1"));
    assert!(matches!(world.get(s(6), 52, Some(1), &path), Answer::Refuse(403, _)));
}

#[test]
fn a_node_boots_its_peers_without_keys() {
    let mut world =
        World::new(|config| (config.delivery, config.credentials) = (Delivery::Adoption, false));
    let Answer::Node(given) = configure(&mut world, Some(1)) else { panic!() };
    assert!(!given.credentials && given.keys_path.is_none());
    assert!(given.node_toml.contains("maintenance = true"), "{}", given.node_toml);
}

#[test]
fn a_relay_gets_the_offer_and_only_its_machines_boot_from_afar() {
    let mut world = World::new(|config| config.delivery = Delivery::Tls);
    assert!(matches!(configure(&mut world, None), Answer::File(..)), "it has not come by a relay");
    let mut request = message(raw(1), &[(53, &[1]), (60, BIOS), (77, b"iPXE")]);
    request[24..28].copy_from_slice(&[10, 1, 0, 1]);
    let offer = world.dhcp(s(3), false, &request).unwrap();
    assert_eq!((offer.to, offer.bytes[10]), ("10.1.0.1:67".parse().unwrap(), 0x80));
    let url = String::from_utf8_lossy(&offer.bytes[108..236]).trim_end_matches('\0').to_owned();
    assert!(matches!(world.get(s(4), 50, None, &url), Answer::Text(_)));
}

#[test]
fn secure_boot_goes_through_shim_and_a_script_of_the_machine() {
    let mut world = World::new(|config| config.images[0].has_shim = true);
    let rack = Rack::parse(&format!("[defaults]\nsecure_boot = true\n{RACK}")).unwrap();
    world.core = Core::new(world.core.config.clone(), rack);
    let script = "/grub/52:54:00:00:00:01";
    assert!(matches!(world.get(s(0), 50, Some(1), script), Answer::Refuse(403, _)));
    assert_eq!(world.file(s(0), 1, &[(60, HTTP)]), None);
    assert_eq!(world.file(s(0), 1, &[(60, UEFI)]).unwrap(), "shim/shimx64.efi");
    assert!(matches!(world.get(s(1), 51, Some(2), script), Answer::Refuse(403, _)));
    let Answer::Text(text) = world.get(s(2), 50, Some(1), script) else { panic!() };
    assert!(
        text.contains("linux /vmlinuz 'panic=30' 'quiet'") && text.contains("/node.cpio"),
        "{text}"
    );
}

const ARM_PXE: &[u8] = b"PXEClient:Arch:00011:UNDI:003000";
const ARM_HTTP: &[u8] = b"HTTPClient:Arch:00019:UNDI:003000";

fn arm64() -> ImageTraits {
    ImageTraits { arch: Arch::Arm64, cmdline: "console=ttyAMA0".into(), ..ImageTraits::default() }
}

#[test]
fn a_machine_gets_no_image_of_another_architecture() {
    let mut world = World::new(|_| {});
    assert_eq!(world.file(s(0), 1, &[(60, ARM_PXE)]), None);
    assert!(world.events.last().unwrap().line().contains("no boot image for arm64"));
    assert_eq!(world.file(s(0), 1, &[(60, ARM_PXE), (77, b"iPXE")]), None);
    let mut world = World::new(|config| config.images = vec![arm64()]);
    for class in [BIOS, UEFI, HTTP] {
        assert_eq!(world.file(s(0), 1, &[(60, class)]), None);
    }
}

#[test]
fn each_machine_of_a_mixed_rack_gets_its_own_architecture() {
    let mut world = World::new(|config| config.images.push(arm64()));
    assert_eq!(world.file(s(0), 2, &[(60, UEFI)]).unwrap(), "snponly.efi");
    for (at, class) in [(0, ARM_PXE), (1000, ARM_HTTP)] {
        let file = world.file(s(at), 1, &[(60, class)]).unwrap();
        let path = file.get(file.find("m/").unwrap()..).unwrap();
        let Answer::Node(given) = world.get(s(at), 50, Some(1), &format!("/{path}")) else {
            panic!()
        };
        assert_eq!((given.arch, given.uki), (Arch::Arm64, true));
        assert!(given.cmdline.starts_with("console=ttyAMA0 panic=30"), "{}", given.cmdline);
    }
    let url = world.file(s(2000), 1, &[(60, ARM_PXE), (77, b"iPXE")]).unwrap();
    let Answer::Text(script) = world.get(s(2000), 50, Some(1), &url) else { panic!() };
    assert!(
        script.contains(":7403/arm64/vmlinuz ") && script.contains("/arm64/initramfs"),
        "{script}"
    );
    for (path, arch) in [("/arm64/vmlinuz", Arch::Arm64), ("/vmlinuz", Arch::Amd64)] {
        assert_eq!(world.get(s(2000), 50, Some(1), path), Answer::File(arch, "vmlinuz"));
    }
}
