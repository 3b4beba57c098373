//! A stub resolver: `/etc/hosts`, then the name servers of `/etc/resolv.conf`.
//!
//! libc's resolver loads NSS plug-ins, which does not work reliably from a static binary.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use abi::dns::{self, A, AAAA, TXT};
use abi::resolv::ResolvConf;
use ring::rand::SecureRandom as _;
use tokio::net::{TcpStream, UdpSocket};

/// Queries to each server per record type.
const ATTEMPTS: usize = 2;
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// NOERROR and NXDOMAIN. After any other response code the next server is tried.
const FINAL_RCODES: [u8; 2] = [0, 3];

/// Connects to the first address of a host that accepts the connection.
///
/// # Errors
/// The name has no address, or none of them answers.
pub async fn connect(host: &str, port: u16) -> io::Result<TcpStream> {
    let mut last = io::Error::other("the host name has no IP address");
    for address in addresses(host).await? {
        match TcpStream::connect((address, port)).await {
            Ok(stream) => return Ok(stream),
            Err(error) => last = error,
        }
    }
    Err(last)
}

/// Resolves a host name or an IP literal.
///
/// # Errors
/// The name does not exist, or no server answers.
pub async fn addresses(host: &str) -> io::Result<Vec<IpAddr>> {
    if let Ok(address) = host.parse() {
        return Ok(vec![address]);
    }
    // There, a VPN's name servers are not in /etc/resolv.conf.
    if cfg!(target_os = "macos") {
        return Ok(tokio::net::lookup_host((host, 0)).await?.map(|it| it.ip()).collect());
    }
    let hosts = std::fs::read_to_string("/etc/hosts").unwrap_or_default();
    let found = in_hosts(&hosts, host);
    if !found.is_empty() {
        return Ok(found);
    }
    if host == "localhost" {
        return Ok(vec![IpAddr::from([127, 0, 0, 1])]);
    }
    let conf = ResolvConf::read();
    if conf.servers.is_empty() {
        return Err(io::Error::other("no DNS server is configured in /etc/resolv.conf"));
    }
    look_up(&conf, host).await
}

/// The TXT records of a fully qualified name; `None` if no server answers.
pub async fn texts(name: &str) -> Option<Vec<String>> {
    let conf = ResolvConf::read();
    dns::is_name(name).then_some(())?;
    query(&conf, name, TXT).await.map(|reply| dns::texts(&reply))
}

async fn look_up(conf: &ResolvConf, host: &str) -> io::Result<Vec<IpAddr>> {
    let mut answered = false;
    for name in conf.candidates(host).iter().filter(|name| dns::is_name(name)) {
        let (v4, v6) = tokio::join!(query(conf, name, A), query(conf, name, AAAA));
        answered |= v4.is_some() || v6.is_some();
        let found: Vec<IpAddr> = [v4, v6]
            .iter()
            .flatten()
            .flat_map(|reply| dns::addresses(reply))
            .filter_map(|(_, data)| data.ip())
            .collect();
        if !found.is_empty() {
            return Ok(found);
        }
    }
    let servers: Vec<String> = conf.servers.iter().map(|server| server.ip().to_string()).collect();
    let servers = servers.join(", ");
    Err(io::Error::other(match answered {
        true => format!("host name not found by the DNS server ({servers})"),
        false => format!("no DNS server answered ({servers})"),
    }))
}

/// `None`: no server gave a final answer.
async fn query(conf: &ResolvConf, name: &str, kind: u16) -> Option<Vec<u8>> {
    for _ in 0..ATTEMPTS {
        for server in &conf.servers {
            let reply = tokio::time::timeout(QUERY_TIMEOUT, query_server(*server, name, kind));
            if let Ok(Ok(Some(found))) = reply.await {
                return Some(found);
            }
        }
    }
    None
}

/// `None`: the server failed or refused.
async fn query_server(server: SocketAddr, name: &str, kind: u16) -> io::Result<Option<Vec<u8>>> {
    let any: SocketAddr = match server.ip() {
        IpAddr::V4(_) => ([0, 0, 0, 0], 0).into(),
        IpAddr::V6(_) => ([0u16; 8], 0).into(),
    };
    let socket = UdpSocket::bind(any).await?;
    // A connected socket drops datagrams from other sources.
    socket.connect(server).await?;
    let mut id = [0; 2];
    ring::rand::SystemRandom::new()
        .fill(&mut id)
        .map_err(|_| io::Error::other("cannot get random bytes from the kernel"))?;
    let query = dns::build_query(u16::from_ne_bytes(id), name, kind, None);
    socket.send(&query).await?;
    let mut packet = [0; 1500];
    loop {
        let length = socket.recv(&mut packet).await?;
        let reply = packet.get(..length).unwrap_or_default();
        if dns::is_reply_to(reply, &query) {
            let is_final = dns::rcode(reply).is_some_and(|code| FINAL_RCODES.contains(&code));
            return Ok(is_final.then(|| reply.to_vec()));
        }
    }
}

fn in_hosts(text: &str, host: &str) -> Vec<IpAddr> {
    let lines = text.lines().filter_map(|line| {
        let mut words = line.split('#').next()?.split_ascii_whitespace();
        let address: IpAddr = words.next()?.parse().ok()?;
        words.any(|name| name.eq_ignore_ascii_case(host)).then_some(address)
    });
    lines.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hosts_file_matches_aliases_and_skips_comments() {
        let hosts = "127.0.0.1 localhost\n10.0.0.5 reg.example Reg # other\nbad reg\n::5 reg\n";
        assert_eq!(in_hosts(hosts, "reg").len(), 2);
        assert!(in_hosts(hosts, "other").is_empty());
    }

    /// A name server on loopback that answers every question with this code, and with 10.0.0.9
    /// where there is no error.
    fn server(code: u8) -> SocketAddr {
        let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        let address = socket.local_addr().unwrap();
        std::thread::spawn(move || {
            let mut packet = [0; 512];
            while let Ok((length, from)) = socket.recv_from(&mut packet) {
                let mut answer = packet[..length].to_vec();
                (answer[2], answer[3]) = (0x81, 0x80 | code);
                if code == 0 && answer[length - 3] == 1 {
                    answer[7] = 1;
                    answer.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 9, 0, 4, 10, 0, 0, 9]);
                }
                socket.send_to(&answer, from).unwrap();
            }
        });
        address
    }

    #[test]
    fn a_server_that_fails_or_refuses_is_passed_over() {
        let resolve = |codes: &[u8]| {
            let servers = codes.iter().map(|code| server(*code)).collect();
            let conf = ResolvConf { servers, ..ResolvConf::parse("", |_| None) };
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.unwrap().block_on(look_up(&conf, "reg.test")).map_err(|e| e.to_string())
        };
        let found = Ok(vec![IpAddr::from([10, 0, 0, 9])]);
        assert_eq!(resolve(&[2, 0]), found, "SERVFAIL");
        assert_eq!(resolve(&[5, 4, 0]), found, "REFUSED, NOTIMP");
        assert!(
            resolve(&[3, 0]).unwrap_err().contains("host name not found"),
            "NXDOMAIN is an answer"
        );
        assert!(resolve(&[2, 5]).unwrap_err().contains("no DNS server answered"));
    }
}
