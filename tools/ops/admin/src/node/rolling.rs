//! Takes nodes down and back up, in the waves that [`super::waves`] chooses.

use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use client::types::{Node, Nodes};
use futures_util::future::join_all;

use super::gate::{self, Gate, GateClosed, Terms};
use super::health::{self, Baseline};
use super::select::{self, names};
use super::waves::{Kind, Plan, Wave};
use ops_context::context::Context;
use ops_deploy::list;

/// What a rolling operation does to each node.
pub(crate) trait Step {
    const KIND: Kind;
    /// For messages: `upgraded`.
    const DONE: &str;

    /// Takes a node through the gate, and returns it once it is back.
    async fn run(&self, context: &Context, node: &Node, gate: &Gate) -> Result<Node>;

    /// Whether the node needs a wave of its own.
    async fn needs_own_wave(&self, _context: &Context, _node: &Node) -> Result<bool> {
        Ok(false)
    }
}

const REGARDLESS: &str = "--force goes on regardless";

/// Runs `step` on each node that is up at its turn, and returns those nodes as they are afterwards.
/// `done` are the nodes that an earlier command has finished.
///
/// # Errors
/// A step has failed, or apps have not recovered from it. Steps under way are completed first.
pub(crate) async fn run<S: Step>(
    context: &Context,
    step: &S,
    due: &[Node],
    done: &[Node],
    terms: Terms,
) -> Result<Vec<Node>> {
    gate::check_absence(due, terms.away_s)?;
    let is_strict = health::report_older(context, due) && !terms.force;
    if is_strict {
        let check = health::check(context, REGARDLESS, &[]).await;
        check.with_context(|| format!("no node was {}", S::DONE))?;
    }
    let plan = Plan::new(S::KIND, due.iter().map(|node| node.name.clone()));
    let mut rollout = Rollout { step, terms, is_strict, plan, back: Vec::new() };
    if let Err(error) = Box::pin(rollout.all_waves(context)).await {
        let rest = due.iter().filter(|node| rollout.plan.due.contains(&node.name));
        let (word, done, rest) = (S::DONE, names(done.iter().chain(&rollout.back)), names(rest));
        bail!("{error:#}\n  already {word}: {done}\n  not {word}: {rest}");
    }
    Ok(rollout.back)
}

struct Rollout<'a, S> {
    step: &'a S,
    terms: Terms,
    /// Some nodes have no gate, so the whole flock must be healthy between waves.
    is_strict: bool,
    plan: Plan,
    back: Vec<Node>,
}

impl<S: Step> Rollout<'_, S> {
    async fn all_waves(&mut self, context: &Context) -> Result<()> {
        let mut context = context.after_failover();
        loop {
            let Nodes { nodes, answered_by } = list::nodes(&context).await?;
            let Some(wave) = self.plan.next_wave(&nodes) else {
                let rest = nodes.iter().filter(|node| self.plan.due.contains(&node.name));
                rest.for_each(|node| select::report_passed_over(&context, node));
                return Ok(());
            };
            if self.separate(&context, &wave).await? {
                continue;
            }
            match context.away_from(&wave.nodes).await {
                Some(other) => context = other,
                None if self.plan.last.as_ref() == Some(&answered_by) => {}
                None => {
                    self.plan.last = Some(answered_by);
                    continue;
                }
            }
            self.one_wave(&context, &wave).await?;
        }
    }

    /// Finds the nodes that cannot share this wave. Returns whether there are any.
    async fn separate(&mut self, context: &Context, wave: &Wave) -> Result<bool> {
        let before = self.plan.alone.len();
        for node in wave.nodes.iter().filter(|_| wave.nodes.len() > 1) {
            if self.step.needs_own_wave(context, node).await? {
                self.plan.alone.insert(node.name.clone());
            }
        }
        Ok(self.plan.alone.len() > before)
    }

    async fn one_wave(&mut self, context: &Context, wave: &Wave) -> Result<()> {
        let baseline = Baseline::of(context, &wave.nodes).await?;
        let (gate, step) = (Gate::for_wave(self.terms, wave.down_max), self.step);
        context.note(format!("next: {}", names(&wave.nodes)));
        let turn = async |node: &Node| {
            let result = Box::pin(step.run(context, node, &gate)).await;
            gate.end_turn(&node.name, result.is_ok());
            result
        };
        let mut errors = Vec::new();
        for result in join_all(wave.nodes.iter().map(turn)).await {
            match result {
                Ok(node) => {
                    self.plan.finish(&node.name);
                    self.back.push(node);
                }
                Err(error) if error.is::<GateClosed>() => {}
                Err(error) => errors.push(format!("{error:#}")),
            }
        }
        if !errors.is_empty() {
            bail!("{}", errors.join("\n  "));
        }
        let timeout = Duration::from_secs(self.terms.timeout_s);
        let recovery = match (self.is_strict, self.terms.force) {
            (true, _) => health::wait(context, timeout, REGARDLESS, &[]).await,
            (false, false) => baseline.await_recovery(context, timeout, REGARDLESS).await,
            (false, true) => Ok(()),
        };
        recovery.with_context(|| health::unhealthy_since(&wave.nodes, S::DONE))
    }
}
