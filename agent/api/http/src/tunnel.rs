//! Both ends of a tunnel through an HTTP proxy (`CONNECT`, RFC 9110, section 9.3.6).

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use crate::basic_auth;

/// A longer head is refused.
const HEAD_BYTES_MAX: usize = 8192;
/// A head with more headers is refused.
const HEADERS_MAX: usize = 64;

/// Asks the proxy at the other end of `stream` for a tunnel. `login` is `user:password`.
pub(crate) async fn open(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    (host, port): (&str, u16),
    login: Option<&str>,
) -> io::Result<()> {
    let target =
        if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
    let login = login.map(|login| format!("Proxy-Authorization: {}\r\n", basic_auth(login)));
    let login = login.unwrap_or_default();
    let request = format!("CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n{login}\r\n");
    stream.write_all(request.as_bytes()).await?;
    let head = read_head(stream).await?;
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut response = httparse::Response::new(&mut headers);
    response.parse(&head).map_err(|error| invalid(format!("invalid proxy response: {error}")))?;
    match (response.code.unwrap_or_default(), response.reason.unwrap_or_default()) {
        (200..=299, _) => Ok(()),
        (code, reason) => Err(io::Error::other(format!("the proxy returned {code} {reason}"))),
    }
}

/// Reads the head of a `CONNECT` request, and returns its host (without brackets) and port.
///
/// # Errors
/// The stream fails, or, with [`io::ErrorKind::InvalidData`], carries another request.
pub async fn read_request(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<(String, u16)> {
    let head = read_head(stream).await?;
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut request = httparse::Request::new(&mut headers);
    request.parse(&head).map_err(|error| invalid(format!("invalid proxy request: {error}")))?;
    let target = request.path.filter(|_| request.method == Some("CONNECT")).and_then(|target| {
        let (host, port) = target.rsplit_once(':')?;
        Some((host.trim_matches(['[', ']']).to_owned(), port.parse().ok()?))
    });
    target.ok_or_else(|| invalid("this proxy supports only CONNECT HOST:PORT".into()))
}

/// Reads byte by byte, because what follows the head belongs to the tunnel.
async fn read_head(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        if head.len() >= HEAD_BYTES_MAX {
            return Err(invalid(format!("HTTP headers are larger than {HEAD_BYTES_MAX} bytes")));
        }
        head.push(stream.read_u8().await?);
    }
    Ok(head)
}

fn invalid(message: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn both_ends_agree_and_leave_the_tunnels_bytes_unread() {
        let (mut client, mut proxy) = tokio::io::duplex(1024);
        proxy.write_all(b"HTTP/1.0 200 Connection established\r\nVia: p\r\n\r\nS").await.unwrap();
        open(&mut client, ("fd00::1", 443), Some("a:b")).await.unwrap();
        client.write_u8(b'C').await.unwrap();
        assert_eq!(read_request(&mut proxy).await.unwrap(), ("fd00::1".to_owned(), 443));
        assert_eq!((client.read_u8().await.unwrap(), proxy.read_u8().await.unwrap()), (b'S', b'C'));
    }

    #[tokio::test]
    async fn other_requests_are_invalid() {
        let endless = "x".repeat(2 * HEAD_BYTES_MAX);
        for head in ["GET a:80 HTTP/1.1\r\n\r\n", "CONNECT a HTTP/1.1\r\n\r\n", endless.as_str()] {
            let error = read_request(&mut head.as_bytes()).await.unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::InvalidData, "{error}");
        }
    }
}
