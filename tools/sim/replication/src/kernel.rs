//! What the kernels of all machines do: connections, resynchronisation, writes, and the actions of
//! their agents.

use rand::RngExt as _;
use replication::{Action, Disk, Link, Replica, Resource};

use crate::drbd::{Direction, Files, Kernel, compare};
use crate::volume::Volume;
use crate::world::{Rule, S, index};

impl Volume {
    /// The machine with which a copy has a working connection.
    pub(crate) fn connected_peer(&self, at: usize) -> Option<usize> {
        let kernel = self.machines[at].kernel.as_ref().filter(|own| own.connection != 0)?;
        let (peer, ..) = kernel.config?;
        let is_same = self.machines[peer].kernel.as_ref()?.connection == kernel.connection;
        (is_same && self.reaches(at, peer) && self.reaches(peer, at)).then_some(peer)
    }

    fn pair(&mut self, one: usize, other: usize) -> Option<[(&mut Files, &mut Kernel); 2]> {
        let [one, other] = self.machines.get_disjoint_mut([one, other]).ok()?;
        Some([one.copy()?, other.copy()?])
    }

    pub(crate) fn run_kernel(&mut self, at: usize) -> Option<()> {
        let (now_us, peer) = (self.now_us, self.connected_peer(at));
        let (delay_us, id) = (self.rng.random_range(0..4 * S), self.rng.random());
        let has_failed = self.machines[at].has_failed_disk;
        let (files, kernel) = self.machines[at].copy()?;
        if has_failed {
            kernel.resource.disk = Disk::Diskless;
        }
        match peer {
            Some(peer) => self.exchange_states(at, peer),
            None if kernel.connection != 0 => {
                if now_us >= *kernel.timeout_us.get_or_insert(now_us + delay_us) {
                    kernel.lose_peer(Link::Connecting);
                    if kernel.resource.is_primary && !kernel.resource.is_frozen {
                        kernel.new_uuid(files, id);
                    }
                }
                None
            }
            None => self.handshake(at),
        }
    }

    fn exchange_states(&mut self, at: usize, peer: usize) -> Option<()> {
        let (now_us, id) = (self.now_us, self.rng.random::<u64>());
        let [(files, own), (its_files, its)] = self.pair(at, peer)?;
        own.timeout_us = None;
        // The primary's next barrier.
        files.cached.take_if(|_| id % 4 == 0);
        let has_source = its.resource.disk == Disk::UpToDate;
        if own.resource.disk == Disk::Inconsistent && has_source && now_us >= own.synced_us {
            (files.writes, files.history) = (its_files.writes.clone(), its_files.history.clone());
            (files.is_consistent, files.has_crashed, its_files.has_crashed) = (true, false, false);
            own.resource.disk = Disk::UpToDate;
            // The source hears of it later, unless the link fails first.
            its.synced_us = now_us + S / 2;
        }
        let has_failed = its.resource.disk == Disk::Diskless;
        // The news follows the last barrier on one socket, and `receive_Barrier` flushes.
        files.cached.take_if(|_| has_failed);
        if now_us >= own.synced_us || has_failed {
            let is_written = own.resource.is_primary || its.resource.is_primary;
            if has_failed && own.resource.peer_disk != Disk::Diskless && is_written {
                own.new_uuid(files, id);
            }
            own.resource.peer_disk = its.resource.disk;
        }
        own.resource.peer_is_primary = its.resource.is_primary;
        let is_syncing = [own.resource.disk, own.resource.peer_disk].contains(&Disk::Inconsistent);
        own.resource.link =
            if is_syncing && !has_failed { Link::Resyncing } else { Link::Connected };
        None
    }

    fn handshake(&mut self, at: usize) -> Option<()> {
        let (peer, secret, _) = self.machines[at].kernel.as_ref()?.config?;
        let is_open = self.reaches(at, peer) && self.reaches(peer, at) && self.rng.random_bool(0.2);
        let (connection, end_us) =
            (self.rng.random(), self.now_us + self.rng.random_range(0..8 * S));
        let [one, other] = self.pair(at, peer).filter(|_| is_open)?;
        let (_, its_secret, _) =
            other.1.config.filter(|its| its.0 == at && other.1.connection == 0)?;
        if [one.1.resource.disk, other.1.resource.disk].contains(&Disk::Diskless) {
            return None;
        }
        let direction = compare([(one.0, one.1), (other.0, other.1)]);
        let are_primaries = one.1.resource.is_primary && other.1.resource.is_primary;
        if direction == Direction::Refused || secret != its_secret || are_primaries {
            [one.1, other.1].into_iter().for_each(|kernel| kernel.lose_peer(Link::StandAlone));
            return None;
        }
        let [source, target] =
            if direction == Direction::Target { [other, one] } else { [one, other] };
        target.0.is_consistent = direction == Direction::InSync;
        if direction == Direction::InSync {
            // A write stays in the primary's transfer log until the peer has flushed it.
            source.0.writes.extend(&target.0.writes);
            target.0.writes.clone_from(&source.0.writes);
        }
        source.1.resource.disk = Disk::UpToDate;
        target.1.resource.disk =
            if target.0.is_consistent { Disk::UpToDate } else { Disk::Inconsistent };
        let (disks, bytes) =
            ([target.1.resource, source.1.resource], source.0.bytes.min(target.0.bytes));
        for (kernel, peer) in [source.1, target.1].into_iter().zip(disks) {
            kernel.config = kernel.config.map(|(node, secret, _)| (node, secret, false));
            (kernel.connection, kernel.synced_us) = (connection, end_us);
            kernel.resource = Resource {
                link: if direction == Direction::InSync {
                    Link::Connected
                } else {
                    Link::Resyncing
                },
                peer_disk: peer.disk,
                peer_is_primary: peer.is_primary,
                is_frozen: false,
                bytes,
                ..kernel.resource
            };
        }
        self.marks.resyncs += u64::from(direction != Direction::InSync);
        None
    }

    /// Has the pod on this machine write, or finish its write.
    pub(crate) fn write(&mut self, at: usize) -> Option<()> {
        let (peer, next) = (self.connected_peer(at), self.now_us + at as u64);
        let (is_unfenced, starts) =
            (self.without == Some(Rule::PrimarySwaps), self.rng.random_bool(0.3));
        let pod_runs = self.machines[at].pod_runs && !self.machines[at].is_read_only;
        let (files, kernel) = self.machines[at].copy()?;
        let resource = kernel.resource;
        if (resource.is_frozen && !is_unfenced)
            || (kernel.pending.is_none() && !(pod_runs && starts))
        {
            return None;
        }
        let write = *kernel.pending.get_or_insert(next);
        let mut is_stored = resource.disk > Disk::Diskless;
        if is_stored {
            files.writes.insert(write);
            files.cached = None;
        }
        if kernel.connection != 0 {
            let (its_files, its) = self.machines[peer?].copy()?;
            if its.resource.disk > Disk::Diskless {
                its_files.writes.insert(write);
                // Unless it has the only copy, the primary does not wait for the peer's flush.
                its_files.cached = Some(write).filter(|_| is_stored);
                is_stored |= its.resource.disk == Disk::UpToDate;
            }
            // Both ends know of a failed disk before the write ends.
            self.exchange_states(at, peer?);
            self.exchange_states(peer?, at);
        }
        self.machines[at].kernel.as_mut()?.pending = None;
        if is_stored && pod_runs {
            self.acknowledge(at, write);
        }
        None
    }

    /// Carries out an agent's action; `None` if it fails.
    pub fn act(&mut self, at: usize, action: Action) -> Option<()> {
        let (peer, id) = (self.connected_peer(at), self.rng.random::<u64>() | 1);
        let its = peer.and_then(|peer| self.machines[peer].device().resource);
        let its_bytes = peer.map(|peer| self.machines[peer].device().file_bytes);
        let (without, machine) = (self.without, &mut self.machines[at]);
        let disk = (!machine.has_failed_disk).then_some(());
        match action {
            Action::Create { files: number, bytes } => {
                machine.files = disk.map(|()| Files { number, bytes, ..Files::default() });
            }
            Action::Delete => machine.files = None,
            Action::Attach { .. } => {
                let files = disk.and(machine.files.as_ref())?;
                let resource = Resource {
                    attach: if without == Some(Rule::AttachIds) { 1 } else { id },
                    disk: match (files.is_consistent, without) {
                        (false, _) => Disk::Inconsistent,
                        (true, Some(Rule::AttachIds)) => Disk::UpToDate,
                        (true, _) => Disk::Consistent,
                    },
                    bytes: files.bytes,
                    ..Resource::default()
                };
                machine.kernel = Some(Kernel { resource, ..Kernel::default() });
            }
            Action::Down => {
                let pending = machine.kernel.take()?.pending;
                let is_alive =
                    std::mem::take(&mut machine.pod_runs) && without == Some(Rule::KillFirst);
                if let Some(write) = pending.filter(|_| is_alive) {
                    self.acknowledge(at, write);
                }
            }
            Action::Connect { discard } => {
                let replica = machine.replica.clone()?;
                return self.connect(at, &replica, discard);
            }
            _ => return Self::operate(machine.copy()?, action, (its, its_bytes), id),
        }
        Some(())
    }

    /// [`Action::Connect`], to the peer in this replica's layout.
    pub fn connect(&mut self, at: usize, replica: &Replica, discard: bool) -> Option<()> {
        let node = index(&replica.layout().peer_of(replica.me())?.member.node);
        let secret = replica.layout().copies().map(|copy| copy.files).sum();
        let kernel = self.machines[at].kernel.as_mut()?;
        (kernel.config, kernel.resource.link) = (Some((node, secret, discard)), Link::Connecting);
        Some(())
    }

    fn operate(
        (files, kernel): (&mut Files, &mut Kernel),
        action: Action,
        (peer, peer_bytes): (Option<Resource>, Option<u64>),
        id: u64,
    ) -> Option<()> {
        let resource = &mut kernel.resource;
        match action {
            Action::Disconnect => {
                kernel.lose_peer(Link::StandAlone);
                if kernel.resource.is_primary {
                    kernel.new_uuid(files, id);
                }
            }
            Action::Flush => files.cached = None,
            Action::Promote { force: true } if resource.disk > Disk::Diskless => {
                (resource.is_primary, resource.disk, files.is_consistent) =
                    (true, Disk::UpToDate, true);
                files.history.push(id);
            }
            Action::Promote { .. } => {
                let is_free = peer.is_some_and(|peer| !peer.is_primary);
                let is_newer = kernel.connection == 0 && resource.peer_disk == Disk::Inconsistent;
                resource.is_primary |= (is_free || is_newer) && resource.disk == Disk::UpToDate;
                files.history.extend((resource.is_primary && is_newer).then_some(id));
            }
            Action::Demote => resource.is_primary = resource.open_bytes > 0 || resource.is_frozen,
            Action::Resume => {
                resource.is_frozen = false;
                kernel.new_uuid(files, id);
            }
            Action::Open => {
                resource.open_bytes = if resource.is_primary { resource.bytes } else { 0 }
            }
            Action::Close if kernel.pending.is_none() => resource.open_bytes = 0,
            Action::Grow { bytes } => files.bytes = bytes,
            Action::Resize => resource.bytes = peer_bytes?.min(files.bytes),
            _ => return None,
        }
        Some(())
    }

    /// Without rule 2, a copy whose pod waits is promoted as soon as it misses its peer.
    pub(crate) fn promote_unasked(&mut self) {
        for at in 0..self.machines.len() {
            let has_pod = self.machines[at].has_pod && self.machines[at].runs(self.now_us);
            let resource = self.machines[at].device().resource.filter(|_| has_pod);
            if resource.is_some_and(|own| own.link == Link::Connecting && !own.is_primary) {
                self.act(at, Action::Promote { force: true });
                self.act(at, Action::Open);
                self.machines[at].agent_us = self.now_us + S;
            }
        }
    }
}
