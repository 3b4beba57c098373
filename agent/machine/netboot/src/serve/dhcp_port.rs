//! The loop of a DHCP port: probes an address before its first offer, and stores a node's lease
//! before it is acknowledged.

use super::{
    Event, Mac, ServerState,
    dhcp::{Kind, MESSAGE_BYTES_MAX, Request},
    is_transient,
    ports::Port,
    random_token,
};
use std::{
    io,
    net::{Ipv4Addr, SocketAddr, SocketAddrV4},
    time::Duration,
};

/// An address counts as unused if ARP gets no reply in this time, the way to a relay included.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
/// How often running probes are checked.
const PROBE_POLL: Duration = Duration::from_millis(50);
/// Concurrent probes. Further requests are dropped; clients repeat them.
const PROBES_MAX: usize = 64;
/// How long a node holds back its offer. Clients wait 2 s and more for that of a proxy.
const SECOND_CHOICE_DELAY: Duration = Duration::from_millis(700);

struct Message {
    from: SocketAddrV4,
    bytes: Vec<u8>,
}

/// A request that waits for the result of a probe.
struct Probe {
    message: Message,
    /// The address and the client that is to get it.
    candidate: (Ipv4Addr, Mac),
    ends: Duration,
}

struct Responder<'a> {
    shared: &'a ServerState,
    /// Port 4011, which assigns no addresses.
    late: bool,
    probes: Vec<Probe>,
    /// The infinite leases as last stored.
    saved: Vec<(Ipv4Addr, Mac)>,
    /// When an offer was last held back.
    delayed: Duration,
}

/// Answers until the socket fails.
pub(super) async fn answer_dhcp(shared: &ServerState, port: &mut Port, late: bool) -> io::Error {
    let saved = shared.core.borrow().permanent_leases();
    let mut responder =
        Responder { shared, late, probes: Vec::new(), saved, delayed: Duration::ZERO };
    let mut buffer = [0; MESSAGE_BYTES_MAX + 1];
    let mut poll = tokio::time::interval(PROBE_POLL);
    poll.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        let ready = tokio::select! {
            got = port.receive(&mut buffer, &shared.neighbours) => match got {
                Ok((len, SocketAddr::V4(from))) => {
                    vec![(Message { from, bytes: buffer[..len].to_vec() }, None)]
                }
                Err(error) if !is_transient(&error) => return error,
                _ => continue,
            },
            _ = poll.tick(), if !responder.probes.is_empty() => responder.finish_probes(),
        };
        for (message, unused) in ready {
            if let Err(error) = responder.answer(port, message, unused).await
                && !is_transient(&error)
            {
                return error;
            }
        }
    }
}

impl Responder<'_> {
    /// The requests whose probes have ended, each with its address if that is unused.
    fn finish_probes(&mut self) -> Vec<(Message, Option<Ipv4Addr>)> {
        let (shared, mut ready) = (self.shared, Vec::new());
        for probe in std::mem::take(&mut self.probes) {
            let (now, (address, client)) = (shared.now(), probe.candidate);
            match shared.neighbours.find(address) {
                Some(user) if user != client => {
                    let (again, events) =
                        shared.core.borrow_mut().conflict(now, probe.candidate, user);
                    shared.emit(events);
                    ready.extend(again.then_some((probe.message, None)));
                }
                None if now < probe.ends => self.probes.push(probe),
                _ => ready.push((probe.message, Some(address))),
            }
        }
        ready
    }

    async fn answer(
        &mut self,
        port: &Port,
        message: Message,
        unused: Option<Ipv4Addr>,
    ) -> io::Result<()> {
        let (shared, now) = (self.shared, self.shared.now());
        let candidate = shared.core.borrow().address_to_probe(now, &message.bytes);
        if let Some(candidate) = candidate.filter(|(address, _)| Some(*address) != unused)
            && !self.late
        {
            if self.probes.len() >= PROBES_MAX {
                return Ok(());
            }
            if shared.neighbours.probe(candidate.0) {
                self.probes.push(Probe { message, candidate, ends: now + PROBE_TIMEOUT });
                return Ok(());
            }
        }
        let Message { from, bytes } = message;
        let (send, events) =
            shared.core.borrow_mut().dhcp(now, self.late, from, &bytes, &mut random_token);
        shared.emit(events);
        if !self.late {
            self.save();
        }
        match send {
            Some(send) => {
                // The sleep holds up other clients, so those that come right after it are not
                // delayed.
                let is_offer = Request::parse(&bytes).is_ok_and(|it| it.kind == Kind::Discover);
                if shared.is_second_choice
                    && is_offer
                    && now >= self.delayed + 3 * SECOND_CHOICE_DELAY
                {
                    self.delayed = now;
                    tokio::time::sleep(SECOND_CHOICE_DELAY).await;
                }
                port.send(&send.bytes, send.to).await
            }
            None => Ok(()),
        }
    }

    /// Stores the leases if they have changed. A failure does not stop a boot: the next server
    /// still probes.
    fn save(&mut self) {
        let leases = self.shared.core.borrow().permanent_leases();
        if leases == self.saved {
            return;
        }
        let (what, detail) = match (self.shared.save_leases)(&leases) {
            Ok(()) => ("lease", "permanent DHCP lease saved".to_owned()),
            Err(error) => ("error", format!("cannot save the DHCP lease: {error}")),
        };
        for (address, mac) in leases.iter().filter(|new| self.saved.binary_search(new).is_err()) {
            let name = self.shared.core.borrow().name_of(*mac);
            let event = Event::new(what, *mac).machine(&name).address((*address).into());
            self.shared.emit(vec![event.detail(&detail)]);
        }
        self.saved = leases;
    }
}
