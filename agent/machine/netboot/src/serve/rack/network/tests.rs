//! Tests of `network`, through whole files.

use super::super::Rack;

const DEFAULTS: &str = r#"[defaults.network]
flock = "inner"
ntp = ["10.0.20.1"]
ethernets.ports.match.driver = "ice"
bonds.bond0 = { interfaces = ["ports"], mtu = 9000, parameters = { mode = "802.3ad", lacp-rate = "fast" } }
vlans.inner = { id = 20, link = "bond0" }
vlans.public = { id = 30, link = "bond0", mtu = 1500, dhcp4 = true }
[[machine]]
mac = "52:54:00:00:00:01"
name = "n1"
address = "10.0.0.5"
[machine.network]
vlans.inner.addresses = ["10.0.20.5/24"]
"#;

#[test]
fn a_machine_adds_its_address_to_the_defaults() {
    let machine = Rack::parse(DEFAULTS).unwrap().settings_of("n1", &[]).unwrap();
    let expected = "flock=inner\nntp=10.0.20.1:123\n\
        ethernet=ports\ndriver=ice\ndhcp4=false\naccept_ra=false\n\
        bond=bond0\noption=mode=802.3ad\noption=miimon=100\noption=lacp_rate=fast\nlower=ports\nmtu=9000\ndhcp4=false\naccept_ra=false\n\
        vlan=inner\nid=20\nlower=bond0\ndhcp4=false\naccept_ra=true\naddress=10.0.20.5/24\n\
        vlan=public\nid=30\nlower=bond0\nmtu=1500\ndhcp4=true\naccept_ra=true\n";
    assert_eq!(machine.network.to_text(), expected);
    assert_eq!(machine.node_address(), Some([10, 0, 20, 5].into()));
}

#[test]
fn unlisted_machines_still_boot_if_the_defaults_are_incomplete() {
    let machine = Rack::parse(DEFAULTS).unwrap().settings_of("other", &[]).unwrap();
    assert!(machine.network.interfaces.is_empty());
}

#[test]
fn mistakes_are_named_with_their_line() {
    let cases = [
        ("vlans.public.id = 5000", "must be 1 to 4094, not 5000"),
        ("ethernets.ports.ethtool.rings.rx = 'large'", "invalid rings.rx = \"large\""),
        ("ethernets.ports.ethtool.features.tso = 'off'", "(true or false)"),
        ("ethernets.ports.ethtool.fec = 'on'", "baser or llrs"),
        ("bonds.bond0.ethtool.speed = 1000", "which is a key of ethernets"),
        ("vlans.public.mtu = 9216", "`mtu` 9216 of public is above the 9000 of bond0"),
        ("vlans.v = { id = 2, link = 'boot', mtu = 9000 }", "above the 1500 of boot"),
        ("vlans.public.link = 'bnod0'", "there is no interface bnod0"),
        ("bonds.bond0.interfaces = ['eth9']", "there is no interface eth9"),
        ("vlans.v = { id = 20, link = 'bond0' }", "has this VLAN"),
        ("vlans.v = { id = 2, link = 'ports' }", "already in a bond"),
        ("vlans.v = { id = 2 }", "needs `id` and `link`"),
        ("vlans.ports = { id = 2, link = 'bond0' }", "two interfaces are named ports"),
        ("vlans.a-name-that-is-too-long = { id = 2, link = 'bond0' }", "cannot name an interface"),
        ("bonds.bond0.parameters.mode = 'lacp'", "one of 802.3ad, active-backup"),
        (
            "bonds.bond0.parameters = { mode = '802.3ad', primary = 'ports' }",
            "needs the mode active-backup",
        ),
        ("bonds.bond0.link = 'ports'", "which is a key of vlans"),
        ("ethernets.ports.match.macaddress = '52:54'", "not a MAC address"),
        ("vlans.public.addresses = ['10.0.0.5']", "with a prefix length"),
        ("vlans.public.gateway4 = '10.0.0.1'", "unknown field `gateway4`"),
        ("vlans.inner.routes = [{ to = 'default', via = '10.9.9.1' }]", "add `on-link = true`"),
        ("vlans.inner.routes = [{ to = '::/0', via = '10.0.20.1' }]", "mix IPv4 and IPv6"),
        (
            "vlans.inner.routes = [{ to = 'default', via = '10.0.20.1' }, { to = '0.0.0.0/0', via = '10.0.20.2' }]",
            "two default routes",
        ),
        ("flock = 'bond0'", "bond0 is none"),
        ("ntp = ['ntp.example.com']", "is not an IP address"),
    ];
    for (line, expected) in cases {
        let error = Rack::parse(&format!("{DEFAULTS}{line}")).unwrap_err().to_string();
        assert!(error.contains(expected) && error.contains("line 14"), "{line}: {error}");
    }
    let error = |text: &str| Rack::parse(text).unwrap_err().to_string();
    assert!(error(&DEFAULTS.replace("flock = \"inner\"", "")).contains("set `network.flock`"));
    assert!(error("[defaults.network]\nvlans.v = { id = 0, link = 'boot' }").contains("line 2"));
    let machine = &DEFAULTS[DEFAULTS.find("[[machine]]").unwrap()..];
    let twin = machine.replace(":01", ":02").replace("n1", "n2").replace("10.0.0.5", "10.0.0.6");
    assert!(error(&format!("{DEFAULTS}{twin}")).contains("has the address 10.0.20.5"));
}

#[test]
fn a_switch_gives_the_rack_of_its_closest_pattern() {
    let text = "[switches]\n'*' = '{switch}'\n'tor-a1-*' = 'a1'\n'tor-a1-9' = 'spare'";
    let switches = Rack::parse(text).unwrap().switches;
    let racks = ["tor-a1-1", "tor-a1-9", "Core [B]"].map(|it| switches.rack_of(it).unwrap());
    assert_eq!(racks, ["a1", "spare", "Core--B-"]);
    assert_eq!(Rack::default().switches.rack_of("tor"), None);
    assert!(Rack::parse("[switches]\n'a*b' = 'a'").unwrap_err().to_string().contains("at its end"));
}

#[test]
fn a_machine_adds_to_the_card_settings_of_the_defaults() {
    let card = "ethernets.ports = { match.path = '3B:00.*', ethtool = { rings = { rx = 512, tx = 256 }, \
                features.tso = false, fec = 'rs' } }";
    let text = DEFAULTS.replace("ethernets.ports.match.driver = \"ice\"", card)
        + "ethernets.ports.ethtool = { rings.rx = 4096, speed = 25000 }";
    let network = Rack::parse(&text).unwrap().settings_of("n1", &[]).unwrap().network;
    let expected = "path=*:3b:00.*\ncard=features 0 tx-tcp*-segmentation\ncard=fec 8 mode\n\
                    card=rings 4096 rx\ncard=rings 256 tx\ncard=link 25000 speed\n";
    assert!(network.to_text().contains(expected), "{}", network.to_text());
    assert_eq!(abi::network::Network::parse(&network.to_text()), network);
}
