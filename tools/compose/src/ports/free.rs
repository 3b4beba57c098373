//! Chooses the node ports that a file leaves open, and the same ones at each deployment.

use std::ops::RangeInclusive;

use compact::BTreeSet;
use sched::spec::Publish;

use crate::Flock;
use crate::budget::Budget;

/// A port of an app's pods.
#[derive(Clone, Copy)]
pub(crate) struct Target<'a> {
    /// `NAMESPACE/APP`.
    pub(crate) app: &'a str,
    pub(crate) port: u16,
    pub(crate) is_tcp: bool,
}

pub(crate) struct FreePorts<'a> {
    flock: &'a Flock,
    budget: &'a Budget,
    /// The ports that the input names or has been given, each with whether it is for TCP.
    pub(crate) taken: BTreeSet<(u16, bool)>,
}

impl<'a> FreePorts<'a> {
    pub(crate) fn new(flock: &'a Flock, budget: &'a Budget) -> Self {
        Self { flock, budget, taken: BTreeSet::new() }
    }

    /// The deployed node ports with the target's protocol: those of its app, or of all others.
    pub(crate) fn deployed(&self, target: Target<'_>, is_own: bool) -> Vec<&'a Publish> {
        let app = target.app.split_once('/');
        let specs = self.flock.specs.iter();
        let specs = specs.filter(|it| (app == Some((&it.namespace, &it.app))) == is_own);
        let entries = specs.flat_map(|spec| &spec.publish);
        entries.filter(|it| it.web.is_none() && !it.pool && it.tcp == target.is_tcp).collect()
    }

    /// The ports that other apps have in the flock.
    fn of_others(&self, target: Target<'_>) -> Vec<RangeInclusive<u16>> {
        let suffix = if target.is_tcp { "/tcp" } else { "/udp" };
        let open = self.flock.ports.iter().filter(|(_, app)| app != target.app);
        let open = open.filter_map(|(ports, _)| super::range(ports.strip_suffix(suffix)?));
        let deployed = self.deployed(target, false).into_iter().map(|it| (it.port, it.end_port));
        open.chain(deployed).map(|(first, last)| first..=last).collect()
    }

    /// Takes the port of `range` that leads to the target already.
    pub(crate) fn keep(&mut self, target: Target<'_>, range: RangeInclusive<u16>) -> Option<u16> {
        let own = self.deployed(target, true).into_iter().filter(|it| it.to == target.port);
        let mut own = own.map(|it| it.port).filter(|port| range.contains(port));
        own.find(|port| self.taken.insert((*port, target.is_tcp)))
    }

    /// Takes the first of `ports` that is free.
    pub(crate) fn take(
        &mut self,
        target: Target<'_>,
        ports: impl IntoIterator<Item = u16>,
    ) -> Option<u16> {
        let others = self.of_others(target);
        let ports = ports.into_iter().take_while(|_| self.budget.spend(1));
        let mut free = ports.filter(|port| !others.iter().any(|it| it.contains(port)));
        free.find(|port| self.taken.insert((*port, target.is_tcp)))
    }
}
