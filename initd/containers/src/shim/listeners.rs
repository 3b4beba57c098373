//! Lists the pod's listening sockets, to explain a probe whose connection was refused.

use std::io::Read as _;
use std::net::{IpAddr, SocketAddr};

use compact::BTreeSet;

/// How much of each table is read. The kernel lists listening sockets first.
const LIST_BYTES_MAX: u64 = 64 << 10;
/// The most ports that a message names.
const NAMED_MAX: usize = 5;
/// `TCP_LISTEN` (net/tcp_states.h), as the list has it.
const LISTEN: &str = "0A";

pub(super) fn find() -> Vec<SocketAddr> {
    let mut found = Vec::new();
    for list in ["/proc/self/net/tcp", "/proc/self/net/tcp6"] {
        let mut text = String::new();
        let file = std::fs::File::open(list);
        let _ = file.and_then(|file| file.take(LIST_BYTES_MAX).read_to_string(&mut text));
        found.extend(text.lines().filter_map(parse));
    }
    found
}

/// `  0: 0100007F:1F90 00000000:0000 0A ...`: addresses are words as the machine has them in memory
/// (proc_net_tcp.rst).
fn parse(line: &str) -> Option<SocketAddr> {
    let mut fields = line.split_ascii_whitespace().skip(1);
    let (local, _, state) = (fields.next()?, fields.next()?, fields.next()?);
    let (address, port) = local.split_once(':')?;
    let words = address.as_bytes().chunks(8).map(|word| {
        let word = std::str::from_utf8(word).ok()?;
        u32::from_str_radix(word, 16).ok().map(u32::to_ne_bytes)
    });
    let bytes = words.collect::<Option<Vec<_>>>()?.concat();
    let ip = match <[u8; 4]>::try_from(bytes.as_slice()) {
        Ok(v4) => IpAddr::from(v4),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(bytes.as_slice()).ok()?).to_canonical(),
    };
    let port = u16::from_str_radix(port, 16).ok()?;
    (state == LISTEN).then(|| SocketAddr::new(ip, port))
}

/// Explains a refused port, with advice. On the host network, other ports belong to other programs.
pub(super) fn advice(port: u16, listeners: &[SocketAddr], host_network: bool) -> String {
    if let Some(own) = listeners.iter().find(|l| l.port() == port && l.ip().is_loopback()) {
        return format!(
            "the container listens only on {own}, which is unreachable from outside the pod; \
             listen on 0.0.0.0 or :: instead"
        );
    }
    let others: BTreeSet<u16> = listeners.iter().map(SocketAddr::port).collect();
    let named: Vec<String> = others.iter().take(NAMED_MAX).map(u16::to_string).collect();
    match named.as_slice() {
        _ if host_network || others.contains(&port) => format!("nothing listens on port {port}"),
        [] => format!("nothing listens on port {port} or on any other port of the pod"),
        _ => format!(
            "nothing listens on port {port}; the pod listens on {}: check the probe's port",
            named.join(", ")
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listeners_are_read_and_connections_left_out() {
        let line = |local: &str, state: &str| {
            parse(&format!("   0: {local} 00000000:0000 {state} 00000000:00000000 00:00000000"))
        };
        // As a little-endian machine writes them.
        if cfg!(target_endian = "little") {
            assert_eq!(line("0100007F:1F90", "0A"), "127.0.0.1:8080".parse().ok());
            let six = "00000000000000000000000001000000:0050";
            assert_eq!(line(six, "0A"), "[::1]:80".parse().ok());
            let mapped = "0000000000000000FFFF00000100007F:0050";
            assert_eq!(line(mapped, "0A"), "127.0.0.1:80".parse().ok());
        }
        assert_eq!(line("0100007F:1F90", "01"), None);
        assert_eq!(parse("  sl  local_address rem_address   st tx_queue"), None);
        let own = std::net::TcpListener::bind("127.0.0.1:0").expect("bind");
        assert!(find().contains(&own.local_addr().expect("address")));
    }

    #[test]
    fn a_refused_port_is_explained_by_the_actual_listeners() {
        let say = |listeners: &[&str], host| {
            let all: Vec<_> = listeners.iter().map(|l| l.parse().expect("address")).collect();
            advice(8080, &all, host)
        };
        assert!(say(&["127.0.0.1:8080"], false).contains("only on 127.0.0.1:8080"));
        assert!(say(&["[::1]:8080", "0.0.0.0:1"], true).contains("only on [::1]:8080"));
        assert!(say(&["0.0.0.0:3000", "[::]:3000"], false).contains("listens on 3000: check"));
        assert!(say(&[], false).ends_with("or on any other port of the pod"));
        assert_eq!(say(&["0.0.0.0:22"], true), "nothing listens on port 8080");
    }
}
