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
        let (delay_us, id) = (self.rng.random_range(0..4 * S), self.rng.random::<u64>());
        let has_failed = self.machines[at].has_failed_disk;
        let (files, kernel) = self.machines[at].copy()?;
        // Otherwise a write finds the failure.
        if has_failed && id % 4 == 0 {
            kernel.detach(files, id % 8 == 0);
        }
        match peer {
            Some(peer) => self.exchange_states(at, peer, id % 3 == 0),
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

    /// The news of a failed disk waits in a queue until `is_notified`, and can pass a barrier.
    fn exchange_states(&mut self, at: usize, peer: usize, is_notified: bool) -> Option<()> {
        let (now_us, id) = (self.now_us, self.rng.random::<u64>());
        let [(files, own), (its_files, its)] = self.pair(at, peer)?;
        own.timeout_us = None;
        // The primary's next barrier.
        files.cached.take_if(|_| id % 4 == 0);
        let has_source = its.resource.disk == Disk::UpToDate;
        if own.resource.disk == Disk::Inconsistent && has_source && now_us >= own.synced_us {
            (files.writes, files.history) = (its_files.writes.clone(), its_files.history.clone());
            (files.is_consistent, files.has_crashed, its_files.has_crashed) = (true, false, false);
            its_files.is_ahead = false;
            own.resource.disk = Disk::UpToDate;
            // The source hears of it later, unless the link fails first.
            its.synced_us = now_us + S / 2;
        }
        let has_failed = its.resource.disk == Disk::Diskless;
        if has_failed && !is_notified {
            return None;
        }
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
            (self.rng.random(), self.now_us + self.rng.random_range(0..self.resync_us_max));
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
        } else {
            // `drbd_gen_and_send_sync_uuid`. A mixture of old and new blocks is worthless.
            target.0.history.clone_from(&source.0.history);
            source.1.new_uuid(source.0, connection);
            target.0.writes.clear();
            target.0.is_ahead = false;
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
        let (has_failed, is_marked) = (self.machines[at].has_failed_disk, self.rng.random());
        let (files, kernel) = self.machines[at].copy()?;
        let resource = kernel.resource;
        if (resource.is_frozen && !is_unfenced)
            || (kernel.pending.is_none() && !(pod_runs && starts))
            || resource.disk.max(resource.peer_disk) < Disk::UpToDate
        {
            return None;
        }
        let write = *kernel.pending.get_or_insert(next);
        if has_failed {
            kernel.detach(files, is_marked);
        }
        let mut is_stored = kernel.resource.disk > Disk::Diskless;
        if is_stored {
            files.writes.insert(write);
            files.cached = None;
        }
        let has_data = is_stored || resource.peer_disk == Disk::UpToDate;
        if !has_data && self.without != Some(Rule::FreezeWithoutData) {
            kernel.resource.is_frozen = true;
            return None;
        }
        if kernel.connection != 0 {
            let has_failed = self.machines[peer?].has_failed_disk;
            let (its_files, its) = self.machines[peer?].copy()?;
            if has_failed {
                its.detach(its_files, is_marked);
            }
            // Either side's success is enough, and no flush waits for the peer.
            if its.resource.disk > Disk::Diskless {
                its_files.writes.insert(write);
                its_files.cached = self.has_caches.then_some(write);
                let is_unannounced =
                    has_data && !is_stored && its.resource.peer_disk > Disk::Diskless;
                its_files.unannounced.extend(is_unannounced.then_some(write));
                is_stored = true;
            }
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
            Action::Attach { was_current } => {
                let files = disk.and(machine.files.as_mut())?;
                files.is_consistent |= files.is_ahead || (was_current && !files.history.is_empty());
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
            Action::Flush if disk.is_none() => {
                let (files, kernel) = machine.copy()?;
                kernel.detach(files, id % 3 == 0);
                return None;
            }
            Action::Down => {
                // `Stack::down` leaves time for the news of a failed disk.
                peer.and_then(|peer| self.exchange_states(peer, at, true));
                let machine = &mut self.machines[at];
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
        kernel.resource.is_flushed = false;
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
            Action::Flush => (files.cached, resource.is_flushed) = (None, true),
            Action::Promote { force: true } if resource.disk > Disk::Diskless => {
                (resource.is_primary, resource.disk, files.is_consistent) =
                    (true, Disk::UpToDate, true);
                kernel.new_uuid(files, id);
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
