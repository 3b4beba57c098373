//! PostgreSQL on a replicated volume commits rows while one fault follows the other.

use std::collections::{BTreeMap, BTreeSet};
use std::thread::sleep;
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use images::cpio::Archive;
use rand::SeedableRng as _;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom as _;

use super::Rack;
use super::faults::{AGENT_KILLED, DRAIN, FAULTS, PRIMARY_POWER_CUT, SECONDARY_POWER_CUT};
use crate::Env;
use crate::cluster::{Builder, name};
use crate::figures::Figure;
use crate::pace::eventually;
use crate::scenario::data::{IMAGE, postgres};
use crate::scenario::{Outcome, operator::*};

pub(in crate::scenario) const AMCHECK: &str =
    "/pg/pg_amcheck -h /tmp -U postgres --install-missing --heapallindexed -d postgres";
pub(in crate::scenario) const PROGRAMS: &str = include_str!("database.sh");
const FAULTS_MIN: usize = 30;

pub(in crate::scenario) const CLIENT: &str = r#"app = "client"
place = { require = ["node == n1"] }
[[container]]
name = "c"
image = "pg"
command = ["/bin/writer"]
"#;

pub(in crate::scenario) fn database(app: &str, place: &str, replicas: u8) -> String {
    format!(
        r#"app = "{app}"
place = {{ require = ["{place}"] }}
update = {{ watch = "1s" }}
[[volume]]
name = "{app}"
kind = "named"
size = "256Mi"
replicas = {replicas}
fill = false
[[container]]
name = "db"
image = "pg"
user = "postgres"
command = ["/bin/database"]
mounts = [{{ volume = "{app}", path = "/data" }}]
stop = {{ signal = "INT", grace = "30s" }}
ready = {{ tcp = ":5432", every = "1s" }}
"#
    )
}

pub(super) struct Run {
    pub(super) rack: Rack,
    /// Every row that the client has seen committed.
    committed: BTreeSet<String>,
    /// When it saw them, in seconds since its machine started.
    pub(super) times: Vec<f64>,
}

impl Run {
    pub(super) fn new(rack: Rack) -> Self {
        Self { rack, committed: BTreeSet::new(), times: Vec::new() }
    }

    /// Reads what the client has acknowledged.
    pub(super) fn collect(&mut self) -> Result<()> {
        let lines = self.rack.lines("/bin/busybox sh /bin/writer", "/tmp/rows")?;
        let rows = lines.iter().filter_map(|line| line.split_once(' '));
        self.times = rows.clone().filter_map(|(_, time)| time.parse().ok()).collect();
        self.committed.extend(rows.map(|(id, _)| id.to_owned()));
        Ok(())
    }

    /// Waits for twenty more commits.
    pub(super) fn commits(&mut self) -> Result<()> {
        let _ = self.collect();
        let before = self.committed.len();
        eventually(seconds(180), "rows are committed", || {
            sleep(seconds(1));
            self.collect()?;
            ensure!(self.committed.len() >= before + 20, "{} rows", self.committed.len());
            Ok(())
        })
    }

    pub(super) fn in_database(&mut self, script: &str) -> Result<String> {
        self.rack.quelea(&["exec", "db.0", "--", "/bin/busybox", "sh", "-c", script])
    }

    fn sql(&mut self, statement: &str) -> Result<String> {
        let argv = ["exec", "client.0", "--", "/pg/psql", "-hdb", "-Upostgres", "-XAtc", statement];
        eventually(seconds(60), statement, || self.rack.quelea(&argv))
    }

    pub(super) fn check_rows(&mut self) -> Result<()> {
        self.collect()?;
        let stored = self.sql("select id from orders")?.lines().map(str::to_owned).collect();
        let lost = &self.committed - &stored;
        ensure!(lost.is_empty(), "committed rows are lost: {lost:?}");
        Ok(())
    }

    /// The longest time between two commits, from this one on.
    pub(super) fn longest_pause(&self, first: usize) -> f64 {
        let times = self.times.get(first.saturating_sub(1)..).unwrap_or_default();
        times.windows(2).map(|pair| pair[1] - pair[0]).fold(0.0, f64::max)
    }
}

fn start(builder: Builder<'_>, files: Archive) -> Result<Run> {
    let mut rack = Rack::start(builder.memory_mib(768), files, 2048)?;
    rack.quelea(&["image", "import", &format!("/{IMAGE}")])?;
    rack.deploy(&database("db", "node != n1", 2))?;
    Ok(Run::new(rack))
}

/// `--only` picks faults, and runs each once.
pub(in crate::scenario) fn faults(env: &Env, test: &str) -> Result<Outcome> {
    let names = FAULTS.map(|(name, _)| name);
    ensure!(env.options.only.iter().all(|it| names.contains(&&**it)), "the faults are {names:?}");
    let mut run = start(flock!(env, test, 3), postgres(env, test, PROGRAMS)?)?;
    let result = endure(env, test, &mut run);
    run.rack.finish(env, result)
}

fn endure(env: &Env, test: &str, run: &mut Run) -> Result<Vec<Figure>> {
    run.rack.deploy(CLIENT)?;
    // A pod that waits for its image would be part of the first failover.
    let (primary, _) = run.rack.healthy("db")?;
    run.rack.quelea(&["volume", "move", "db"]).with_context(|| name(primary))?;
    let (only, mut rng) = (&env.options.only, SmallRng::seed_from_u64(env.seed));
    let (start, mut deck, mut count) = (Instant::now(), Vec::new(), 0);
    let mut pauses: BTreeMap<&str, Vec<f64>> = BTreeMap::new();
    let faults_min = if only.is_empty() { FAULTS_MIN } else { only.len() };
    while count < faults_min
        || (only.is_empty() && start.elapsed().as_secs() < 60 * env.options.minutes)
    {
        if deck.is_empty() {
            // The timed ones come several times, for their medians.
            let all = FAULTS.iter().chain([0, 0, 0, 0, 1, 1, 2, 2, 3, 4].map(|at| &FAULTS[at]));
            let chosen = only.iter().filter_map(|it| FAULTS.iter().find(|(name, _)| name == it));
            deck = if only.is_empty() { all.collect() } else { chosen.collect() };
            deck.shuffle(&mut rng);
        }
        let (fault, inject) = deck.pop().context("no fault")?;
        let (primary, secondary) = run.rack.healthy("db")?;
        run.commits()?;
        let (first, began) = (run.times.len(), Instant::now());
        inject(run, primary, secondary).and_then(|()| run.commits()).context(*fault)?;
        let pause = run.longest_pause(first);
        run.check_rows().context(*fault)?;
        count += 1;
        let took = began.elapsed().as_secs();
        eprintln!("     {count} {fault} on {}: pause {pause:.1} s, {took} s in all", name(primary));
        pauses.entry(fault).or_default().push(pause);
    }
    run.rack.healthy("db")?;
    run.in_database(AMCHECK).context("pg_amcheck")?;
    let lower = |metric: &str, value, unit, goal| Figure::lower(test, metric, value, unit, goal);
    let higher = |metric, value| Figure { better: "higher", ..lower(metric, value, "", None) };
    // A lost row has failed the scenario.
    let mut figures = vec![
        higher("faults", count as f64),
        higher("commits", run.committed.len() as f64),
        lower("commits_lost", 0.0, "rows", Some(0.0)),
    ];
    let goals =
        [(PRIMARY_POWER_CUT, 30.0), (SECONDARY_POWER_CUT, 8.0), (DRAIN, 15.0), (AGENT_KILLED, 8.0)];
    for (fault, goal) in goals {
        let Some(all) = pauses.get_mut(fault) else { continue };
        all.sort_by(f64::total_cmp);
        let (kind, at) = if fault == PRIMARY_POWER_CUT {
            ("median", all.len() / 2)
        } else {
            ("longest", all.len() - 1)
        };
        figures.push(lower(&format!("{fault}_{kind}_pause_s"), all[at], "s", Some(goal)));
    }
    Ok(figures)
}

/// The machines with copies take turns, each as soon as the volume is healthy, as with `--all`. The
/// first machine stays, because it runs the commands and the client.
pub(in crate::scenario) fn upgrades(env: &Env, test: &str) -> Result<Outcome> {
    let files = crate::scenario::power::upgrades(env, postgres(env, test, PROGRAMS)?)?;
    let builder = flock!(env, test, 3).each(|_, machine| machine.memory_mib = Some(2048));
    let mut run = start(builder.reboots(), files)?;
    let mut upgrade = || {
        run.rack.deploy(CLIENT)?;
        let image = ["--kernel=/usr/lib/upgrade/kernel", "--initramfs=/usr/lib/upgrade/good"];
        for round in 1..=3 {
            let (primary, secondary) = run.rack.healthy("db")?;
            for node in [secondary, primary].map(name) {
                run.rack.healthy("db").and_then(|_| run.commits())?;
                run.rack.quelea(&[&["node", "upgrade", &node][..], &image].concat())?;
                run.commits().and_then(|()| run.check_rows())?;
                eprintln!("     round {round}, {node}: {} commits", run.committed.len());
            }
        }
        run.rack.healthy("db")?;
        run.in_database(AMCHECK).context("pg_amcheck")?;
        Ok(vec![Figure::lower(test, "longest_pause_s", run.longest_pause(0), "s", None)])
    };
    let result = upgrade();
    run.rack.finish(env, result)
}

/// Runs pgbench on a replicated and on a plain volume of the same machine, in turns.
pub(in crate::scenario) fn speed(env: &Env, test: &str) -> Result<Outcome> {
    let mut run = start(flock!(env, test, 3), postgres(env, test, PROGRAMS)?)?;
    let rack = &mut run.rack;
    let mut measure = || {
        let (primary, _) = rack.healthy("db")?;
        rack.deploy(&database("plain", &format!("node == {}", name(primary)), 1))?;
        let mut pgbench = |app: &str, options: &[&str]| {
            let pod = format!("{app}.0");
            rack.quelea(
                &[&["exec", &pod, "--", "/pg/pgbench", "-h/tmp", "-Upostgres"], options].concat(),
            )
        };
        ["db", "plain"].iter().try_for_each(|app| pgbench(app, &["-i", "-q"]).map(drop))?;
        let mut figures = Vec::new();
        for clients in ["1", "4"] {
            let mut sums = [0.0; 2];
            for turn in 0..4 {
                let text = pgbench(["db", "plain"][turn % 2], &["-N", "-T", "10", "-c", clients])?;
                let rate = text.split("tps = ").nth(1).and_then(|rest| rest.split(' ').next());
                sums[turn % 2] += rate.with_context(|| text.clone())?.parse::<f64>()? / 2.0;
            }
            let rate =
                Figure::lower(test, &format!("pgbench_{clients}_clients"), sums[0], "tps", None);
            figures.push(Figure { better: "higher", peer: Some(sums[1].round()), ..rate });
        }
        Ok(figures)
    };
    let result = measure();
    run.rack.finish(env, result)
}
