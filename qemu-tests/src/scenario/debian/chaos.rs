//! A small company's stack under load, with one seeded fault after the other.

mod clients;
mod faults;
mod ledger;
mod stack;
mod timeline;

use std::collections::BTreeSet;
use std::fs;
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use rand::rngs::SmallRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use self::clients::Clients;
use self::faults::{DATABASE_POWER_CUT, Effect, FAULTS, Target};
use self::ledger::{Incident, Ledger, Service, Verdict};
use super::servers::{ALL, Servers};
use super::{operator_home, with_servers};
use crate::Env;
use crate::cluster::name;
use crate::figures::Figure;
use crate::scenario::Outcome;

/// The share of requests that may be lost while a replica lives.
const LOST_PER_10_000_MAX: f64 = 1.0;
/// The timeline has all of them.
const FAILURES_SHOWN: usize = 30;
/// Between the recovery from one fault and the next.
const CALM: Duration = Duration::from_secs(5);

pub(in crate::scenario) fn run(env: &Env, test: &str) -> Result<Outcome> {
    let names = FAULTS.map(|fault| fault.name);
    let is_known = |name: &String| names.contains(&name.as_str());
    ensure!(env.options.only.iter().all(is_known), "the faults are {names:?}");
    let dir = operator_home(env, test)?;
    stack::prepare(&dir)?;
    with_servers(env, &dir, &[abi::Arch::Amd64; ALL.len()], |servers| {
        stack::deploy(servers)?;
        let clients = Clients::new(&dir);
        let mut incidents = Vec::new();
        let survived = thread::scope(|scope| {
            scope.spawn(|| clients.run());
            let survived = inject(env, servers, &clients, &mut incidents);
            clients.stop();
            survived
        });
        let ledger = Ledger { requests: clients.into_requests(), incidents };
        let path = env.cache.with_file_name(format!("chaos-{}.svg", env.seed));
        fs::write(&path, timeline::svg(&ledger)).context("write the timeline")?;
        eprintln!("     timeline: {}", path.display());
        ledger.failures().iter().take(FAILURES_SHOWN).for_each(|line| eprintln!("     {line}"));
        survived?;
        let figures = figures(&ledger, &dir)?;
        if figures.iter().any(|figure| !figure.pass) {
            figures.iter().for_each(|figure| println!("{}", figure.line()));
            anyhow::bail!("a goal is missed");
        }
        Ok(figures)
    })
}

/// Deals the faults like a deck of cards, so that a long enough run has every kind.
fn inject(
    env: &Env,
    servers: &Servers,
    clients: &Clients,
    incidents: &mut Vec<Incident>,
) -> Result<()> {
    let (mut rng, only) = (SmallRng::seed_from_u64(env.seed), &env.options.only);
    let mut deck = Vec::new();
    while clients.now() < Duration::from_secs(60 * env.options.minutes) {
        thread::sleep(CALM);
        if deck.is_empty() {
            let is_chosen = |name| only.is_empty() || only.iter().any(|wanted| wanted == name);
            deck.extend(FAULTS.iter().filter(|fault| is_chosen(fault.name)));
            deck.shuffle(&mut rng);
        }
        let fault = deck.pop().context("no fault")?;
        let (node, seconds) = (rng.random_range(0..ALL.len()), rng.random_range(5..25));
        let database = stack::healthy(servers)?;
        let database = ALL.into_iter().find(|n| name(*n) == database).context("no such node")?;
        let node = if fault.name == DATABASE_POWER_CUT { database } else { node };
        // A load balancer stops sending to a machine that is gone.
        clients.avoid(matches!(fault.effect, Effect::Cut | Effect::Shutdown).then_some(node));
        let began = clients.now();
        let injected = (fault.inject)(&Target { servers, node, seconds });
        let recovered = injected.and_then(|()| stack::healthy(servers));
        clients.avoid(None);
        let incident = Incident {
            fault: fault.name,
            node: (fault.effect != Effect::Everywhere).then_some(node),
            span: began..clients.now(),
            is_abrupt: fault.effect == Effect::Cut,
            stops_database: fault.stops_database(node == database),
        };
        eprintln!("     {incident}");
        incidents.push(incident);
        recovered.context(fault.name)?;
    }
    Ok(())
}

fn figures(ledger: &Ledger, dir: &std::path::Path) -> Result<Vec<Figure>> {
    let rows = clients::sql(dir, 0, "select id from orders").map_err(anyhow::Error::msg)?;
    let stored: BTreeSet<u64> = rows.lines().map(str::parse).collect::<Result<_, _>>()?;
    let acknowledged: Vec<u64> = ledger.acknowledged(Service::Database).collect();
    ensure!(!acknowledged.is_empty(), "no write was acknowledged");
    let missing = acknowledged.iter().filter(|id| !stored.contains(id)).count();
    let runs = clients::sql(dir, 0, "select count(*) from reports").map_err(anyhow::Error::msg)?;
    let lost = ledger.count(Verdict::Lost) as f64 * 10_000.0 / ledger.requests.len() as f64;
    let lower = |metric, value, unit, goal| Figure::lower("chaos", metric, value, unit, goal);
    let higher =
        |metric, value, unit| Figure { better: "higher", ..lower(metric, value, unit, None) };
    Ok(vec![
        higher("faults", ledger.incidents.len() as f64, "faults"),
        higher("requests", ledger.requests.len() as f64, "requests"),
        higher("writes_acknowledged", acknowledged.len() as f64, "rows"),
        higher("cron_runs", runs.trim().parse()?, "runs"),
        lower("acknowledged_writes_lost", missing as f64, "rows", Some(0.0)),
        lower("requests_lost", lost, "per 10,000", Some(LOST_PER_10_000_MAX)),
        lower("requests_hung", ledger.count(Verdict::Hung) as f64, "requests", Some(0.0)),
        lower("requests_interrupted", ledger.count(Verdict::Interrupted) as f64, "requests", None),
        lower(
            "requests_without_replica",
            ledger.count(Verdict::NoReplica) as f64,
            "requests",
            None,
        ),
    ])
}
