//! The floating addresses of a flock that announces them by BGP.

use std::io;
use std::net::IpAddr;

use compact::BTreeMap;
use netshim::neighbours::Host;
use wiring::floating::LEAVING;
use wiring::floating::anycast::Anycast;

use super::bird::Bird;
use super::{LIFETIME_S, LONG_LIFETIME_S, Plan, REFRESH_US, Status};

#[derive(Default)]
struct Address {
    anycast: Anycast,
    /// When the kernel last got it, and with which lifetime.
    renewal: Option<(u64, u32)>,
    /// The machine has it in another way, so it must not be touched.
    is_own: bool,
}

#[derive(Default)]
pub(super) struct Speaker {
    bird: Bird,
    addresses: BTreeMap<IpAddr, Address>,
}

impl Address {
    fn update_kernel(&mut self, now_us: u64, ip: IpAddr, host: &mut Host) -> io::Result<()> {
        if !self.anycast.holds() {
            return self.renewal.take().map_or(Ok(()), |_| host.release(ip));
        }
        // No other node announces it, so it should outlast a restart of the agent.
        let is_last = self.anycast.report().penalty >= LEAVING && !self.anycast.is_closed(now_us);
        let lifetime_s = if is_last { LONG_LIFETIME_S } else { LIFETIME_S };
        if self.renewal.is_some_and(|(at, last)| now_us < at + REFRESH_US && last == lifetime_s) {
            return Ok(());
        }
        host.hold(ip, None, lifetime_s)?;
        self.renewal = Some((now_us, lifetime_s));
        Ok(())
    }
}

impl Speaker {
    /// Returns each address's state.
    pub(super) fn step(
        &mut self,
        now_us: u64,
        plan: &Plan,
        is_hanging: bool,
        host: &mut Host,
    ) -> BTreeMap<IpAddr, Status> {
        for (ip, _) in self.addresses.extract_if(.., |ip, _| !plan.addresses.contains_key(ip)) {
            // It expires anyway.
            let _ = host.release(ip);
        }
        if self.addresses.is_empty()
            && let Some(settings) = &plan.bird
        {
            // What an earlier agent has announced stays until the sessions are known.
            let is_held = |ip: &IpAddr| host.survey(*ip).is_ok_and(|it| it.is_held);
            let held = Vec::from_iter(plan.addresses.keys().copied().filter(is_held));
            self.bird.step(now_us, settings, &held);
        }
        let mut statuses = BTreeMap::new();
        for (ip, (peers, penalty)) in &plan.addresses {
            let address = self.addresses.entry(*ip).or_insert_with(|| Address {
                is_own: host.survey(*ip).is_ok_and(|it| it.is_own),
                ..Address::default()
            });
            let has_session = plan.bird.is_some() && self.bird.has_session(*ip);
            let is_router = self.bird.is_peer(*ip);
            let can_serve = has_session && !is_hanging && !address.is_own && !is_router;
            address.anycast.tick(now_us, can_serve, *penalty, peers);
            let problem = match address.update_kernel(now_us, *ip, host) {
                _ if address.is_own => Some("it is this machine's own address".into()),
                _ if is_router => Some("it is the address of its BGP peer".into()),
                result => result.err().map(|error| format!("the kernel refuses: {error}")),
            };
            statuses.insert(*ip, Status { report: address.anycast.report(), problem });
        }
        let announced = self.addresses.iter().filter(|(_, it)| it.anycast.announces());
        let announced = Vec::from_iter(announced.map(|(ip, _)| *ip));
        match &plan.bird {
            Some(settings) => self.bird.step(now_us, settings, &announced),
            None => self.bird = Bird::default(),
        }
        statuses
    }

    /// The addresses for the firewall, each with whether it drops new connections.
    pub(super) fn guarded(&self, now_us: u64) -> Vec<(IpAddr, bool)> {
        let all = self.addresses.iter().filter(|(_, address)| !address.is_own);
        all.map(|(ip, address)| (*ip, address.anycast.is_closed(now_us))).collect()
    }

    pub(super) fn lost_sessions(&self, now_us: u64, plan: &Plan) -> Vec<(String, String)> {
        plan.bird.as_ref().map(|_| self.bird.lost_sessions(now_us)).unwrap_or_default()
    }

    pub(super) fn release_all(&mut self, host: &mut Host) {
        std::mem::take(self).addresses.keys().for_each(|ip| drop(host.release(*ip)));
    }
}
