//! Addresses of a host name: `/etc/hosts`, then the name servers of `/etc/resolv.conf` (RFC 1035, section 4).
//!
//! Every binary here is static, and the C library's resolver loads plug-ins: it would work on some machines and not on others.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ring::rand::SecureRandom as _;
use tokio::net::UdpSocket;

/// Each server is asked so often for each kind of address.
const ROUNDS: usize = 2;
/// A server that has not answered by then is passed over.
const WAIT: Duration = Duration::from_secs(2);
/// Servers of `resolv.conf` that are used, as everywhere.
const SERVERS_MAX: usize = 3;
/// Search domains that are used, as everywhere.
const SEARCH_MAX: usize = 6;
/// Names with so many dots are looked up as they are first, where `resolv.conf` says nothing else.
const NDOTS: usize = 1;
/// Response codes by which a server answers for a name: no error, and no such name. After any other the next server is asked.
const ANSWERS: [u8; 2] = [0, 3];
const A: u16 = 1;
const AAAA: u16 = 28;

/// What `/etc/resolv.conf` says.
#[derive(Debug, PartialEq, Eq)]
struct Resolvers {
    servers: Vec<SocketAddr>,
    search: Vec<String>,
    ndots: usize,
}

/// The addresses of a host, or itself if it is one.
///
/// # Errors
/// Nobody knows it, or nobody answers.
pub async fn addresses(host: &str) -> io::Result<Vec<IpAddr>> {
    if let Ok(address) = host.parse() {
        return Ok(vec![address]);
    }
    let hosts = std::fs::read_to_string("/etc/hosts").unwrap_or_default();
    let found = in_hosts(&hosts, host);
    if !found.is_empty() {
        return Ok(found);
    }
    if host == "localhost" {
        return Ok(vec![IpAddr::from([127, 0, 0, 1])]);
    }
    let conf = std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default();
    let conf = resolvers(&conf);
    if conf.servers.is_empty() {
        return Err(io::Error::other("/etc/resolv.conf names no name server"));
    }
    conf.look_up(host).await
}

impl Resolvers {
    /// The names that a host may mean, in the order in which they are looked up (resolv.conf(5), `ndots`).
    fn names(&self, host: &str) -> Vec<String> {
        if let Some(whole) = host.strip_suffix('.') {
            return vec![whole.to_owned()];
        }
        let mut names: Vec<String> =
            self.search.iter().map(|domain| format!("{host}.{domain}")).collect();
        let first = host.matches('.').count() >= self.ndots;
        names.insert(if first { 0 } else { names.len() }, host.to_owned());
        names
    }

    async fn look_up(&self, host: &str) -> io::Result<Vec<IpAddr>> {
        let mut heard = false;
        for name in &self.names(host) {
            let (v4, v6) = tokio::join!(self.ask(name, A), self.ask(name, AAAA));
            heard |= v4.is_some() || v6.is_some();
            let found: Vec<IpAddr> = [v4, v6].into_iter().flatten().flatten().collect();
            if !found.is_empty() {
                return Ok(found);
            }
        }
        let servers: Vec<String> =
            self.servers.iter().map(|server| server.ip().to_string()).collect();
        let servers = servers.join(", ");
        Err(io::Error::other(match heard {
            true => format!("the name server ({servers}) knows no such name"),
            false => format!("no name server gives an answer ({servers})"),
        }))
    }

    /// `None`: no server answered for the name.
    async fn ask(&self, name: &str, kind: u16) -> Option<Vec<IpAddr>> {
        for _ in 0..ROUNDS {
            for server in &self.servers {
                let asked = tokio::time::timeout(WAIT, ask_one(*server, name, kind)).await;
                if let Ok(Ok(Some(found))) = asked {
                    return Some(found);
                }
            }
        }
        None
    }
}

/// `None`: the server fails or refuses, and another may answer.
async fn ask_one(server: SocketAddr, name: &str, kind: u16) -> io::Result<Option<Vec<IpAddr>>> {
    let any: SocketAddr = match server.ip() {
        IpAddr::V4(_) => ([0, 0, 0, 0], 0).into(),
        IpAddr::V6(_) => ([0u16; 8], 0).into(),
    };
    let socket = UdpSocket::bind(any).await?;
    // Answers from elsewhere never arrive here.
    socket.connect(server).await?;
    let mut id = [0; 2];
    ring::rand::SystemRandom::new()
        .fill(&mut id)
        .map_err(|_| io::Error::other("no random bytes"))?;
    let id = u16::from_ne_bytes(id);
    let question = question(id, name, kind).ok_or(io::ErrorKind::InvalidInput)?;
    socket.send(&question).await?;
    let mut packet = [0; 1500];
    loop {
        let length = socket.recv(&mut packet).await?;
        let packet = packet.get(..length).unwrap_or_default();
        if let Some(found) = answers(packet, &question, kind) {
            let code = packet.get(3).map_or(0, |flags| flags & 0xf);
            return Ok(ANSWERS.contains(&code).then_some(found));
        }
    }
}

/// One question, recursion wanted. `None`: no DNS name.
fn question(id: u16, name: &str, kind: u16) -> Option<Vec<u8>> {
    let mut out = id.to_be_bytes().to_vec();
    out.extend([1, 0, 0, 1, 0, 0, 0, 0, 0, 0]);
    for label in name.trim_end_matches('.').split('.') {
        let length = u8::try_from(label.len()).ok().filter(|length| (1..64).contains(length))?;
        out.push(length);
        out.extend(label.bytes());
    }
    out.push(0);
    out.extend(kind.to_be_bytes());
    out.extend([0, 1]);
    (out.len() <= 512).then_some(out)
}

/// The addresses in an answer to this question; `None` if it is no answer to it.
fn answers(packet: &[u8], question: &[u8], kind: u16) -> Option<Vec<IpAddr>> {
    let is_answer = packet.get(2)? & 0x80 != 0;
    let same = packet.get(..2) == question.get(..2)
        && packet.get(12..question.len())?.eq_ignore_ascii_case(question.get(12..)?);
    if !is_answer || !same {
        return None;
    }
    let count = u16::from_be_bytes([*packet.get(6)?, *packet.get(7)?]);
    let (mut at, mut found) = (question.len(), Vec::new());
    for _ in 0..count {
        // What was cut off is not needed: one address will do.
        let Some((next, address)) = answer_at(packet, at, kind) else { break };
        found.extend(address);
        at = next;
    }
    Some(found)
}

/// The resource record at an offset: where the next begins, and its address if it is one.
fn answer_at(packet: &[u8], mut at: usize, kind: u16) -> Option<(usize, Option<IpAddr>)> {
    loop {
        match *packet.get(at)? {
            0 => break at += 1,
            // A pointer ends a name.
            length if length & 0xc0 == 0xc0 => break at += 2,
            length => at += 1 + usize::from(length),
        }
    }
    let [k0, k1, _, _, _, _, _, _, l0, l1] = *packet.get(at..)?.first_chunk::<10>()?;
    let start = at + 10;
    let end = start + usize::from(u16::from_be_bytes([l0, l1]));
    let data = packet.get(start..end)?;
    let address = match u16::from_be_bytes([k0, k1]) {
        A if kind == A => <[u8; 4]>::try_from(data).ok().map(IpAddr::from),
        AAAA if kind == AAAA => <[u8; 16]>::try_from(data).ok().map(IpAddr::from),
        _ => None,
    };
    Some((end, address))
}

fn in_hosts(text: &str, host: &str) -> Vec<IpAddr> {
    let lines = text.lines().filter_map(|line| {
        let mut words = line.split('#').next()?.split_ascii_whitespace();
        let address: IpAddr = words.next()?.parse().ok()?;
        words.any(|name| name.eq_ignore_ascii_case(host)).then_some(address)
    });
    lines.collect()
}

fn resolvers(text: &str) -> Resolvers {
    let mut found = Resolvers { servers: Vec::new(), search: Vec::new(), ndots: NDOTS };
    for line in text.lines() {
        let mut words = line.split(['#', ';']).next().unwrap_or_default().split_ascii_whitespace();
        match words.next() {
            Some("nameserver") => {
                let address = words.next().and_then(|word| word.parse::<IpAddr>().ok());
                found.servers.extend(address.map(|address| SocketAddr::new(address, 53)));
            }
            Some("options") => {
                for ndots in words.filter_map(|word| word.strip_prefix("ndots:")?.parse().ok()) {
                    found.ndots = ndots;
                }
            }
            // The last one counts.
            Some("search" | "domain") => found.search = words.map(str::to_owned).collect(),
            _ => {}
        }
    }
    found.servers.truncate(SERVERS_MAX);
    found.search.truncate(SEARCH_MAX);
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_read_as_everywhere() {
        let hosts = "127.0.0.1 localhost\n10.0.0.5 reg.example Reg # other\nbad reg\n::5 reg\n";
        assert_eq!(in_hosts(hosts, "reg").len(), 2);
        assert!(in_hosts(hosts, "other").is_empty());
        let conf = resolvers(
            "# x\nnameserver 10.0.0.1\nnameserver fe80::1%eth0\nsearch a.example b\noptions x\n",
        );
        assert_eq!(conf.servers, [SocketAddr::from(([10, 0, 0, 1], 53))]);
        assert_eq!(
            (conf.search.as_slice(), conf.ndots),
            (&["a.example".into(), "b".into()][..], 1)
        );
    }

    #[test]
    fn names_are_completed_by_the_search_list() {
        let conf = |ndots: &str| resolvers(&format!("search corp.test lab\noptions x {ndots}\n"));
        for (ndots, host, names) in [
            ("", "reg", &["reg.corp.test", "reg.lab", "reg"][..]),
            ("", "reg.infra", &["reg.infra", "reg.infra.corp.test", "reg.infra.lab"]),
            ("ndots:2", "reg.infra", &["reg.infra.corp.test", "reg.infra.lab", "reg.infra"]),
            ("ndots:0", "reg", &["reg", "reg.corp.test", "reg.lab"]),
            ("", "reg.infra.", &["reg.infra"]),
        ] {
            assert_eq!(conf(ndots).names(host), names, "{host} {ndots}");
        }
    }

    /// A name server on loopback that answers every question with this code, and with 10.0.0.9 where there is no error.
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
        let look_up = |codes: &[u8]| {
            let servers = codes.iter().map(|code| server(*code)).collect();
            let conf = Resolvers { servers, search: Vec::new(), ndots: 1 };
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.unwrap().block_on(conf.look_up("reg.test")).map_err(|e| e.to_string())
        };
        let found = Ok(vec![IpAddr::from([10, 0, 0, 9])]);
        assert_eq!(look_up(&[2, 0]), found, "SERVFAIL");
        assert_eq!(look_up(&[5, 4, 0]), found, "REFUSED, NOTIMP");
        assert!(
            look_up(&[3, 0]).unwrap_err().contains("knows no such name"),
            "NXDOMAIN is an answer"
        );
        assert!(look_up(&[2, 5]).unwrap_err().contains("no name server gives an answer"));
    }

    #[test]
    fn an_answer_behind_an_alias_is_found_and_others_are_not_believed() {
        let asked = question(7, "reg.example", A).unwrap();
        let mut packet = asked.clone();
        packet[2] |= 0x80;
        packet[7] = 2;
        // An alias, its name by a pointer; then its address.
        packet.extend([0xc0, 12, 0, 5, 0, 1, 0, 0, 0, 9, 0, 3, 1, b'x', 0]);
        packet.extend([1, b'x', 0, 0, 1, 0, 1, 0, 0, 0, 9, 0, 4, 10, 0, 0, 9]);
        assert_eq!(answers(&packet, &asked, A), Some(vec![IpAddr::from([10, 0, 0, 9])]));
        assert_eq!(answers(&packet[..packet.len() - 1], &asked, A), Some(vec![]), "cut off");
        let other = question(8, "reg.example", A).unwrap();
        assert_eq!(answers(&packet, &other, A), None);
        assert_eq!(answers(&asked, &asked, A), None, "a question");
        assert!(question(1, "a..b", A).is_none() && question(1, &"a".repeat(64), A).is_none());
    }

    proptest::proptest! {
        #[test]
        fn no_packet_panics(mut packet in proptest::collection::vec(0u8.., 0..80), head: bool) {
            let asked = question(7, "a.b", A).unwrap();
            if head {
                packet.splice(0..0, asked.iter().copied());
                packet[2] |= 0x80;
                packet[7] = 3;
            }
            answers(&packet, &asked, A);
        }
    }
}
