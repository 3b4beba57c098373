//! One member of a volume: what it proposes, and what it does to its copy.
//!
//! All decisions follow from the layout and the device as they are now, so an agent can restart at
//! any point.

use serde::{Deserialize, Serialize};

use crate::register::{Body, Message, Messages, Register, Votes};
use crate::repair::{Repair, Repairs};
use crate::{
    Action, DataCopy, Device, Disk, Layout, Link, Member, ReplicaReport, Resource, SpreadMove,
};

/// The interval at which unanswered messages are repeated.
const REPEAT_US: u64 = 500_000;
/// A copy that no pod needs waits this long for its peer, so that the one in use wins the swap.
const PATIENCE_US: u64 = 10_000_000;
/// The pause between attempts to attach a copy whose disk fails.
const ATTACH_PAUSE_US: u64 = 10_000_000;
/// The pause between attempts to connect after the peer has refused.
const CONNECT_PAUSE_US: u64 = 2_000_000;
/// A copy is reported as broken after this many attempts without catching up.
const ATTEMPTS_MAX: u32 = 6;
/// An invited node announces its membership for this long.
const INVITATION_US: u64 = 60_000_000;

/// What a member keeps on its disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Durable {
    pub votes: Votes,
    /// The copy stays disconnected until this epoch is decided. It has proposed to go on alone,
    /// and another voter may complete that swap at any time.
    pub isolated_until: u64,
}

/// Another node, as gossip knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    pub node: String,
    pub is_live: bool,
    /// How long it may be down before it is replaced, if an operator has set that.
    pub replace_after_ms: Option<u64>,
    /// Its absence is planned, so it is not replaced for being down.
    pub is_away: bool,
    pub report: Option<ReplicaReport>,
}

/// What a member knows at one step. `device` is read after all else (rule 3).
#[derive(Clone, Copy, Debug)]
pub struct Input<'a> {
    pub now_us: u64,
    pub device: Device,
    /// A pod on this node has the volume mounted, or waits for it.
    pub is_wanted: bool,
    /// The size that an operator has signed.
    pub size_bytes: u64,
    /// The voters that are still in the flock, and all nodes that announce the volume.
    pub peers: &'a [Peer],
    /// The live nodes that can take a copy, and those that can be the witness; best first.
    pub copy_nodes: &'a [String],
    pub witness_nodes: &'a [String],
    /// The volume's apps cannot run on the secondary's node, but on the first of `copy_nodes`.
    pub is_misplaced: bool,
    /// A move that would put the voters further apart, while the flock is calm.
    pub spread_move: Option<&'a SpreadMove>,
}

/// The caller stores [`Replica::durable`] if it has changed. Only then does it send and act.
#[derive(Debug, Default)]
pub struct Output {
    pub messages: Messages,
    pub action: Option<Action>,
}

/// One member of a volume.
#[derive(Clone, Debug)]
pub struct Replica {
    register: Register,
    isolated_until: u64,
    repairs: Repairs,
    /// Since when the peer has been of no use.
    lonely_us: Option<u64>,
    /// Attempts to attach or connect since the copy last made progress.
    attempts: u32,
    propose_us: u64,
    notify_us: u64,
    attach_us: u64,
    connect_us: u64,
    invited_until_us: u64,
}

impl Peer {
    pub(crate) fn report_of(&self, member: &Member) -> Option<&ReplicaReport> {
        self.report.as_ref().filter(|report| report.member == member.token)
    }
}

impl Input<'_> {
    pub(crate) fn peer(&self, node: &str) -> Option<&Peer> {
        self.peers.iter().find(|peer| peer.node == node)
    }

    fn report_of(&self, copy: Option<&DataCopy>) -> Option<&ReplicaReport> {
        let member = &copy?.member;
        self.peer(&member.node).filter(|peer| peer.is_live)?.report_of(member)
    }
}

/// Whether `at_us` has come, and if so sets it to the next time.
fn is_due(at_us: &mut u64, now_us: u64, pause_us: u64) -> bool {
    let is_due = now_us >= *at_us;
    if is_due {
        *at_us = now_us + pause_us;
    }
    is_due
}

impl Resource {
    fn has_peer(&self) -> bool {
        self.link >= Link::Resyncing && self.peer_disk > Disk::Diskless
    }

    /// The copies have compared their histories, and the peer has nothing newer.
    fn is_newest(&self) -> bool {
        self.has_peer() && self.disk == Disk::UpToDate
    }

    /// Both copies are connected and up to date.
    #[must_use]
    pub fn is_in_sync(&self) -> bool {
        self.is_newest() && self.link == Link::Connected && self.peer_disk == Disk::UpToDate
    }
}

impl Replica {
    /// Continues from what is on the disk. Also call it when storing has failed.
    #[must_use]
    pub fn new(Durable { votes, isolated_until }: Durable) -> Self {
        Self {
            register: Register::new(votes),
            isolated_until,
            repairs: Repairs::default(),
            lonely_us: None,
            attempts: 0,
            propose_us: 0,
            notify_us: 0,
            attach_us: 0,
            connect_us: 0,
            invited_until_us: 0,
        }
    }

    /// What must be on the disk.
    #[must_use]
    pub fn durable(&self) -> Durable {
        Durable { votes: self.register.votes().clone(), isolated_until: self.isolated_until }
    }

    /// The newest layout that this member knows.
    #[must_use]
    pub fn layout(&self) -> &Layout {
        &self.register.votes().layout
    }

    /// This node's membership, whether the layout names it or not.
    #[must_use]
    pub fn me(&self) -> &Member {
        &self.register.votes().me
    }

    fn is_voter(&self) -> bool {
        self.layout().voters().any(|voter| voter == self.me())
    }

    fn leads(&self) -> bool {
        self.layout().primary.member == *self.me()
    }

    /// Whether the copy has all acknowledged writes, as far as the known layout goes (rule 4).
    fn is_complete(&self, own: &DataCopy, resource: &Resource) -> bool {
        match self.layout().is_paired {
            true => resource.disk == Disk::UpToDate && own.attach == resource.attach,
            false => self.leads() && resource.disk > Disk::Diskless,
        }
    }

    /// Handles a message of the node `from`, whose name the caller has authenticated. For an
    /// invitation, the caller has also checked that the sender has a copy.
    pub fn receive(&mut self, now_us: u64, from: &str, message: Message, out: &mut Output) {
        let is_invitation = message.body == Body::Invite;
        if is_invitation {
            self.invited_until_us = now_us + INVITATION_US;
        }
        // A member that was away for long may know none of today's voters. It believes a stranger
        // only in an invitation, and only if it has no data to lose.
        let is_primary = message.layout.primary.member.node == from;
        let has_data = self.layout().copy_of(self.me()).is_some();
        let is_newer = message.layout.epoch > self.layout().epoch;
        if is_invitation && is_primary && is_newer && !has_data && !self.is_voter() {
            self.register.learn(message.layout.clone());
        }
        self.register.receive(from, message, &mut out.messages);
    }

    /// Decides what to do next. Call it again after an action or a message.
    pub fn step(&mut self, input: &Input<'_>, out: &mut Output) {
        if is_due(&mut self.notify_us, input.now_us, REPEAT_US) {
            self.register.repeat(&mut out.messages);
            let epoch = self.layout().epoch;
            let lags = |peer: &&Peer| peer.report.as_ref().is_some_and(|own| own.epoch < epoch);
            for peer in input.peers.iter().filter(|peer| peer.is_live).filter(lags) {
                out.messages.push((peer.node.clone(), self.register.message(Body::Decided)));
            }
        }
        let own = self.layout().copy_of(self.me()).cloned();
        let (action, proposal) = match (own, input.device.resource) {
            (Some(own), Some(resource)) if !self.must_stop(&own, &resource, input) => {
                self.operate(&own, &resource, input, out)
            }
            (_, Some(_)) => (Some(Action::Down), None),
            (Some(own), None) => (self.start(&own, input), None),
            (None, None) => (self.has_spare_files(input).then_some(Action::Delete), None),
        };
        out.action = action;
        // An empty swap settles the epoch if the earlier proposal is not completed.
        let is_unsettled = self.isolated_until > self.layout().epoch && action.is_none();
        let proposal = proposal.or_else(|| is_unsettled.then(|| self.layout().clone()));
        // The pauses differ, so that two proposers do not keep rejecting each other.
        let pause_us = REPEAT_US / 5 + (self.me().token ^ input.now_us) % REPEAT_US;
        if let Some(layout) = proposal.filter(|_| !self.register.is_proposing())
            && is_due(&mut self.propose_us, input.now_us, pause_us)
        {
            self.register.propose(layout, &mut out.messages);
        }
    }

    /// A replaced copy is kept until the volume has two current ones again.
    fn has_spare_files(&self, input: &Input<'_>) -> bool {
        let layout = self.layout();
        let mut reports = input.peers.iter().filter_map(|peer| peer.report.as_ref());
        let is_redundant =
            layout.is_redundant() || reports.any(|it| it.is_redundant && it.epoch > layout.epoch);
        input.device.files != 0 && (is_redundant || !input.device.is_consistent)
    }

    /// Rule 6: whether the secondary may be current, and may have writes that this copy lacks.
    fn yields_to_secondary(&self, input: &Input<'_>) -> bool {
        let layout = self.layout();
        let peer = input.report_of(layout.secondary.as_ref());
        self.leads()
            && layout.is_redundant()
            && peer.is_none_or(|it| it.is_current || it.epoch != layout.epoch)
    }

    fn must_stop(&self, own: &DataCopy, resource: &Resource, input: &Input<'_>) -> bool {
        let layout = self.layout();
        // A primary that reaches no voter may still hear of its successor.
        let is_overtaken = input.report_of(layout.peer_of(self.me())).is_some_and(|peer| {
            resource.is_frozen && peer.epoch > layout.epoch && peer.primary != self.me().node
        });
        own.files != input.device.files
            || resource.disk == Disk::Diskless
            || (resource.is_primary && (!self.leads() || is_overtaken))
    }

    /// Brings a copy into the kernel.
    fn start(&mut self, own: &DataCopy, input: &Input<'_>) -> Option<Action> {
        let was_current = self.leads() || own.attach != 0;
        if own.files != input.device.files && !was_current {
            // Blank files get new attempts; a disk that cannot even hold them does not.
            let is_due = is_due(&mut self.connect_us, input.now_us, CONNECT_PAUSE_US);
            self.attempts = if input.device.files == 0 { self.attempts } else { 0 };
            self.attempts = self.attempts.saturating_add(is_due.into());
            self.attach_us = 0;
            let bytes = self.layout().size_bytes;
            return is_due.then_some(Action::Create { files: own.files, bytes });
        }
        // The first attach after a deposition does not wait.
        if !is_due(&mut self.attach_us, input.now_us, ATTACH_PAUSE_US) {
            return None;
        }
        self.attempts = self.attempts.saturating_add(1);
        self.connect_us = 0;
        (own.files == input.device.files).then_some(Action::Attach { was_current })
    }

    /// The next action and proposal of an attached copy.
    fn operate(
        &mut self,
        own: &DataCopy,
        resource: &Resource,
        input: &Input<'_>,
        out: &mut Output,
    ) -> (Option<Action>, Option<Layout>) {
        let layout = self.layout().clone();
        let is_alone = self.leads() && !layout.is_paired;
        if resource.is_in_sync() || (is_alone && resource.is_primary) {
            self.attempts = 0;
        }
        self.lonely_us = match resource.has_peer() || is_alone {
            true => None,
            false => self.lonely_us.or(Some(input.now_us)),
        };
        if input.device.file_bytes < layout.size_bytes && !resource.is_frozen {
            return (Some(Action::Grow { bytes: layout.size_bytes }), None);
        }
        let is_complete = self.is_complete(own, resource);
        let repair = self.leads().then(|| self.repairs.next(&layout, input)).flatten();
        let repair = repair.filter(|_| is_complete);
        if let Some(Repair::Invite(node)) = &repair
            && self.notify_us == input.now_us + REPEAT_US
        {
            out.messages.push((node.clone(), self.register.message(Body::Invite)));
        }
        if is_alone {
            let proposal = match repair {
                Some(Repair::Secondary(layout) | Repair::Witness(layout)) => Some(layout),
                _ => self.pairing(resource, input),
            };
            return (lead_alone(resource, input), proposal);
        }
        let is_isolated = self.isolated_until > layout.epoch;
        let replaces_peer = matches!(repair, Some(Repair::Secondary(_)));
        if is_complete && (is_isolated || replaces_peer || self.gives_up_on_peer(resource, input)) {
            return self.go_alone(resource);
        }
        if is_isolated {
            return ((resource.link != Link::StandAlone).then_some(Action::Disconnect), None);
        }
        if resource.link == Link::StandAlone {
            if !is_complete && self.yields_to_secondary(input) {
                return (None, None);
            }
            let is_due = is_due(&mut self.connect_us, input.now_us, CONNECT_PAUSE_US);
            self.attempts = self.attempts.saturating_add(is_due.into());
            let discard = !self.leads() && own.attach == 0;
            return (is_due.then_some(Action::Connect { discard }), None);
        }
        if !self.leads() {
            return (None, self.takeover(is_complete, resource, input));
        }
        let proposal = self.registration(resource, input).or(match repair {
            Some(Repair::Witness(layout)) => Some(layout),
            _ => None,
        });
        (self.lead_pair(resource, input).filter(|_| is_complete), proposal)
    }

    /// Whether a complete copy should go on without its peer.
    fn gives_up_on_peer(&self, resource: &Resource, input: &Input<'_>) -> bool {
        let Some(since_us) = self.lonely_us else { return false };
        let layout = self.layout();
        if resource.is_frozen {
            return true;
        }
        if !layout.is_redundant() && resource.is_primary {
            // Writes go on; the swap only lets this copy continue after a reboot.
            return !input
                .report_of(layout.secondary.as_ref())
                .is_some_and(|peer| peer.is_attached);
        }
        // A primary whose disk has failed stops its pods by itself.
        let is_urgent = input.is_wanted && !resource.peer_is_primary;
        is_urgent || input.now_us >= since_us + PATIENCE_US
    }

    /// Rules 1 and 2. The copy is cut off first, so that no write can reach only the other one.
    fn go_alone(&mut self, resource: &Resource) -> (Option<Action>, Option<Layout>) {
        self.isolated_until = self.layout().epoch + 1;
        if resource.link != Link::StandAlone {
            return (Some(Action::Disconnect), None);
        }
        // Unless its file is synchronous, a secondary acknowledges writes that are still cached.
        if !resource.is_primary && !resource.is_flushed {
            return (Some(Action::Flush), None);
        }
        (None, Some(self.layout().led_by(self.me(), resource.attach, false)))
    }

    /// Lets the secondary connect, once it can.
    fn pairing(&self, resource: &Resource, input: &Input<'_>) -> Option<Layout> {
        let layout = self.layout();
        let peer = input.report_of(layout.secondary.as_ref())?;
        // Only a promotion gives this copy a history that is newer than its peer's.
        let is_ready = resource.is_primary && !resource.is_frozen;
        (is_ready && peer.is_attached && peer.epoch == layout.epoch)
            .then(|| layout.led_by(self.me(), resource.attach, true))
    }

    /// Rule 3: records the attach ids of connected copies. A larger size is recorded while the
    /// secondary is not current, because DRBD may resynchronise the new blocks.
    fn registration(&self, resource: &Resource, input: &Input<'_>) -> Option<Layout> {
        let layout = self.layout();
        let old = layout.secondary.as_ref().filter(|_| resource.is_newest())?;
        let mut new = layout.led_by(self.me(), resource.attach, true);
        if resource.is_in_sync() && input.size_bytes > layout.size_bytes {
            new.size_bytes = input.size_bytes;
        } else if resource.is_in_sync() && resource.bytes >= layout.size_bytes {
            let reported = input.report_of(Some(old)).map_or(0, |peer| peer.synced_attach);
            let attach = if reported == 0 { old.attach } else { reported };
            new.secondary = Some(DataCopy { attach, ..old.clone() });
        }
        (new != *layout).then_some(new)
    }

    /// The swap by which a connected secondary becomes the primary.
    fn takeover(
        &self,
        is_complete: bool,
        resource: &Resource,
        input: &Input<'_>,
    ) -> Option<Layout> {
        let layout = self.layout();
        if !layout.is_paired || !resource.is_newest() || resource.peer_is_primary {
            return None;
        }
        let new = layout.led_by(self.me(), resource.attach, true);
        if resource.peer_disk == Disk::Inconsistent {
            // The primary's disk had failed, and is being brought up to date from this one.
            return Some(new);
        }
        (input.is_wanted && is_complete && resource.is_in_sync())
            .then(|| Layout { secondary: Some(layout.primary.clone()), ..new })
    }

    /// The next action of a complete primary that is paired.
    fn lead_pair(&self, resource: &Resource, input: &Input<'_>) -> Option<Action> {
        let layout = self.layout();
        // Without pods both copies are secondaries, so that either can be promoted at once.
        let is_needed = input.is_wanted || !layout.is_redundant();
        if !resource.is_primary {
            let may = resource.is_in_sync() || (resource.is_newest() && !layout.is_redundant());
            return (is_needed && may).then_some(Action::Promote { force: false });
        }
        let peer = input.report_of(layout.secondary.as_ref());
        let has_grown = peer.is_some_and(|peer| peer.size_bytes >= layout.size_bytes);
        if resource.bytes < layout.size_bytes && resource.is_in_sync() && has_grown {
            return Some(Action::Resize);
        }
        serve(resource, input)
            .or_else(|| (!is_needed && resource.is_in_sync()).then_some(Action::Demote))
    }

    /// What this node announces; `None` if it is no member, has no files and is not invited.
    #[must_use]
    pub fn report(&self, now_us: u64, device: &Device) -> Option<ReplicaReport> {
        if !self.is_voter() && device.files == 0 && now_us >= self.invited_until_us {
            return None;
        }
        let (layout, me) = (self.layout(), self.me());
        let own = layout.copy_of(me);
        let attached = own.filter(|own| own.files == device.files).zip(device.resource);
        let attached = attached.filter(|(_, resource)| resource.disk > Disk::Diskless);
        let resource = attached.map(|(_, resource)| resource).unwrap_or_default();
        let is_stuck = self.lonely_us.is_some_and(|since_us| now_us >= since_us + PATIENCE_US);
        let node = |member: Option<&Member>| member.map(|own| own.node.clone()).unwrap_or_default();
        let is_current = attached.is_some_and(|(own, resource)| self.is_complete(own, &resource));
        Some(ReplicaReport {
            member: me.token,
            port: me.port,
            epoch: layout.epoch,
            primary: layout.primary.member.node.clone(),
            secondary: node(layout.secondary.as_ref().map(|copy| &copy.member)),
            witness: node(layout.witness.as_ref()),
            is_redundant: layout.is_redundant(),
            is_attached: attached.is_some(),
            is_consistent: resource.disk >= Disk::Consistent
                || (own.is_none() && device.is_consistent),
            is_current,
            can_serve: is_current && !(resource.is_frozen && is_stuck),
            follows_primary: resource.is_in_sync() && resource.peer_is_primary,
            is_broken: own.is_some() && self.attempts > ATTEMPTS_MAX,
            synced_attach: if resource.is_in_sync() { resource.attach } else { 0 },
            // Coarse, because each change is gossiped to all nodes.
            synced_percent: (resource.link == Link::Resyncing)
                .then_some(resource.synced_percent / 5 * 5),
            size_bytes: device.file_bytes,
            error: String::new(),
        })
    }
}

/// The next action of a primary that is not paired.
fn lead_alone(resource: &Resource, input: &Input<'_>) -> Option<Action> {
    match resource {
        Resource { link, .. } if *link != Link::StandAlone => Some(Action::Disconnect),
        Resource { is_primary: false, .. } => Some(Action::Promote { force: true }),
        Resource { is_frozen: true, .. } => Some(Action::Resume),
        _ => serve(resource, input),
    }
}

/// Provides the device for as long as pods want it.
fn serve(resource: &Resource, input: &Input<'_>) -> Option<Action> {
    match input.is_wanted {
        _ if resource.is_frozen => None,
        true => (resource.open_bytes != resource.bytes).then_some(Action::Open),
        false => (resource.open_bytes > 0).then_some(Action::Close),
    }
}
