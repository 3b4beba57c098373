//! The identity of a machine without state: its SMBIOS UUID, or a UUID derived from a MAC address.

use super::{cmdline::Cmdline, console::log, netd, smbios::Firmware};
use std::fmt::Write as _;

const TABLE: &str = "/sys/firmware/dmi/tables/DMI";
const PRODUCT_UUID: &str = "/sys/class/dmi/id/product_uuid";

/// Placeholder UUIDs that vendors ship in many machines.
const PLACEHOLDERS: [&str; 5] = [
    "03000200-0400-0500-0006-000700080009",
    "00020003-0004-0005-0006-000700080009",
    "12345678-1234-5678-90ab-cddeefaabbcc",
    "78563412-3412-7856-90ab-cddeefaabbcc",
    "01234567-89ab-cdef-0123-456789abcdef",
];

/// Reads the SMBIOS table.
pub(super) fn firmware() -> Firmware {
    std::fs::read(TABLE).map(|table| Firmware::parse(&table)).unwrap_or_default()
}

/// The `label=`, `discover=` and `uuid=` lines of [`super::BOOT_FILE`]. A rejected UUID is logged.
pub(super) fn boot_lines(cmdline: &Cmdline) -> String {
    let mut out = String::new();
    for label in &cmdline.labels {
        let _ = writeln!(out, "label={label}");
    }
    if let Some(how) = &cmdline.discover {
        let _ = writeln!(out, "discover={how}");
    }
    // The kernel knows the SMBIOS version, and so the byte order.
    let from_kernel = std::fs::read_to_string(PRODUCT_UUID).unwrap_or_default();
    let given = Some(from_kernel.trim().to_ascii_lowercase())
        .filter(|text| !text.is_empty())
        .or_else(|| firmware().uuid.map(|bytes| text(&bytes)));
    let uuid = match (given, netd::lowest_mac()) {
        (Some(uuid), mac) => match (rejection_reason(&uuid), mac) {
            (None, _) => Some(uuid),
            (Some(why), mac) => {
                let instead =
                    mac.map_or("this machine has no stable ID", |_| "using a MAC address instead");
                log!("identity: SMBIOS UUID {uuid} ignored ({why}); {instead}");
                mac.map(|mac| from_mac(&mac))
            }
        },
        (None, mac) => mac.map(|mac| from_mac(&mac)),
    };
    if let Some(uuid) = uuid {
        let _ = writeln!(out, "uuid={uuid}");
    }
    out
}

/// The reason why this UUID cannot be unique, if there is one.
fn rejection_reason(uuid: &str) -> Option<&'static str> {
    let digits: Vec<u8> = uuid.bytes().filter(|b| *b != b'-').collect();
    let form = uuid.len() == 36
        && digits.len() == 32
        && digits.iter().all(u8::is_ascii_hexdigit)
        && [8, 13, 18, 23].iter().all(|at| uuid.as_bytes().get(*at) == Some(&b'-'));
    if !form {
        return Some("not a UUID");
    }
    let mut bytes = digits.chunks(2);
    let first = digits.get(..2);
    if bytes.all(|byte| Some(byte) == first) {
        return Some("the UUID is one repeated byte");
    }
    PLACEHOLDERS.contains(&uuid).then_some("a known vendor placeholder")
}

/// A version 8 UUID (RFC 9562 §5.8) that ends with the MAC address.
fn from_mac(mac: &[u8; 6]) -> String {
    let mut bytes = *b"quelea\x80\x00\x80\x00\0\0\0\0\0\0";
    bytes[10..].copy_from_slice(mac);
    text(&bytes)
}

fn text(bytes: &[u8; 16]) -> String {
    let mut out = String::with_capacity(36);
    for (at, byte) in bytes.iter().enumerate() {
        if [4, 6, 8, 10].contains(&at) {
            out.push('-');
        }
        let _ = write!(out, "{byte:02x}");
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placeholders_are_refused_and_real_ones_are_not() {
        for bad in [
            "00000000-0000-0000-0000-000000000000",
            "ffffffff-ffff-ffff-ffff-ffffffffffff",
            "fefefefe-fefe-fefe-fefe-fefefefefefe",
            "03000200-0400-0500-0006-000700080009",
            "12345678-1234-5678-90ab-cddeefaabbcc",
            "",
            "Not Settable",
            "4c4c4544-0042-3510-8052-b4c04f34333",
            "4c4c45440-042-3510-8052-b4c04f343331",
        ] {
            assert!(rejection_reason(bad).is_some(), "{bad}");
        }
        for good in ["00000000-0000-4000-8000-000000000001", "4c4c4544-0042-3510-8052-b4c04f343331"]
        {
            assert_eq!(rejection_reason(good), None, "{good}");
        }
    }

    #[test]
    fn a_hardware_address_makes_an_identity_of_its_own() {
        let one = from_mac(&[0x52, 0x54, 0, 0, 0, 1]);
        assert_eq!(one, "7175656c-6561-8000-8000-525400000001");
        assert_eq!(rejection_reason(&one), None);
        assert_ne!(one, from_mac(&[0x52, 0x54, 0, 0, 0, 2]));
    }
}
