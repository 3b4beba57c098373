//! Waits until apps and replicated volumes can spare a node, and then gives the order that takes
//! it down. The request is a lease, so an interrupted command changes nothing for long.

use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use client::types::{Availability, Node};
use client::{Endpoint, full, routes};
use compact::{BTreeMap, BTreeSet};
use futures_util::future::join_all;
use hyper::Method;
use sched::record::REBOOT;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use super::POLL_INTERVAL;
use super::select::names;
use ops_context::context::Context;

const LEASE_S: u64 = 15;
const RENEW_INTERVAL: Duration = Duration::from_secs(3);
/// Even twice this leaves time for another request within the lease.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The planned absence of a node that is to come back by itself.
const REBOOT_AWAY_S: u64 = 15 * 60;
/// An order may hold a copy of a boot image in memory. Further ones wait.
const ORDERS_MAX: usize = 4;
/// A short wait is normal, and not worth a line.
const REPORT_AFTER: Duration = Duration::from_secs(1);

/// The operator's options for taking nodes down.
#[derive(Clone, Copy, Debug)]
pub struct Terms {
    /// `--for`.
    pub away_s: Option<u64>,
    /// Disruption budgets are ignored.
    pub force: bool,
    /// For each wait.
    pub timeout_s: u64,
}

/// Lets the nodes of one command, or of one wave, go down.
pub struct Gate {
    pub terms: Terms,
    default_away_s: Option<u64>,
    /// The lease from the order on, if that can take effect after the command has ended.
    order_lease_s: Option<u64>,
    down_max: usize,
    /// The nodes that have passed and are not back.
    down: RefCell<BTreeSet<String>>,
    is_closed: Cell<bool>,
    orders: Semaphore,
}

/// Another node of the wave has failed, so this one was left alone.
#[derive(Debug, thiserror::Error)]
#[error("the command stops because another node has failed")]
pub struct GateClosed;

impl Gate {
    /// For nodes that come back by themselves.
    #[must_use]
    pub fn for_reboot(terms: Terms) -> Self {
        Self { default_away_s: Some(REBOOT_AWAY_S), ..Self::for_poweroff(terms) }
    }

    /// For nodes that stay away.
    #[must_use]
    pub fn for_poweroff(terms: Terms) -> Self {
        Self {
            terms,
            default_away_s: None,
            order_lease_s: None,
            down_max: usize::MAX,
            down: RefCell::default(),
            is_closed: Cell::new(false),
            orders: Semaphore::new(ORDERS_MAX),
        }
    }

    /// For a wave of which at most `down_max` nodes are down at once.
    #[must_use]
    pub fn for_wave(terms: Terms, down_max: usize) -> Self {
        Self { down_max, ..Self::for_reboot(terms) }
    }

    /// For an order that may take effect this much later, even if the command is interrupted.
    #[must_use]
    pub fn with_late_order(self, seconds: u64) -> Self {
        Self { order_lease_s: Some(seconds), ..self }
    }

    /// A node's turn has ended. After a failure no further node passes.
    pub fn end_turn(&self, name: &str, is_success: bool) {
        self.down.borrow_mut().remove(name);
        self.is_closed.set(self.is_closed.get() || !is_success);
    }

    /// Gives `order` once the node is cleared, and holds the lease until the order has returned.
    ///
    /// # Errors
    /// The node is not cleared in time, or the order fails. The request is then withdrawn.
    pub async fn pass<T>(
        &self,
        context: &Context,
        node: &Node,
        order: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        self.pass_together(context, std::slice::from_ref(node), order).await
    }

    /// As [`Self::pass`], once all of these nodes are cleared at the same time.
    pub async fn pass_together<T>(
        &self,
        context: &Context,
        nodes: &[Node],
        order: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        check_absence(nodes, self.terms.away_s)?;
        let mut leases = Vec::new();
        for node in nodes {
            if node.has_gate {
                leases.push(Lease { node: &node.name, endpoint: context.reach(&node.name).await? });
            } else if !self.terms.force {
                context.note(format!(
                    "node {} runs quelead {}, which asks no disruption budget before it goes down",
                    node.name, node.version
                ));
            }
        }
        let work = async {
            self.request(&leases, LEASE_S).await?;
            let turn = async {
                self.await_turn(context, nodes, &leases).await?;
                let permit = self.orders.acquire().await?;
                ensure!(!self.is_closed.get(), GateClosed);
                Ok(permit)
            };
            let Some(lease_s) = self.order_lease_s else {
                let pass = async {
                    let _permit = turn.await?;
                    Box::pin(order).await
                };
                return self.renewing(&leases, pass).await;
            };
            let _permit = self.renewing(&leases, turn).await?;
            self.request(&leases, lease_s).await?;
            Box::pin(order).await
        };
        let result = Box::pin(work).await;
        if result.is_err() {
            // Where this fails, the lease runs out.
            let _ = self.request(&leases, 0).await;
        }
        result
    }

    async fn request(&self, leases: &[Lease<'_>], lease_s: u64) -> Result<()> {
        let wish = Availability {
            wish: REBOOT.into(),
            away_s: self.terms.away_s.or(self.default_away_s).filter(|_| lease_s > 0),
            lease_s: Some(lease_s),
            force: self.terms.force,
            ..Availability::default()
        };
        join_all(leases.iter().map(|lease| lease.put(&wish))).await.into_iter().collect()
    }

    async fn renewing<T>(&self, leases: &[Lease<'_>], work: impl Future<Output = T>) -> T {
        tokio::select! {
            result = work => result,
            _ = join_all(leases.chunks(1).map(|lease| self.renew(lease))), if !leases.is_empty()
                => unreachable!("renewals never end"),
        }
    }

    async fn renew(&self, leases: &[Lease<'_>]) {
        loop {
            sleep(RENEW_INTERVAL).await;
            // A node that does not answer is not cleared, and the wait reports that.
            let _ = self.request(leases, LEASE_S).await;
        }
    }

    async fn await_turn(
        &self,
        context: &Context,
        nodes: &[Node],
        leases: &[Lease<'_>],
    ) -> Result<()> {
        let asked = if self.terms.force { &[] } else { leases };
        let (start, mut idle_since) = (Instant::now(), Instant::now());
        let mut reporter = WaitReporter::default();
        loop {
            let answers = join_all(asked.iter().map(|it| wait_of(&it.endpoint, it.node))).await;
            let waits = asked.iter().zip(answers).filter_map(|(it, wait)| Some((it.node, wait?)));
            let waits = Vec::from_iter(waits);
            ensure!(!self.is_closed.get(), GateClosed);
            let down = self.down.borrow().len();
            if waits.is_empty() && down < self.down_max {
                self.down.borrow_mut().extend(nodes.iter().map(|node| node.name.clone()));
                return Ok(());
            }
            if start.elapsed() > REPORT_AFTER {
                waits.iter().for_each(|(node, wait)| reporter.report(context, node, wait));
            }
            // The nodes that are down have timeouts of their own, and their return may clear these.
            if down > 0 {
                idle_since = Instant::now();
            } else if idle_since.elapsed().as_secs() >= self.terms.timeout_s.max(1) {
                let timeout_s = self.terms.timeout_s;
                let lines = waits.iter().map(|(node, wait)| {
                    format!("node {node} cannot go down after {timeout_s} s: {}", or_moving(wait))
                });
                bail!(
                    "{}\n  the request for {} is withdrawn; repeat it later, or give --force to ignore disruption budgets",
                    Vec::from_iter(lines).join("\n  "),
                    names(nodes)
                );
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// A node's request to go down.
struct Lease<'a> {
    node: &'a str,
    endpoint: Endpoint,
}

impl Lease<'_> {
    async fn put(&self, wish: &Availability) -> Result<()> {
        let (path, body) = (routes::availability(), full(serde_json::to_vec(wish)?));
        let request = self.endpoint.json::<Availability>(Method::PUT, &path, body);
        let answer = timeout(2 * REQUEST_TIMEOUT, request).await;
        answer.with_context(|| format!("node {} does not answer", self.node))??;
        Ok(())
    }
}

/// What a node waits for, by its own view: `None` once it is cleared, empty if it names nothing.
pub(super) async fn wait_of(endpoint: &Endpoint, name: &str) -> Option<String> {
    match timeout(REQUEST_TIMEOUT, endpoint.get::<Node>(&routes::node(name))).await {
        Ok(Ok(node)) => (!node.cleared).then_some(node.waits_for),
        Ok(Err(_)) | Err(_) => Some("it does not answer".into()),
    }
}

fn or_moving(wait: &str) -> &str {
    if wait.is_empty() { "its pods have not moved yet; see `quelea why APP`" } else { wait }
}

/// Prints what nodes wait for, whenever that changes.
#[derive(Default)]
pub(super) struct WaitReporter(BTreeMap<String, String>);

impl WaitReporter {
    pub(super) fn report(&mut self, context: &Context, node: &str, wait: &str) {
        if !wait.is_empty() && self.0.insert(node.into(), wait.into()).as_deref() != Some(wait) {
            context.note(format!("node {node} waits: {wait}"));
        }
    }
}

/// Refuses `--for` for nodes that would ignore it.
pub fn check_absence(nodes: &[Node], away_s: Option<u64>) -> Result<()> {
    if let Some(node) = nodes.iter().find(|node| !node.has_gate && away_s.is_some()) {
        bail!(
            "node {} runs quelead {}, which cannot plan an absence; upgrade it, or leave out --for",
            node.name,
            node.version
        );
    }
    Ok(())
}
