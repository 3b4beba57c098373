//! `[lan]`: a second interface of the pod, on a network of its node.

use std::net::{IpAddr, Ipv4Addr};

use crate::spec::fields::{Cx, Table};
use crate::spec::network::{Lan, ip_range};
use crate::spec::{Amount, Kind, Spec, ValueError, keys};

/// Reads `[lan]` into a spec whose other keys are known.
pub(in crate::spec::parse) fn read(cx: &mut Cx<'_>, top: &Table<'_, '_>, spec: &mut Spec) {
    let Some(table) = top.table(cx, "lan", &keys::LAN) else { return };
    for key in ["interface", "address"].into_iter().filter(|key| table.get(key).is_none()) {
        cx.error(table.span.clone(), format!("`{key}` is missing in [lan]"));
    }
    let interface = table.read(cx, "interface", |name| {
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
        match (1..=63).contains(&name.len()) && name.chars().all(is_allowed) {
            true => Ok(name.to_owned()),
            false => Err(ValueError::Interface(name.to_owned())),
        }
    });
    let address = table.read(cx, "address", address);
    let gateway = table.read(cx, "gateway", |text| {
        let help = "write the router's address, which must be in the subnet of `address`";
        let is_near = |ip: &Ipv4Addr| {
            address.is_none_or(|(own, len)| {
                *ip != own && (ip.to_bits() ^ own.to_bits()).leading_zeros() >= len.into()
            })
        };
        text.parse().ok().filter(is_near).ok_or(ValueError::Address { text: text.into(), help })
    });
    let modes = [("macvlan", false), ("ipvlan", true)];
    let is_ipvlan = table.word(cx, "mode", &modes, &[]).unwrap_or_default();
    let mac = table.read(cx, "mac", mac);
    if let Some(value) = table.get("mac").filter(|_| is_ipvlan) {
        cx.error(value.span(), "`mac` cannot be set: an ipvlan link has the node's MAC address");
    }
    if spec.kind != Kind::Service || spec.scale.as_ref().map_or(spec.replicas, |it| it.max) > 1 {
        let message = "[lan] gives one address to one pod, so the app must be a service with one \
                       replica";
        cx.error_help(table.span.clone(), message, "write one app for each address");
    }
    let (Some(interface), Some(address)) = (interface, address) else { return };
    // Two pods must never have the address at once.
    (spec.update.max_surge, spec.partition.duplicates) = (Amount::Count(0), false);
    spec.lan = Some(Box::new(Lan { interface, address, gateway, mac, is_ipvlan }));
}

fn address(text: &str) -> Result<(Ipv4Addr, u8), ValueError> {
    let is_host = |ip: Ipv4Addr, len: u8| {
        let mask = u32::MAX >> len;
        !(ip.is_loopback() || ip.is_multicast() || [0, mask].contains(&(ip.to_bits() & mask)))
    };
    match ip_range(text) {
        Ok((IpAddr::V4(ip), len @ 8..=30)) if is_host(ip, len) => Ok((ip, len)),
        _ => {
            let help = "write the pod's address with the length of its subnet: `192.168.1.50/24`";
            Err(ValueError::Address { text: text.to_owned(), help })
        }
    }
}

fn mac(text: &str) -> Result<[u8; 6], ValueError> {
    let bytes = text.split([':', '-']).map(|byte| u8::from_str_radix(byte, 16).ok());
    let mac = bytes.collect::<Option<Vec<u8>>>().and_then(|all| <[u8; 6]>::try_from(all).ok());
    mac.filter(|mac| mac[0] & 1 == 0 && *mac != [0; 6]).ok_or(ValueError::Mac(text.to_owned()))
}

#[cfg(test)]
mod tests {
    use crate::Spec;
    use crate::spec::Demand;

    fn parse(top: &str, lan: &str) -> Result<Spec, String> {
        let text = format!("app = 'a'\n{top}\n[[container]]\nname = 'c'\nimage = 'i'\n{lan}");
        Spec::parse(&text, "").map_err(|errors| errors[0].message.clone())
    }

    #[test]
    fn an_address_belongs_to_one_pod_on_a_node_that_grants_the_interface() {
        let lan = "[lan]\ninterface = 'home'\naddress = '192.168.1.50/24'\n";
        let spec = parse("", lan).unwrap();
        assert_eq!(spec.demands(), [Demand::Interface("home".into()), Demand::Pods(2)]);
        assert_eq!((spec.surge(), spec.unavailable()), (0, 1));
        assert_ne!(spec.template(), parse("", "").unwrap().template());
        for (top, lan, words) in [
            ("replicas = 2", lan.to_owned(), "one replica"),
            ("", lan.replace("/24", ""), "length of its subnet"),
            ("", lan.replace(".50", ".255"), "length of its subnet"),
            ("", format!("{lan}gateway = '192.168.2.1'"), "in the subnet"),
            ("", format!("{lan}mac = '01:00:5e:00:00:01'"), "MAC address"),
            ("", "[lan]\ninterface = 'home'".to_owned(), "`address` is missing"),
        ] {
            let message = parse(top, &lan).unwrap_err();
            assert!(message.contains(words), "{lan}: {message}");
        }
    }
}
