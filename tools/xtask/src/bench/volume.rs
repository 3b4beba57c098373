//! The effect of a drain on a database: Debian's PostgreSQL with a volume, a secret and a config,
//! under pgbench, which reconnects whenever it loses its connections.

use std::fs::File;
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use testkit::Flock;

use super::{Better, Figure, Options, Report};
use crate::run;

/// The prefixes of the metric names.
pub(crate) const NAMES: [&str; 1] = ["drain"];
/// The pgbench scale factor; each unit is 15 MB.
const SCALE: u32 = 66;
const SCALE_QUICK: u32 = 7;
/// How long the load runs before and after the drain.
const LOAD: Duration = Duration::from_secs(8);

/// Packs Debian's PostgreSQL, its programs' libraries and a shell.
const PACK: &str = include_str!("../../../../images/examples/postgres-root.sh");

const CONFIG: &str = "listen_addresses = '*'\nshared_buffers = 64MB\nmax_wal_size = 256MB\nunix_socket_directories = '/tmp'\n\
                      hba_file = '/data/db/pg_hba.conf'\ndynamic_shared_memory_type = mmap\n";

const DB: &str = r#"app = "pg"
[[volume]]
name = "data"
kind = "local"
size = "4Gi"
[[container]]
name = "pg"
image = "pg"
cpu = 0.5
memory = "768Mi"
user = "postgres"
env = { PGDATA = "/data/db" }
command = ["/bin/sh", "-c", "test -f $PGDATA/PG_VERSION || { /pg/initdb --no-locale -E UTF8 -U postgres --pwfile=/run/secrets/pg -A scram-sha-256 && echo 'host all all all scram-sha-256' >> $PGDATA/pg_hba.conf; } && exec /pg/postgres -c config_file=/run/configs/pg"]
secrets = [{ name = "pg" }]
configs = [{ name = "pg" }]
mounts = [{ volume = "data", path = "/data" }]
ports = { sql = 5432 }
ready = { exec = ["/pg/pg_isready", "-h", "127.0.0.1"], every = "200ms" }
stop = { signal = "INT", grace = "60s" }
[place]
require = ["node in [n2, n3]"]
[update]
watch = "0s"
"#;

const CLIENT: &str = r#"app = "load"
[[container]]
name = "c"
image = "pg"
cpu = 0.2
memory = "256Mi"
command = ["/bin/sh", "-c", "while :; do sleep 1000; done"]
secrets = [{ name = "pg", env = "PGPASSWORD" }]
[place]
require = ["node == n1"]
[update]
watch = "0s"
"#;

/// Logs one line per committed transaction, across reconnects.
const TRANSACTIONS: &str = "cd /tmp; i=0; while test ! -f stop; do i=$((i+1)); \
     /pg/pgbench -n -h pg -U postgres -c 4 -T 600 -l --log-prefix=log$i postgres >/dev/null 2>&1; done; cat log*";
const END: &str = "echo > /tmp/stop; for p in /proc/[0-9]*; do read -r name < $p/comm; test \"$name\" = pgbench && kill -INT ${p#/proc/}; done; :";

struct Database {
    flock: Flock,
}

impl Database {
    fn start(scale: u32) -> Result<Self> {
        let flock = Flock::start(&run::build_quick()?.dir, 3)?;
        let (root, layout) = (flock.path("root"), flock.path("pg.oci"));
        run::check(
            crate::packages::expose(&mut Command::new("sh")).args(["-c", PACK, "sh", &root]),
        )?;
        flock.quelea(&["image", "pack", &root, "--out", &layout, "--tag", "pg"])?;
        flock.quelea(&["--node", "n1", "image", "import", &layout])?;
        std::fs::write(flock.dir.join("config"), CONFIG)?;
        flock.quelea(&["secret", "set", "pg", "--from-command", "echo hunter2"])?;
        flock.quelea(&["config", "set", "pg", "--from-file", &flock.path("config")])?;
        for (name, spec) in [("db", DB), ("load", CLIENT)] {
            let path = flock.path(name);
            std::fs::write(&path, spec)?;
            flock.quelea(&["--node", "n1", "run", &path, "--timeout", "120"])?;
        }
        let database = Self { flock };
        let fill = format!("/pg/pgbench -h pg -U postgres -i -s {scale} -q postgres 2>&1");
        database.client(&fill)?;
        Ok(database)
    }

    fn command(&self, script: &str) -> Command {
        let exec = ["--node", "n1", "exec", "load.0", "--", "/bin/sh", "-c", script];
        self.flock.command(&exec)
    }

    fn client(&self, script: &str) -> Result<String> {
        run::output(&mut self.command(script))
    }

    fn query(&self, sql: &str) -> Result<String> {
        let answer = self.client(&format!("/pg/psql -h pg -U postgres -Atc '{sql}' postgres"))?;
        Ok(answer.trim().to_owned())
    }

    /// Returns the node on which the database is ready.
    fn node(&self) -> Result<String> {
        let ps = self.flock.quelea(&["--node", "n1", "ps", "pg", "-o", "json"])?;
        let ps: serde_json::Value = serde_json::from_str(&ps)?;
        let pods = ps["pods"].as_array().context("no pods")?;
        let ready = pods.iter().find(|pod| pod["ready"] == true).context("it is not ready")?;
        Ok(ready["node"].as_str().unwrap_or_default().to_owned())
    }

    fn wait(&self, what: &str, condition: impl Fn(&Self) -> bool) -> Result<()> {
        let start = Instant::now();
        while !condition(self) {
            ensure!(
                start.elapsed() < Duration::from_secs(120),
                "timed out after 2 minutes waiting until {what}"
            );
            std::thread::sleep(Duration::from_millis(200));
        }
        Ok(())
    }
}

/// Returns the commit times in Unix seconds, sorted.
fn committed(log: &str) -> Vec<f64> {
    let time = |line: &str| {
        let mut words = line.split(' ').skip(4);
        let (s, us): (f64, f64) = (words.next()?.parse().ok()?, words.next()?.parse().ok()?);
        Some(s + us / 1e6)
    };
    let mut times: Vec<f64> = log.lines().filter_map(time).collect();
    times.sort_by(f64::total_cmp);
    times
}

fn finish(mut load: Child) -> Result<()> {
    let start = Instant::now();
    while load.try_wait()?.is_none() {
        if start.elapsed() > Duration::from_secs(30) {
            load.kill()?;
            bail!("pgbench does not end");
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    Ok(())
}

/// Builds, fills a database and drains its node.
pub(crate) fn run(options: &Options, report: &mut Report) -> Result<()> {
    if let Some(only) = &options.only {
        super::known(only, &NAMES)?;
    }
    run::install(&[("/usr/share/postgresql", "postgresql"), ("ldd", "libc-bin")])?;
    let database = Database::start(if options.quick { SCALE_QUICK } else { SCALE })?;
    let bytes: f64 =
        database.query("select sum(pg_database_size(oid)) from pg_database")?.parse()?;
    let log = database.flock.dir.join("log");
    let load = database.command(TRANSACTIONS).stdout(File::create(&log)?).spawn()?;
    std::thread::sleep(LOAD);
    let node = database.node()?;
    let start = Instant::now();
    database.flock.quelea(&["--node", "n1", "drain", &node, "--timeout", "600"])?;
    database.wait("it is ready elsewhere", |db| db.node().is_ok_and(|other| other != node))?;
    let took = start.elapsed().as_secs_f64();
    std::thread::sleep(LOAD);
    database.client(END)?;
    finish(load)?;
    let times = committed(&std::fs::read_to_string(&log)?);
    let rows: usize = database.query("select count(*) from pgbench_history")?.parse()?;
    ensure!(times.len() > 100, "pgbench committed {} transactions only", times.len());
    let pause = times.windows(2).map(|pair| pair[1] - pair[0]).fold(0.0, f64::max);
    let lower = |name: &str, value: f64, unit: &str| {
        Figure::new("volume", name, Some(value), unit, Better::Lower)
    };
    let lost = times.len().saturating_sub(rows) as f64;
    report.add(lower("drain_committed_lost", lost, "transactions").goal(0.0))?;
    report.add(lower("drain_pause", pause, "s").goal(15.0))?;
    report.add(lower("drain_took", took, "s"))?;
    report.add(lower("drain_database", bytes / 1e9, "GB"))?;
    report.add(Figure::new(
        "volume",
        "drain_committed",
        Some(times.len() as f64),
        "transactions",
        Better::Higher,
    ))
}
