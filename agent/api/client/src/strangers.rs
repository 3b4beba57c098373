//! Discovery of unadopted machines ("strangers"): one broadcast per link, answered by one datagram
//! each.
//!
//! | | bytes |
//! |---|---|
//! | question, [`DATAGRAM_BYTES`] | `quelea?1`, an 8-byte nonce, zeros |
//! | answer, at most as long | `quelea!1`, the same 8 bytes, a [`Card`] as JSON |
//!
//! Nothing is authenticated or stored: compare a discovered fingerprint with the machine's console.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use compact::BTreeMap;
use identity::pinned::Fingerprint;
use serde::{Deserialize, Serialize};
use tokio::net::UdpSocket;
use tokio::time::Instant;

use crate::API_PORT;
use crate::routes::Route;

pub const CARD_PATH: &str = Route::StrangerCard.pattern();
pub const ADOPT_PATH: &str = Route::AdoptStranger.pattern();
pub const UNLOCK_PATH: &str = Route::UnlockDisk.pattern();
/// The UDP port of unadopted machines; nodes do not listen on it.
pub const PORT: u16 = API_PORT;
/// The length of a question. No answer is longer, which rules out amplification attacks.
pub const DATAGRAM_BYTES: usize = 512;
/// The most machines that one search reports.
pub const STRANGERS_MAX: usize = 256;
/// How long answers are waited for.
const WAIT: Duration = Duration::from_millis(1500);
/// How often the question is sent, since datagrams may be lost.
const ATTEMPTS: u32 = 3;
/// The most interfaces that are searched.
const INTERFACES_MAX: usize = 64;
const QUESTION: &[u8; 8] = b"quelea?1";
const ANSWER: &[u8; 8] = b"quelea!1";

/// An unadopted machine's description of itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Card {
    /// The fingerprint of its key; compare it with the machine's console.
    pub fingerprint: String,
    pub address: String,
    /// The MAC address of the interface with that address.
    pub mac: String,
    /// SMBIOS UUID, or one made from a hardware address.
    pub uuid: String,
    /// The name that `rack.toml` has for it; empty if it has none.
    pub name: String,
    pub cpus: usize,
    pub memory_mib: u64,
    /// The number of disks.
    pub disks: usize,
    pub kernel: String,
    pub version: String,
    /// It is a node that waits for the key of its disk, and cannot be adopted.
    pub locked: bool,
}

/// A question with these random bytes.
#[must_use]
pub fn question(nonce: [u8; 8]) -> Vec<u8> {
    let mut bytes = [&QUESTION[..], &nonce].concat();
    bytes.resize(DATAGRAM_BYTES, 0);
    bytes
}

/// The answer to a datagram, if that is a question.
#[must_use]
pub fn answer(datagram: &[u8], card: &Card) -> Option<Vec<u8>> {
    let rest = datagram.strip_prefix(QUESTION).filter(|_| datagram.len() == DATAGRAM_BYTES)?;
    let mut bytes = [&ANSWER[..], rest.get(..8)?].concat();
    bytes.extend(serde_json::to_vec(card).ok()?);
    (bytes.len() <= DATAGRAM_BYTES).then_some(bytes)
}

/// The card in an answer to the question with these random bytes.
#[must_use]
pub fn card(datagram: &[u8], nonce: [u8; 8]) -> Option<Card> {
    let json = datagram.strip_prefix(ANSWER)?.strip_prefix(&nonce)?;
    let card: Card = serde_json::from_slice(json).ok()?;
    let plain = |text: &String| text.len() <= 64 && text.bytes().all(|b| b.is_ascii_graphic());
    let texts = [&card.address, &card.mac, &card.uuid, &card.kernel, &card.version];
    (texts.into_iter().all(plain) && Fingerprint::parse(&card.fingerprint).is_some())
        .then_some(card)
}

/// Broadcasts on every interface of this machine, and collects the answers.
///
/// # Errors
/// No socket, or no interface.
pub async fn search() -> std::io::Result<Vec<Card>> {
    let mut nonce = [0; 8];
    let random = ring::rand::SystemRandom::new();
    ring::rand::SecureRandom::fill(&random, &mut nonce)
        .map_err(|_| std::io::Error::other("cannot get random bytes from the kernel"))?;
    let mut sockets = Vec::new();
    for (_name, address) in interfaces()? {
        let socket = UdpSocket::bind((address, 0)).await?;
        // macOS chooses the interface by the source address.
        #[cfg(target_os = "linux")]
        socket.bind_device(Some(_name.as_bytes()))?;
        socket.set_broadcast(true)?;
        sockets.push(socket);
    }
    let asking = sockets.iter().map(|socket| ask(socket, nonce));
    let mut found: BTreeMap<String, Card> = BTreeMap::new();
    // All interfaces are searched concurrently.
    let mut tasks = Vec::from_iter(asking.map(Box::pin));
    std::future::poll_fn(|context| {
        tasks.retain_mut(|task| match task.as_mut().poll(context) {
            std::task::Poll::Ready(cards) => {
                let room = STRANGERS_MAX.saturating_sub(found.len());
                found.extend(cards.into_iter().take(room));
                false
            }
            std::task::Poll::Pending => true,
        });
        if tasks.is_empty() { std::task::Poll::Ready(()) } else { std::task::Poll::Pending }
    })
    .await;
    Ok(found.into_values().collect())
}

async fn ask(socket: &UdpSocket, nonce: [u8; 8]) -> BTreeMap<String, Card> {
    let mut found = BTreeMap::new();
    let everybody = SocketAddr::from((Ipv4Addr::BROADCAST, PORT));
    let mut buffer = [0; DATAGRAM_BYTES + 1];
    let start = Instant::now();
    for round in 1..=ATTEMPTS {
        // Sending fails on a link that is down.
        let _ = socket.send_to(&question(nonce), everybody).await;
        let until = start + WAIT * round / ATTEMPTS;
        while let Ok(received) = tokio::time::timeout_at(until, socket.recv_from(&mut buffer)).await
        {
            let Ok((length, from)) = received else { continue };
            let told = buffer.get(..length).and_then(|bytes| card(bytes, nonce));
            if let Some(mut card) = told
                && found.len() < STRANGERS_MAX
            {
                // The source address counts, not the one that it reports.
                card.address = from.ip().to_string();
                found.insert(card.fingerprint.clone(), card);
            }
        }
    }
    found
}

/// The interfaces with an IPv4 address, except loopback.
fn interfaces() -> std::io::Result<Vec<(String, Ipv4Addr)>> {
    let mut found: Vec<(String, Ipv4Addr)> = Vec::new();
    for item in nix::ifaddrs::getifaddrs()? {
        let address = item.address.as_ref().and_then(|a| a.as_sockaddr_in()).map(|a| a.ip());
        let Some(address) = address.filter(|a| !IpAddr::from(*a).is_loopback()) else { continue };
        if found.len() < INTERFACES_MAX
            && !found.iter().any(|(name, _)| *name == item.interface_name)
        {
            found.push((item.interface_name, address));
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn a_card() -> Card {
        Card {
            locked: false,
            name: "n".repeat(63),
            fingerprint: Fingerprint([7; 16]).to_string(),
            address: "255.255.255.255".into(),
            mac: "52:54:00:71:00:01".into(),
            uuid: "00000000-0000-4000-8000-000000000001".into(),
            cpus: 1024,
            memory_mib: 1 << 24,
            disks: 100,
            kernel: "6.12.117+deb12-cloud-amd64".into(),
            version: "0.1.0".into(),
        }
    }

    #[test]
    fn only_questions_are_answered_and_never_amplified() {
        let asked = question([3; 8]);
        let bytes = answer(&asked, &a_card()).unwrap();
        assert!(bytes.len() <= asked.len());
        assert_eq!(card(&bytes, [3; 8]), Some(a_card()));
        assert_eq!(card(&bytes, [4; 8]), None, "an answer to somebody else");
        assert_eq!(answer(&asked[..100], &a_card()), None, "shorter than what it asks for");
        assert_eq!(answer(&bytes, &a_card()), None, "two strangers do not talk for ever");
        let escape = Card { kernel: "\u{1b}[2J".into(), ..a_card() };
        assert_eq!(card(&answer(&asked, &escape).unwrap(), [3; 8]), None, "for a terminal");
    }

    proptest! {
        #[test]
        fn arbitrary_datagrams_are_harmless(bytes in proptest::collection::vec(any::<u8>(), 0..600)) {
            let _ = card(&bytes, [0; 8]);
            if let Some(out) = answer(&bytes, &a_card()) {
                prop_assert!(out.len() <= bytes.len());
            }
        }
    }
}
