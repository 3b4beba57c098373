//! HAProxy's PROXY protocol, versions 1 and 2, by which a load balancer passes on the client's
//! address.

use std::net::IpAddr;

use tokio::io::{AsyncRead, AsyncReadExt as _};

const V2_SIGNATURE: &[u8; 12] = b"\r\n\r\n\0\r\nQUIT\n";
const V1_BYTES_MAX: usize = 107;

/// Reads the header and no byte more. Returns the client, which is `peer` itself for a health
/// check; `None` if the header is missing or malformed.
pub(crate) async fn read(stream: &mut (impl AsyncRead + Unpin), peer: IpAddr) -> Option<IpAddr> {
    let mut start = [0; 12];
    stream.read_exact(&mut start).await.ok()?;
    if &start == V2_SIGNATURE {
        let [command, family, high, low] = stream.read_u32().await.ok()?.to_be_bytes();
        let mut addresses = vec![0; u16::from_be_bytes([high, low]).into()];
        stream.read_exact(&mut addresses).await.ok()?;
        return match (command, family >> 4) {
            (0x21, 1) => addresses.first_chunk::<4>().copied().map(IpAddr::from),
            (0x21, 2) => addresses.first_chunk::<16>().copied().map(IpAddr::from),
            (0x20 | 0x21, _) => Some(peer),
            _ => None,
        };
    }
    let mut line = start.to_vec();
    while !line.ends_with(b"\r\n") {
        if line.len() == V1_BYTES_MAX || !line.starts_with(b"PROXY ") {
            return None;
        }
        line.push(stream.read_u8().await.ok()?);
    }
    match std::str::from_utf8(&line).ok()?.trim_end().split(' ').collect::<Vec<_>>()[..] {
        ["PROXY", "TCP4" | "TCP6", client, _, _, _] => client.parse().ok(),
        ["PROXY", "UNKNOWN", ..] => Some(peer),
        _ => None,
    }
}
