//! Rules 1 and 2: acknowledged writes stay, and a volume has one writer.

use std::collections::{BTreeMap, BTreeSet};

use super::{Verdict, require};
use crate::step::{Action, VolumeVerb};
use crate::view::{Access, End, Pod, Turn, View, Writes};

#[derive(Default)]
pub(super) struct Ledger {
    volumes: BTreeMap<String, Account>,
    /// The operator has passed `--force writers` in this step.
    may_share: bool,
}

#[derive(Default)]
struct Account {
    acknowledged: Writes,
    /// The processes that have opened its current data, in that order.
    writers: Vec<Pod>,
    /// Pairs of apps that the operator wants on it together.
    partners: BTreeSet<(String, String)>,
    /// The losses that the operator has chosen, and that have yet to be seen.
    choices: Vec<Choice>,
    /// Where it was last seen; `None` if it is deleted or that disk is lost.
    node: Option<String>,
    /// It was once idle and empty, so a copy of it may be empty too.
    was_empty: bool,
}

#[derive(PartialEq)]
enum Choice {
    Empty,
    OlderCopy,
    Archive(Writes),
}

/// Counts the writes that are not found.
pub(super) fn missing(expected: &Writes, found: &Writes) -> u64 {
    let lacks = |(id, count): (&u64, &u64)| count.saturating_sub(*found.get(id).unwrap_or(&0));
    expected.iter().map(lacks).sum()
}

impl Account {
    fn check(&self, name: &str, found: &Writes, place: &str) -> Verdict {
        let lost = missing(&self.acknowledged, found);
        let is_chosen = self.choices.iter().any(|choice| match choice {
            Choice::Empty => found.is_empty(),
            Choice::OlderCopy => self.was_empty || !found.is_empty(),
            Choice::Archive(writes) => writes == found,
        });
        let (rule, kind) = if found.is_empty() { (2, "empty-volume") } else { (1, "lost-writes") };
        let detail = format_args!("volume {name} lacks {lost} acknowledged writes {place}");
        require(lost == 0 || is_chosen, rule, kind, detail)
    }

    /// Replicas share their app's named volumes, but a replica never runs twice.
    fn may_join(&self, one: &Pod, other: &Pod) -> bool {
        match one.app == other.app {
            true => one.slot != other.slot,
            false => self.partners.contains(&(one.app.clone(), other.app.clone())),
        }
    }

    fn pair(&mut self, one: &str, other: &str) {
        self.partners.extend([(one.into(), other.into()), (other.into(), one.into())]);
    }
}

impl Ledger {
    pub(super) fn permit(&mut self, turn: &Turn) {
        self.may_share |= turn.consents_to("writers");
        if let Action::Run { project, .. } = &turn.action {
            for (app, service) in &project.services {
                let Some(volume) = service.named_volume() else { continue };
                let account = self.volumes.entry(volume.into()).or_default();
                let others = project.services.iter().filter(|(_, it)| it.volume == service.volume);
                others.for_each(|(other, _)| account.pair(app, other));
            }
        }
        let Action::Volume(name, verb) = &turn.action else { return };
        let account = self.volumes.entry(name.clone()).or_default();
        account.choices.push(match verb {
            VolumeVerb::Abandon | VolumeVerb::Remove => {
                account.node = None;
                Choice::Empty
            }
            VolumeVerb::Restore(Some(_))
            | VolumeVerb::RestoreLatest
            | VolumeVerb::RestoreSource(_) => Choice::OlderCopy,
            VolumeVerb::Import { replace } if *replace || account.node.is_none() => {
                Choice::Archive(turn.archive.clone())
            }
            VolumeVerb::Restore(None) if turn.end == End::Success => {
                return account.choices.retain(|choice| *choice != Choice::Empty);
            }
            _ => return,
        });
    }

    pub(super) fn lose_disk(&mut self, node: &str) {
        self.volumes.values_mut().for_each(|it| drop(it.node.take_if(|own| own == node)));
    }

    pub(super) fn access(&mut self, pod: &Pod, access: &Access) -> Verdict {
        let Some(name) = &pod.volume else { return Ok(()) };
        let account = self.volumes.entry(name.clone()).or_default();
        let rival = match access {
            Access::Open { found, is_alone: true } => {
                let place = format!("when {}.{} starts on {}", pod.app, pod.slot, pod.node);
                account.check(name, found, &place)?;
                account.acknowledged.clone_from(found);
                account.node = Some(pod.node.clone());
                if !account.choices.is_empty() {
                    account.writers.retain(|it| it.node == pod.node);
                }
                None
            }
            // The other writer may have gone on since this one has read the volume.
            Access::Open { is_alone: false, .. } => {
                if self.may_share {
                    account.writers.clone().iter().for_each(|it| account.pair(&it.app, &pod.app));
                }
                let has_partner = account.writers.iter().any(|it| account.may_join(it, pod));
                account.writers.last().filter(|_| !has_partner)
            }
            // The operator has given its copy up. `check` requires that the process ends.
            Access::Write(_) if !account.writers.contains(pod) => None,
            Access::Write(number) => {
                account.acknowledged.insert(pod.id, *number);
                let mut later = account.writers.iter().rev().take_while(|it| it.id != pod.id);
                later.find(|it| it.node != pod.node || !account.may_join(it, pod))
            }
        };
        if let Some(rival) = rival {
            let [a, b] = [rival, pod].map(|it| format!("{}.{} on {}", it.app, it.slot, it.node));
            let kind = if rival.node == pod.node { "two-writers" } else { "two-copies-written" };
            return require(false, 2, kind, format_args!("{a} and {b} both write to {name}"));
        }
        if matches!(access, Access::Open { .. }) {
            account.writers.push(pod.clone());
        }
        Ok(())
    }

    pub(super) fn check(&self, now: &View) -> Verdict {
        for (name, account) in &self.volumes {
            if let Some(volume) = now.volumes.get(name) {
                account.check(name, &volume.writes, &format!("on the disk of {}", volume.node))?;
                let mut pods = now.pods.iter().filter(|pod| pod.volume.as_ref() == Some(name));
                let detail = format_args!("a pod writes to an outdated copy of {name}");
                require(pods.all(|pod| pod.node == volume.node), 2, "two-copies-written", detail)?;
            } else if let Some(node) = &account.node {
                let detail = format_args!("volume {name} was on {node}, and is no longer listed");
                require(now.off.contains(node), 1, "lost-volume", detail)?;
            }
        }
        Ok(())
    }

    pub(super) fn commit(&mut self, now: &View) {
        // A second writer with consent may still be waiting for its node.
        self.may_share &= !now.is_calm();
        for (name, volume) in &now.volumes {
            let account = self.volumes.entry(name.clone()).or_default();
            account.was_empty |= volume.writes.is_empty();
            let is_replaced = missing(&account.acknowledged, &volume.writes) > 0;
            if is_replaced || now.pods.iter().any(|pod| pod.volume.as_ref() == Some(name)) {
                account.choices.clear();
            }
            // The disk may also have writes whose reports are still to be checked.
            for (id, count) in &mut account.acknowledged {
                *count = (*count).min(*volume.writes.get(id).unwrap_or(&0));
            }
            account.node = account.choices.is_empty().then(|| volume.node.clone());
        }
    }
}
