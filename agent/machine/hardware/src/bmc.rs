//! The address of the machine's baseboard management controller.

use std::net::Ipv4Addr;

const IP_ADDRESS: u8 = 3;
/// The channels that may be a LAN.
const CHANNELS: std::ops::RangeInclusive<u8> = 1..=11;

/// `None` without a BMC, or if it has no IPv4 address.
#[must_use]
pub fn address() -> Option<Ipv4Addr> {
    let bmc = std::fs::File::options().read(true).write(true).open("/dev/ipmi0").ok()?;
    let answers =
        CHANNELS.map_while(|it| crate::sys::ipmi_lan_parameter(&bmc, it, IP_ADDRESS).ok());
    let address = |answer: Vec<u8>| match answer[..] {
        // Success, and the parameter's revision.
        [0, _, a, b, c, d] => Some(Ipv4Addr::new(a, b, c, d)),
        _ => None,
    };
    answers.filter_map(address).find(|it| !it.is_unspecified())
}
