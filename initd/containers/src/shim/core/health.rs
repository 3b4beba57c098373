//! Schedules a container's probes, counts their consecutive results and derives readiness.

use super::{CHECKS, Output, ProbeKind, State, Supervisor, us};
use crate::pod::{Kind, Probe};

/// Until a container is first ready, it is probed more often than the spec says: at this interval,
/// doubling each time.
const EAGER_US: u64 = 10_000;
/// Most containers are ready by then. For the others, the reason is reported.
pub(super) const REPORT_AFTER_US: u64 = 3_000_000;
/// A changed reason is reported after this interval, which then doubles, because each report is
/// gossiped to the whole cluster.
pub(super) const REPORT_EVERY_US: u64 = 10_000_000;
const TELL_EVERY_MAX_US: u64 = 300_000_000;

/// One check of a container.
#[derive(Debug, Clone)]
pub(super) struct Health {
    probe: Probe,
    good: bool,
    /// Consecutive results that contradict the current verdict.
    streak: u32,
    /// When the next check starts, or when the running one times out.
    pub(super) at_us: u64,
    pub(super) running: bool,
    /// Current eager interval; zero once the container was ready.
    eager_us: u64,
}

impl Health {
    pub(super) fn new(probe: &Probe, probe_kind: ProbeKind, now_us: u64) -> Self {
        let eager_us = if probe_kind == ProbeKind::Live { 0 } else { EAGER_US };
        let wait = if probe_kind == ProbeKind::Live { us(probe.every_ms) } else { 0 };
        let wait = wait.max(us(probe.delay_ms));
        let probe = probe.clone();
        Self {
            probe,
            good: probe_kind == ProbeKind::Live,
            streak: 0,
            at_us: now_us + wait,
            running: false,
            eager_us,
        }
    }

    /// Records a result, and returns whether the verdict changed.
    fn result(&mut self, ok: bool, now_us: u64, in_grace: bool) -> bool {
        self.running = false;
        let every = us(self.probe.every_ms);
        // Several successes have to span the time that the spec says.
        let wait = if self.eager_us > 0 && !ok { self.eager_us.min(every) } else { every };
        self.eager_us = (self.eager_us * 2).min(every);
        self.at_us = now_us + wait;
        if ok == self.good || (!ok && in_grace) {
            self.streak = 0;
            return false;
        }
        self.streak += 1;
        let need = if ok { self.probe.successes } else { self.probe.failures };
        if self.streak < need {
            return false;
        }
        self.streak = 0;
        self.good = ok;
        if ok {
            self.eager_us = 0;
            self.at_us = now_us + every;
        }
        true
    }
}

impl Supervisor {
    /// Starts the regular probes, once the container runs and any startup probe has passed.
    pub(super) fn come_up(&mut self, i: usize, now_us: u64, out: &mut Vec<Output>) {
        let Some(c) = self.containers.get_mut(i) else { return };
        let health = |p: &Option<Probe>, w| p.as_ref().map(|p| Health::new(p, w, now_us));
        c.checks = [
            health(&c.ready_probe, ProbeKind::Ready),
            health(&c.live_probe, ProbeKind::Live),
            None,
            health(&c.primary_probe, ProbeKind::Primary),
        ];
        if c.ready_probe.is_none() && c.ready_at_us.is_none() {
            self.set_ready(i, true, out);
        }
    }

    pub(super) fn checked(
        &mut self,
        i: usize,
        probe_kind: ProbeKind,
        ok: bool,
        now_us: u64,
        out: &mut Vec<Output>,
    ) {
        let Some(c) = self.containers.get(i) else { return };
        let asked =
            c.checks.get(probe_kind as usize).and_then(Option::as_ref).is_some_and(|h| h.running);
        let was_ready = c.ready;
        self.judge(i, probe_kind, ok, now_us, out);
        let Some(c) = self.containers.get_mut(i) else { return };
        let keeps = !ok && asked && matches!(probe_kind, ProbeKind::Ready | ProbeKind::Start);
        if !keeps || c.ready || !matches!(c.state, State::Running { .. }) {
            return;
        }
        if was_ready {
            (c.report_at_us, c.report_wait_us) = (now_us, REPORT_EVERY_US);
        }
        if c.report_at_us <= now_us {
            c.report_at_us = now_us + c.report_wait_us;
            c.report_wait_us = (c.report_wait_us * 2).min(TELL_EVERY_MAX_US);
            out.push(Output::NotReady(i, probe_kind));
        }
    }

    fn judge(
        &mut self,
        i: usize,
        probe_kind: ProbeKind,
        ok: bool,
        now_us: u64,
        out: &mut Vec<Output>,
    ) {
        let Some(c) = self.containers.get_mut(i) else { return };
        let State::Running { since_us } = c.state else { return };
        let Some(h) = c.checks.get_mut(probe_kind as usize).and_then(Option::as_mut) else {
            return;
        };
        if !h.running {
            return;
        }
        // The startup probe has a fixed time span, regardless of how often it runs.
        let span_us = us(h.probe.every_ms).saturating_mul(u64::from(h.probe.failures));
        let counted_us = since_us + us(h.probe.start_grace_ms);
        let too_late = probe_kind == ProbeKind::Start && !ok && now_us >= counted_us + span_us;
        let in_grace = now_us < counted_us;
        if !h.result(ok, now_us, in_grace) && !too_late {
            return;
        }
        match probe_kind {
            ProbeKind::Start if ok => self.come_up(i, now_us, out),
            ProbeKind::Start => self.give_up(i, probe_kind, now_us, out),
            ProbeKind::Ready => self.set_ready(i, ok, out),
            ProbeKind::Live if !ok => self.give_up(i, probe_kind, now_us, out),
            ProbeKind::Live | ProbeKind::Hook => {}
            ProbeKind::Primary => c.primary = ok,
        }
    }

    /// Reports changes of the primary status, counting only running containers.
    pub(super) fn report_primary(&mut self, out: &mut Vec<Output>) {
        let says = |c: &super::Container| c.primary && matches!(c.state, State::Running { .. });
        let now = !self.stopping && self.containers.iter().any(says);
        if std::mem::replace(&mut self.primary, now) != now {
            out.push(Output::Primary(now));
        }
    }

    /// Stops an unhealthy container; its exit counts as a failure.
    pub(super) fn give_up(
        &mut self,
        i: usize,
        probe_kind: ProbeKind,
        now_us: u64,
        out: &mut Vec<Output>,
    ) {
        if let Some(c) = self.containers.get_mut(i) {
            c.unhealthy = true;
        }
        out.push(Output::Unhealthy(i, probe_kind));
        self.stop_one(i, now_us, out);
    }

    pub(super) fn set_ready(&mut self, i: usize, ready: bool, out: &mut Vec<Output>) {
        let Some(c) = self.containers.get_mut(i) else { return };
        if c.ready != ready {
            c.ready = ready;
            let pod_ready = self.compute_pod_ready();
            self.pod_ready = pod_ready;
            out.push(Output::Ready { container: i, ready, pod_ready });
        }
    }

    pub(super) fn compute_pod_ready(&self) -> bool {
        // A one-shot container beside a server does not keep the pod unready.
        !self.stopping
            && !self.mains_done()
            && self
                .containers
                .iter()
                .filter(|c| c.kind == Kind::Main && !c.completed)
                .all(|c| c.ready && matches!(c.state, State::Running { .. }))
    }

    /// A stop takes readiness away at once, so that traffic goes elsewhere while the containers
    /// finish.
    pub(super) fn report_pod_ready(&mut self, out: &mut Vec<Output>) {
        let now = self.compute_pod_ready();
        if self.pod_ready != now {
            self.pod_ready = now;
            if let Some(i) = self.containers.iter().position(|c| c.kind == Kind::Main) {
                let ready = self.containers.get(i).is_some_and(|c| c.ready);
                out.push(Output::Ready { container: i, ready, pod_ready: now });
            }
        }
    }

    pub(super) fn checks_due(&mut self, i: usize, now_us: u64, out: &mut Vec<Output>) {
        for probe_kind in CHECKS {
            let Some(c) = self.containers.get_mut(i) else { return };
            let Some(h) = c.checks.get_mut(probe_kind as usize).and_then(Option::as_mut) else {
                continue;
            };
            if h.at_us > now_us {
                continue;
            }
            if h.running {
                out.push(Output::CheckTimedOut(i, probe_kind));
                self.checked(i, probe_kind, false, now_us, out);
            } else {
                h.running = true;
                h.at_us = now_us + us(h.probe.timeout_ms);
                out.push(Output::Check(i, probe_kind));
            }
        }
    }
}
