//! Configures BIRD, which runs in a pod, and reads the state of its sessions (ADR 049).

use abi::rtnetlink::Rtnetlink;
use std::fmt::Write as _;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::Duration;

use records::bgp::{CONFIG_FILE, SOCKET_FILE};

const POLL_US: u64 = 500_000;
/// The thread that asks must go on renewing the addresses.
const TIMEOUT: Duration = Duration::from_millis(500);
const REPLY_BYTES_MAX: u64 = 64 << 10;
/// A session that BIRD has not answered for counts as before for this long.
const PATIENCE_US: u64 = 3_000_000;
/// A session is reported after this time without it, and after the second at the start.
const REPORT_AFTER_US: (u64, u64) = (5_000_000, 20_000_000);

/// BFD is reported after this time without it, in a session that is established.
const BFD_PATIENCE_US: u64 = 15_000_000;
/// In place of a session's failure: the session is established, but BFD is not up.
pub const BFD_DOWN: &str = "BFD is down";

/// A node's BGP settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    pub asn: u32,
    /// `None` accepts any but its own.
    pub peer_asn: Option<u32>,
    /// `None` stands for the IPv4 default gateways.
    pub peers: Vec<Option<IpAddr>>,
    pub router_id: Ipv4Addr,
    /// The directory that BIRD's pod mounts.
    pub dir: PathBuf,
}

struct Session {
    peer: IpAddr,
    /// What BIRD says about it; `None` if it is established.
    failure: Option<String>,
    report_us: u64,
    /// When BFD was last up, or the session was not.
    bfd_seen_us: u64,
}

#[derive(Default)]
pub(super) struct Bird {
    /// The configuration file, and whether BIRD has read it.
    config: (String, bool),
    sessions: Vec<Session>,
    poll_us: u64,
    answered_us: u64,
}

fn session_name(peer: IpAddr) -> String {
    format!("peer_{peer}").replace(['.', ':'], "_")
}

/// BIRD exports an address only while loopback has it, so a hung agent's expires.
fn config(settings: &Settings, peers: &[IpAddr], announced: &[IpAddr]) -> String {
    let Settings { asn, peer_asn, router_id, .. } = settings;
    let mut text = format!(
        "log stderr {{ info, remote, warning, error, auth, fatal, bug }};\n\
         router id {router_id};\n\
         protocol device {{ }}\n\
         protocol direct {{ ipv4; ipv6; interface \"lo\"; }}\n\
         protocol bfd {{ interface \"*\" {{ interval 300 ms; multiplier 3; }}; }}\n"
    );
    let remote = peer_asn.map_or("external".to_owned(), |asn| format!("as {asn}"));
    for peer in peers {
        let (channel, length) = if peer.is_ipv4() { ("ipv4", 32) } else { ("ipv6", 128) };
        let own = announced.iter().filter(|ip| ip.is_ipv4() == peer.is_ipv4());
        let export = match Vec::from_iter(own.map(|ip| format!("{ip}/{length}"))).join(", ") {
            none if none.is_empty() => "none".to_owned(),
            prefixes => format!("where net ~ [ {prefixes} ]"),
        };
        let _ = writeln!(
            text,
            "protocol bgp {} {{ local as {asn}; neighbor {peer} {remote}; direct; bfd on; \
             hold time 9; connect delay time 1; connect retry time 3; error wait time 1, 8; \
             graceful restart off; {channel} {{ import none; export {export}; next hop self; }}; }}",
            session_name(*peer)
        );
    }
    text
}

/// The state of a session in the reply to `show protocols`, unless it is established.
fn failure(reply: &str, peer: IpAddr) -> Option<String> {
    let name = session_name(peer);
    let words = reply.lines().map(|line| Vec::from_iter(line.split_whitespace()));
    // The first line of a table begins with a reply code.
    let mut rows = words.filter(|it| it.first().is_some_and(|word| word.ends_with(&name)));
    // Name, protocol, table, state and time come first.
    let state = rows.next().and_then(|words| Some(words.get(5..)?.join(" ")));
    let state = state.unwrap_or_else(|| "BIRD has not read its configuration".into());
    (!state.contains("Established")).then_some(state)
}

/// Whether the reply to `show bfd sessions` has this peer as up.
fn has_bfd(reply: &str, peer: IpAddr) -> bool {
    let peer = peer.to_string();
    // The first line of a table begins with a reply code.
    let is_peer = |word: &str| word.rsplit('-').next() == Some(&peer);
    reply
        .lines()
        .map(str::split_whitespace)
        .any(|mut it| it.next().is_some_and(is_peer) && it.nth(1) == Some("Up"))
}

fn netlink() -> io::Result<Rtnetlink> {
    use rustix::net::{AddressFamily, SocketFlags, SocketType, socket_with};
    // Protocol 0 is NETLINK_ROUTE.
    Ok(Rtnetlink::new(socket_with(
        AddressFamily::NETLINK,
        SocketType::RAW,
        SocketFlags::CLOEXEC,
        None,
    )?))
}

/// BIRD starts no session with a peer outside the subnets of the node, and only says `Idle`.
fn explained(state: String, peer: IpAddr) -> String {
    let bits = |ip: IpAddr| match ip {
        IpAddr::V4(ip) => u128::from(ip.to_bits()) << 96,
        IpAddr::V6(ip) => ip.to_bits(),
    };
    let is_near = |own: &abi::rtnetlink::Address| {
        own.ip.is_ipv4() == peer.is_ipv4()
            && (bits(own.ip) ^ bits(peer)).leading_zeros() >= own.len.into()
    };
    let is_far = || {
        netlink().and_then(|mut it| it.all_addresses()).is_ok_and(|all| !all.iter().any(is_near))
    };
    match state.contains("Idle") && is_far() {
        true => {
            "the peer is in no subnet of this node; give the node an address in the peer's".into()
        }
        false => state,
    }
}

impl Settings {
    /// Sends a command to BIRD's control socket, and returns the reply.
    fn ask(&self, command: &str) -> io::Result<String> {
        let mut socket = UnixStream::connect(self.dir.join(SOCKET_FILE))?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        writeln!(socket, "{command}")?;
        let mut reply = String::new();
        // After the greeting, the last line has a code of four digits and a space.
        for line in BufReader::new(socket.take(REPLY_BYTES_MAX)).lines().skip(1) {
            let line = line?;
            match line.as_bytes() {
                [b'8' | b'9', _, _, _, b' ', ..] => return Err(io::Error::other(line)),
                [b'0'..=b'9', _, _, _, b' ', ..] => return Ok(reply),
                _ => reply.extend([&line, "\n"]),
            }
        }
        Err(io::ErrorKind::UnexpectedEof.into())
    }
}

impl Bird {
    /// Has BIRD announce these addresses.
    pub(super) fn step(&mut self, now_us: u64, settings: &Settings, announced: &[IpAddr]) {
        let is_due = now_us >= self.poll_us;
        if is_due {
            self.poll_us = now_us + POLL_US;
            self.list_sessions(now_us, settings);
        }
        let peers = Vec::from_iter(self.sessions.iter().map(|session| session.peer));
        let text = config(settings, &peers, announced);
        if text == self.config.0 && !is_due {
            return;
        }
        let reply = self.configure(settings, text).and_then(|()| settings.ask("show protocols"));
        self.answered_us = if reply.is_ok() { now_us } else { self.answered_us };
        let bfd = reply.as_ref().ok().and_then(|_| settings.ask("show bfd sessions").ok());
        for session in &mut self.sessions {
            if session.failure.is_some() || bfd.as_ref().is_none_or(|it| has_bfd(it, session.peer))
            {
                session.bfd_seen_us = now_us;
            }
            let was_up = session.failure.is_none();
            session.failure = match &reply {
                Ok(reply) => failure(reply, session.peer).map(|it| explained(it, session.peer)),
                Err(_) if was_up && now_us < self.answered_us + PATIENCE_US => None,
                Err(error) => Some(format!("BIRD does not answer: {error}")),
            };
            if was_up {
                session.report_us = now_us + REPORT_AFTER_US.0;
            }
        }
    }

    fn list_sessions(&mut self, now_us: u64, settings: &Settings) {
        let gateways = || netlink().and_then(|mut it| it.default_gateways()).unwrap_or_default();
        let of = |peer: &Option<IpAddr>| peer.map_or_else(gateways, |ip| vec![ip]);
        let peers = Vec::from_iter(settings.peers.iter().flat_map(of));
        self.sessions.retain(|session| peers.contains(&session.peer));
        for peer in peers {
            if self.sessions.iter().all(|session| session.peer != peer) {
                let report_us = now_us + REPORT_AFTER_US.1;
                self.sessions.push(Session {
                    peer,
                    failure: Some(String::new()),
                    report_us,
                    bfd_seen_us: now_us,
                });
            }
        }
    }

    fn configure(&mut self, settings: &Settings, text: String) -> io::Result<()> {
        if text != self.config.0 {
            std::fs::create_dir_all(&settings.dir)?;
            abi::file::replace(&settings.dir.join(CONFIG_FILE), text.as_bytes())?;
            self.config = (text, false);
        }
        if !self.config.1 {
            settings.ask("configure")?;
            self.config.1 = true;
        }
        Ok(())
    }

    pub(super) fn is_peer(&self, ip: IpAddr) -> bool {
        self.sessions.iter().any(|session| session.peer == ip)
    }

    /// Whether a router of this address's family listens.
    pub(super) fn has_session(&self, ip: IpAddr) -> bool {
        self.sessions.iter().any(|it| it.failure.is_none() && it.peer.is_ipv4() == ip.is_ipv4())
    }

    /// The peers without a session, each with the reason, and those with [`BFD_DOWN`].
    pub(super) fn lost_sessions(&self, now_us: u64) -> Vec<(String, String)> {
        if self.sessions.is_empty() {
            return vec![("the gateway".into(), "the node has no IPv4 default route".into())];
        }
        let state = |it: &Session| match &it.failure {
            Some(failure) => (now_us >= it.report_us).then(|| failure.clone()),
            None => (now_us >= it.bfd_seen_us + BFD_PATIENCE_US).then(|| BFD_DOWN.into()),
        };
        self.sessions.iter().filter_map(|it| Some((it.peer.to_string(), state(it)?))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_session_has_its_own_state() {
        let reply = "2002-Name       Proto      Table      State  Since         Info\n\
                     1002-peer_10_1_1_1 BGP        ---        up     01:02:03.456  Established   \n \
                     peer_10_1_1_11 BGP        ---        start  01:02:03.456  Idle          Error: Bad peer AS\n";
        let of = |ip: &str| failure(reply, ip.parse().unwrap());
        assert_eq!(of("10.1.1.1"), None);
        assert_eq!(of("10.1.1.11").as_deref(), Some("Idle Error: Bad peer AS"));
        assert!(of("fd00::1").is_some());
    }

    #[test]
    fn bfd_is_up_only_for_its_own_peer() {
        let reply = "1020-bfd1:\n IP address   Interface  State  Since\n 10.0.0.1  eth0  Up  12:00\n \
                     10.0.0.11  eth0  Down  12:00\n";
        let is_up = |peer: &str| has_bfd(reply, peer.parse().unwrap());
        assert_eq!(["10.0.0.1", "10.0.0.11", "10.0.0.2"].map(is_up), [true, false, false]);
    }

    #[test]
    fn an_idle_peer_outside_all_subnets_is_explained() {
        assert!(explained("Idle".into(), "203.0.113.9".parse().unwrap()).contains("no subnet"));
        assert_eq!(explained("Idle".into(), "127.0.0.9".parse().unwrap()), "Idle");
    }
}
