//! The slots whose files are on a node's disk, and those that are on their way between nodes: whose files count, when they move and
//! are copied, and which old ones go. It decides alone: threads of the agent, or the simulator, carry its orders out.

use std::collections::BTreeMap;

use sched::Sched;
use sched::record::ClaimRecord;
use sched::spec::schedule;

use super::Owner;
use super::mark::{Mark, State};
use super::retention::{History, LastCopy};

/// Orders that may wait.
pub const MOVES_MAX: usize = 256;
/// Old copies stay until the slot has been ready for so long, in microseconds.
const STAY_US: u64 = 600_000_000;
/// A move that failed is tried again after this, in microseconds.
const AGAIN_US: u64 = 30_000_000;
/// A node that has not taken its files is told so again after this, in microseconds.
const TELL_US: u64 = 5_000_000;
/// A copy that failed is tried again after this, in microseconds.
const COPY_AGAIN_US: u64 = 300_000_000;
/// Between two looks for deleted files that were kept long enough, in microseconds.
const SWEEP_US: u64 = 3_600_000_000;
/// Slots whose files come here at once.
const ARRIVING_MAX: usize = 16;

/// Something to do with the files of a slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Order {
    pub owner: Owner,
    pub what: What,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum What {
    Move {
        to: String,
    },
    /// Tell a node once more that they are its own.
    Tell {
        to: String,
        epoch: u64,
    },
    /// Remove old copies of files that were moved on.
    Discard,
    /// Copy them, or one volume of them.
    Copy(Copy),
    /// Keep them beside: another node's are the slot's own.
    PutBy {
        reason: &'static str,
    },
    /// Remove files of any slot that were deleted a week ago, and say of which slots old copies are left.
    Sweep,
}

/// A copy that is to be made.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Copy {
    /// A node, or a directory of the host.
    pub to: String,
    /// The only volume that is meant.
    pub volume: Option<String>,
    /// Run in the pod before: it leaves files in the volume that are whole.
    pub run: Vec<String>,
    /// Somebody has seen to that already.
    pub whole: bool,
    /// How many are kept there.
    pub keep: u32,
    /// An operator asked for it.
    pub by_hand: bool,
}

/// What is due.
#[derive(Debug, PartialEq, Eq)]
pub enum Due {
    Order(Order),
    /// A drain wants files elsewhere.
    Move(Owner),
    /// A spec wants a copy; or why there can be none, and of which volume.
    Copy(Owner, Result<Copy, (String, String)>),
}

/// What a node knows besides.
pub trait View {
    fn sched(&self) -> &Sched;
    fn now_us(&self) -> u64;
    /// Since 1970.
    fn now_ms(&self) -> u64;
    fn is_live(&self, node: &str) -> bool;
    /// Whether the pod of a slot here is ready; `None`: there is none.
    fn pod(&self, owner: &Owner) -> Option<bool>;
}

/// What a node has of a slot.
#[derive(Debug)]
pub struct LocalVolume {
    owner: Owner,
    /// See [`sched::record::Files`].
    pub epoch: u64,
    /// Where they are by now, and under which epoch; nowhere: their mark is of a later build.
    moved: Option<(String, u64)>,
    /// The claim whose pod began them, if that was since this agent's start.
    begun_by: Option<String>,
    /// What they may hold.
    bytes: u64,
    /// When their next copies are due.
    history: History,
    /// No copy is tried again before then.
    copy_again_us: u64,
}

impl LocalVolume {
    fn live(owner: Owner, mark: Mark) -> Self {
        let Mark { epoch, bytes, history, .. } = mark;
        let (moved, begun_by, copy_again_us) = (None, None, 0);
        Self { owner, epoch, moved, begun_by, bytes, history, copy_again_us }
    }
}

#[derive(Debug, Default)]
struct Leaving {
    /// Empty until it has begun.
    to: String,
    /// How far it is, for people.
    said: String,
    /// The pod whose end it waits for, or has seen.
    claim: Option<String>,
}

/// What a node has, by [`Owner::hash`].
pub type Files = BTreeMap<u64, LocalVolume>;

/// Files on their way, and what is due for them.
#[derive(Debug, Default)]
pub struct Moves {
    leaving: BTreeMap<u64, Leaving>,
    /// To here: from whom, and under which epoch.
    arriving: BTreeMap<u64, (String, u64)>,
    /// What is not tried again before then, and why it failed.
    failed: BTreeMap<u64, (u64, String)>,
    /// Slots of which old copies lie here, and since when they have been ready.
    old: BTreeMap<u64, (Owner, Option<u64>)>,
    /// When deleted files and old copies are looked for.
    sweep_us: u64,
}

/// The slots of one node, to change something.
#[derive(Debug)]
pub struct Slots<'a> {
    /// The node's.
    pub name: &'a str,
    pub files: &'a mut Files,
    pub moves: &'a mut Moves,
}

/// What an earlier agent left where pods have their files.
pub fn found(files: impl IntoIterator<Item = (Owner, Mark)>) -> Files {
    let held = files.into_iter().filter_map(|(owner, mark)| {
        let moved = match &mark.state {
            State::Live => None,
            State::MovedOn { to, epoch } => Some((to.clone(), *epoch)),
            // Said to be old, so that nobody begins the slot without them.
            State::Unknown(_) => Some((String::new(), mark.epoch)),
            _ => return None,
        };
        Some((owner.hash(), LocalVolume { moved, ..LocalVolume::live(owner, mark) }))
    });
    held.collect()
}

/// Files from which nothing is started here any more, and where they are.
#[must_use]
pub fn old_copies(files: &Files) -> (Vec<u64>, Vec<String>) {
    files.iter().filter_map(|(hash, held)| Some((*hash, held.moved.as_ref()?.0.clone()))).unzip()
}

/// What was promised to volumes.
#[must_use]
pub fn promised_bytes(files: &Files) -> u64 {
    files.values().map(|held| held.bytes).fold(0, u64::saturating_add)
}

impl Moves {
    /// A pod has ended; for the move of which slot, if that was for one. Its slot is not free before the move is over.
    #[must_use]
    pub fn pod_ended(&self, claim: &str) -> Option<u64> {
        let for_it = |(_, l): &(&u64, &Leaving)| l.claim.as_deref() == Some(claim);
        self.leaving.iter().find(for_it).map(|(hash, _)| *hash)
    }

    /// What is being done with files here or what is wrong with them, and why the last try to move others failed, for people.
    #[must_use]
    pub fn words(
        &self,
        name: &str,
        files: &Files,
        view: &impl View,
    ) -> (BTreeMap<u64, String>, BTreeMap<u64, String>) {
        let live = files.iter().filter(|(_, held)| held.moved.is_none());
        let diverged = live.filter_map(|(hash, held)| {
            let node = newer_than(name, held, view)?;
            Some((*hash, format!("diverged: the slot goes on with newer files on {node}")))
        });
        let leaving = self.leaving.iter().map(|(hash, l)| (*hash, l.said.clone()));
        let failed = self.failed.iter().map(|(hash, (_, why))| (*hash, why.clone()));
        (diverged.chain(leaving).collect(), failed.collect())
    }

    /// The epoch of files that arrive here, if it is this node that sends them.
    #[must_use]
    pub fn arriving_from(&self, owner: &Owner, from: &str) -> Option<u64> {
        let (sender, epoch) = self.arriving.get(&owner.hash())?;
        (sender == from).then_some(*epoch)
    }

    /// An operator wants a slot to go on with files that this node has kept: their epoch then.
    ///
    /// # Errors
    /// It runs here, with others.
    pub fn restore(&self, owner: &Owner, view: &impl View) -> Result<u64, String> {
        if view.pod(owner).is_some() {
            return Err(format!(
                "{owner} runs here with the files that it has: `quelea stop {}/{}` first",
                owner.namespace, owner.app
            ));
        }
        if self.leaving.contains_key(&owner.hash()) {
            return Err(format!("the files of {owner} are on their way to another node"));
        }
        let (namespace, app) = place(owner);
        Ok(view.sched().newest_files(namespace, app, owner.slot).saturating_add(1))
    }
}

impl Slots<'_> {
    /// Under which epoch a claim's files are its slot's own.
    ///
    /// # Errors
    /// They are on their way to another node.
    pub fn files_for(&mut self, claim: &sched::Claim) -> Result<u64, String> {
        let owner = Owner::of(&claim.record);
        let hash = owner.hash();
        if self.moves.leaving.get(&hash).is_some_and(|leaving| !leaving.to.is_empty()) {
            return Err("its files are being moved to another node: it starts there".into());
        }
        let chosen = claim.spec.files.get(&owner.slot).map_or(0, |chosen| chosen.epoch);
        let (epoch, bytes) = (chosen.max(1), claim.spec.volume_bytes());
        match self.files.get_mut(&hash) {
            Some(LocalVolume { moved: Some((to, there)), .. }) if *there >= epoch => {
                return Err(moved_words(to));
            }
            Some(own) if own.moved.is_none() && own.epoch >= chosen => {
                own.bytes = bytes;
                return Ok(own.epoch);
            }
            _ => {}
        }
        let begun_by = Some(claim.id.clone());
        let mark = Mark { epoch, bytes, ..Mark::default() };
        self.files.insert(hash, LocalVolume { begun_by, ..LocalVolume::live(owner, mark) });
        Ok(epoch)
    }

    /// The files of a slot are to go: from now on it may run elsewhere, empty.
    ///
    /// # Errors
    /// Something still uses them, or will.
    pub fn give_up(&mut self, owner: &Owner, view: &impl View) -> Result<(), String> {
        let Owner { namespace, app, slot } = owner;
        if view.pod(owner).is_some() {
            return Err(format!(
                "{app}.{slot} still runs here: `quelea stop {namespace}/{app}` first"
            ));
        }
        if view.sched().spec_of(namespace, app).is_some_and(|spec| *slot < spec.replicas) {
            return Err(format!(
                "{namespace}/{app} still wants its slot {slot}: delete the app by `quelea rm {namespace}/{app}`, or give it fewer replicas"
            ));
        }
        self.files.remove(&owner.hash());
        Ok(())
    }

    /// An operator, or a drain, wants files elsewhere: where they go.
    ///
    /// # Errors
    /// There are none here, they are on their way already, or nobody can take them.
    pub fn order_move(
        &mut self,
        owner: &Owner,
        to: Option<&str>,
        view: &impl View,
    ) -> Result<String, String> {
        let name = self.name;
        let hash = owner.hash();
        let held =
            self.files.get(&hash).ok_or_else(|| format!("{name} has no files of {owner}"))?;
        if let Some((there, _)) = &held.moved {
            if there.is_empty() {
                return Err(moved_words(there));
            }
            return Err(format!("the files of {owner} were moved from {name} to {there}"));
        }
        if let Some(leaving) = self.moves.leaving.get(&hash) {
            return Err(format!("the files of {owner} are on their way: {}", leaving.said));
        }
        if self.moves.leaving.len() >= MOVES_MAX {
            return Err(format!("{MOVES_MAX} moves wait on {name}, no more"));
        }
        let to = view.sched().new_home(place(owner), owner.slot, to)?;
        self.leave(owner, "waits for others".into());
        Ok(to)
    }

    fn leave(&mut self, owner: &Owner, said: String) {
        self.moves.failed.remove(&owner.hash());
        self.moves.leaving.insert(owner.hash(), Leaving { said, ..Leaving::default() });
    }

    /// Files, or one volume of them, are to be copied. Whether there is such a place is asked before.
    ///
    /// # Errors
    /// Why there can be no copy, and what to do.
    pub fn order_copy(&mut self, owner: &Owner, to: &str) -> Result<(), String> {
        let name = self.name;
        let hash = owner.hash();
        if self.files.get(&hash).is_none_or(|held| held.moved.is_some()) {
            return Err(format!("{name} has no files of {owner} that count"));
        }
        if to == name {
            return Err(format!("the files of {owner} are on {name} already: name another node"));
        }
        if let Some(leaving) = self.moves.leaving.get(&hash) {
            return Err(format!("the files of {owner} are under way: {}", leaving.said));
        }
        self.leave(owner, format!("is copied to {to}"));
        Ok(())
    }

    /// An order was not taken.
    pub fn cancel(&mut self, owner: &Owner) {
        self.moves.leaving.remove(&owner.hash());
    }

    /// A move's turn has come: where the files go, which may have changed since, and their epoch there.
    ///
    /// # Errors
    /// Nobody can take them any more, or they are gone.
    pub fn begin_move(
        &mut self,
        owner: &Owner,
        to: &str,
        view: &impl View,
    ) -> Result<(String, u64), String> {
        let to = view.sched().new_home(place(owner), owner.slot, Some(to))?;
        // From its own epoch: a higher one that somebody claims is nobody's but his.
        let held = self.files.get(&owner.hash()).ok_or("its files are gone")?;
        let epoch = held.epoch.saturating_add(1);
        let leaving = self.moves.leaving.get_mut(&owner.hash()).ok_or("its move was cancelled")?;
        leaving.to.clone_from(&to);
        Ok((to, epoch))
    }

    /// A move cannot begin: it is tried again later.
    pub fn put_off(&mut self, owner: &Owner, reason: String, now_us: u64) {
        self.moves.failed.insert(owner.hash(), (now_us + AGAIN_US, reason));
    }

    /// How far a move is, for people.
    pub fn say(&mut self, owner: &Owner, said: String) {
        if let Some(leaving) = self.moves.leaving.get_mut(&owner.hash()) {
            leaving.said = said;
        }
    }

    /// The pod of a slot has to end for a move; false: the slot does not move.
    pub fn end_pod(&mut self, owner: &Owner, claim: &str) -> bool {
        let leaving = self.moves.leaving.get_mut(&owner.hash());
        leaving.map(|leaving| leaving.claim = Some(claim.to_owned())).is_some()
    }

    /// The mark on this node's disk says that another node has the files.
    pub fn handed_over(&mut self, owner: &Owner, to: &str, epoch: u64) {
        if let Some(held) = self.files.get_mut(&owner.hash()) {
            held.moved = Some((to.to_owned(), epoch));
            self.moves.old.remove(&owner.hash());
        }
    }

    /// A move or a copy is over: what to say of it, and the claim that has held its slot. `None`: there was none.
    pub fn end_move(
        &mut self,
        owner: &Owner,
        result: Result<String, String>,
        now_us: u64,
    ) -> Option<(String, Option<String>)> {
        let leaving = self.moves.leaving.remove(&owner.hash())?;
        let said = result.unwrap_or_else(|reason| {
            self.moves.failed.insert(owner.hash(), (now_us + AGAIN_US, reason.clone()));
            format!("its files stay here: {reason}")
        });
        Some((said, leaving.claim))
    }

    /// Another node wants to hand over files of a slot, or a copy of them.
    ///
    /// # Errors
    /// It does not have the newest, or the slot runs here.
    pub fn expect(
        &mut self,
        owner: &Owner,
        (from, epoch): (&str, u64),
        copy: bool,
        view: &impl View,
    ) -> Result<(), String> {
        let its = view.sched().files_from(from, place(owner), owner.slot)?;
        if epoch != if copy { its } else { its + 1 } {
            return Err(format!("{from} has files {its} of {owner}, it cannot hand over {epoch}"));
        }
        if view.pod(owner).is_some() {
            return Err(format!("{owner} runs on {} itself", self.name));
        }
        let hash = owner.hash();
        if self.moves.arriving.len() >= ARRIVING_MAX && !self.moves.arriving.contains_key(&hash) {
            let gone = self.moves.arriving.iter().find(|(_, (from, _))| !view.is_live(from));
            let gone = gone.map(|(hash, _)| *hash);
            self.moves
                .arriving
                .remove(&gone.ok_or_else(|| format!("{ARRIVING_MAX} others arrive, no more"))?);
        }
        self.moves.arriving.insert(hash, (from.to_owned(), epoch));
        Ok(())
    }

    /// Files that came from elsewhere are this node's now; false: it has newer ones.
    pub fn taken(&mut self, owner: &Owner, mark: Mark) -> bool {
        let hash = owner.hash();
        self.moves.arriving.remove(&hash);
        if self.files.get(&hash).is_some_and(|held| held.epoch >= mark.epoch) {
            return false;
        }
        if self.files.insert(hash, LocalVolume::live(owner.clone(), mark)).is_some() {
            self.moves.old.insert(hash, (owner.clone(), None));
        }
        true
    }

    /// A volume was copied, or could not be: what its pod says until a copy succeeds.
    pub fn copied(
        &mut self,
        owner: &Owner,
        volume: &str,
        result: Result<LastCopy, String>,
        now_us: u64,
    ) -> String {
        let Some(held) = self.files.get_mut(&owner.hash()) else { return String::new() };
        match result {
            Ok(copied) => {
                held.history.copied.insert(volume.to_owned(), copied);
                String::new()
            }
            Err(reason) => {
                held.copy_again_us = now_us + COPY_AGAIN_US;
                let last = held.history.copied.get(volume).map_or(String::new(), |last| {
                    let at = schedule::text(schedule::minute(last.at_ms));
                    format!("; the last one is of {at}, on {}", last.to)
                });
                format!("volume {volume} is not copied: {reason}{last}")
            }
        }
    }

    /// The next copy that a spec wants and that is due.
    fn copy_due(&self, view: &impl View) -> Option<Due> {
        let free =
            |hash| !self.moves.leaving.contains_key(hash) && !self.moves.failed.contains_key(hash);
        for (_, held) in self.files.iter().filter(|(hash, _)| free(*hash)) {
            let Owner { namespace, app, slot } = &held.owner;
            let ready = view.pod(&held.owner) == Some(true);
            if held.moved.is_some() || view.now_us() < held.copy_again_us || !ready {
                continue;
            }
            let Some(spec) = view.sched().spec_of(namespace, app) else { continue };
            for volume in &spec.volumes {
                let Some(wanted) = &volume.copy else { continue };
                if !held.history.is_due(&volume.name, wanted.every_ms, view.now_ms()) {
                    continue;
                }
                // A copy beside its files would be lost with them.
                let elsewhere = |to: &&String| **to != *self.name;
                let last = held.history.copied.get(&volume.name).map(|last| &last.to);
                let last = last.filter(|to| !to.starts_with('/') && view.is_live(to));
                let to = wanted.to.as_ref().filter(elsewhere).or(last.filter(elsewhere));
                let to = to.map_or_else(
                    || view.sched().new_home((namespace, app), *slot, None),
                    |to| Ok(to.clone()),
                );
                let copy = |to| Copy {
                    to,
                    volume: Some(volume.name.clone()),
                    run: wanted.run.clone(),
                    whole: false,
                    keep: wanted.keep,
                    by_hand: false,
                };
                let copy = to.map(copy).map_err(|reason| (volume.name.clone(), reason));
                return Some(Due::Copy(held.owner.clone(), copy));
            }
        }
        None
    }

    /// A pod ended because another node has its slot. Files that it had begun itself under the same epoch were never the slot's own;
    /// older ones stay, whatever others claim.
    pub fn ended_as_double(&mut self, record: &ClaimRecord, view: &impl View) -> Option<Order> {
        let owner = Owner::of(record);
        let held = self.files.get(&owner.hash())?;
        if held.begun_by.as_ref() != Some(&record.id) || held.moved.is_some() {
            return None;
        }
        let same = |r: &ClaimRecord| {
            r.ready && r.node != self.name && Owner::of(r) == owner && view.is_live(&r.node)
        };
        let (_, other) = view.sched().claims().find(|(_, r)| same(r))?;
        let files = view.sched().files_on(&other.node, place(&owner), owner.slot)?;
        if files.epoch != held.epoch {
            return None;
        }
        self.files.remove(&owner.hash());
        let what = What::PutBy { reason: "another node began the slot at the same time" };
        Some(Order { owner, what })
    }

    /// A node says that it has nothing of what was moved there: it has long passed it on, or lost it. These stay an old copy for as long
    /// as nobody has newer ones.
    pub fn not_taken(&mut self, owner: &Owner, to: &str, view: &impl View) -> Option<Order> {
        let (sched, place) = (view.sched(), place(owner));
        let (there, epoch) = self.files.get(&owner.hash())?.moved.as_ref()?;
        let passed_on = there == to
            && sched.files_on(to, place, owner.slot).is_none()
            && sched.newest_files(place.0, place.1, owner.slot) > *epoch;
        if !passed_on {
            return None;
        }
        self.files.remove(&owner.hash());
        let what = What::PutBy { reason: "the slot went on with newer ones elsewhere" };
        Some(Order { owner: owner.clone(), what })
    }

    /// Old copies of these slots lie beside what pods have here.
    pub fn remember_old(&mut self, owners: impl IntoIterator<Item = Owner>) {
        for owner in owners {
            self.moves.old.entry(owner.hash()).or_insert((owner, None));
        }
    }

    /// What a drain wants, what may not have been heard, copies, and old ones that go.
    pub fn tick(&mut self, drains: bool, view: &impl View) -> Vec<Due> {
        let now_us = view.now_us();
        let mut due = Vec::new();
        self.moves.failed.retain(|_, (at, _)| *at > now_us);
        if now_us >= self.moves.sweep_us {
            self.moves.sweep_us = now_us + SWEEP_US;
            let owner = Owner { namespace: String::new(), app: String::new(), slot: 0 };
            due.push(Due::Order(Order { owner, what: What::Sweep }));
        }
        for (hash, held) in self.files.iter() {
            if self.moves.leaving.contains_key(hash) || self.moves.failed.contains_key(hash) {
                continue;
            }
            let Owner { namespace, app, slot } = &held.owner;
            match &held.moved {
                None if drains => {
                    let wanted = view.sched().spec_of(namespace, app);
                    if wanted.is_some_and(|spec| *slot < spec.replicas) {
                        due.push(Due::Move(held.owner.clone()));
                    }
                }
                None => {}
                Some((to, _)) if to.is_empty() => {}
                Some((to, epoch)) => {
                    let there = view.sched().files_on(to, (namespace, app), *slot);
                    if there.is_none_or(|there| there.epoch < *epoch) {
                        let what = What::Tell { to: to.clone(), epoch: *epoch };
                        due.push(Due::Order(Order { owner: held.owner.clone(), what }));
                        self.moves.failed.insert(*hash, (now_us + TELL_US, String::new()));
                    }
                }
            }
        }
        let old = self.outlived(view).into_iter();
        due.extend(old.map(|owner| Due::Order(Order { owner, what: What::Discard })));
        if !drains {
            due.extend(self.copy_due(view));
        }
        due
    }

    /// The slots whose old copies here go: they have been ready with newer files for a while.
    fn outlived(&mut self, view: &impl View) -> Vec<Owner> {
        let now_us = view.now_us();
        for held in self.files.values().filter(|held| held.moved.is_some()) {
            let owner = held.owner.clone();
            self.moves.old.entry(owner.hash()).or_insert((owner, None));
        }
        let mut gone = Vec::new();
        for (hash, (owner, ready_us)) in &mut self.moves.old {
            let held = self.files.get(hash);
            let lives_here = held.is_some_and(|held| held.moved.is_none());
            let serves = |r: &ClaimRecord| {
                r.ready && Owner::of(r) == *owner && (r.node != self.name || lives_here)
            };
            let under_way =
                self.moves.leaving.contains_key(hash) || self.moves.failed.contains_key(hash);
            if under_way || !view.sched().claims().any(|(_, r)| serves(r)) {
                *ready_us = None;
            } else if now_us >= *ready_us.get_or_insert(now_us) + STAY_US {
                gone.push((*hash, owner.clone()));
            }
        }
        for (hash, _) in &gone {
            self.moves.old.remove(hash);
            if self.files.get(hash).is_some_and(|held| held.moved.is_some()) {
                self.files.remove(hash);
            }
        }
        gone.into_iter().map(|(_, owner)| owner).collect()
    }
}

/// Why a slot does not start where its files were.
#[must_use]
pub fn moved_words(to: &str) -> String {
    if to.is_empty() {
        return "its files here are in a state that only a later build knows: upgrade this node, or go on with them as they are by `quelea volume restore APP.SLOT --from NODE`, or without them by `quelea volume abandon APP.SLOT`".into();
    }
    format!("its files were moved to {to}: it starts there")
}

fn place(owner: &Owner) -> (&str, &str) {
    (&owner.namespace, &owner.app)
}

/// The node that has newer files than these, which look like the slot's own: they are kept, never merged.
fn newer_than(name: &str, held: &LocalVolume, view: &impl View) -> Option<String> {
    let holders = view.sched().holders(place(&held.owner), held.owner.slot);
    let (node, files) = holders.max_by_key(|(_, files)| files.epoch)?;
    (files.epoch > held.epoch && node != name).then(|| node.to_owned())
}
