//! Two hours in the life of a small flock, with floods, maintenance and upgrades. Its resource
//! usage must stay flat, and its scheduled work must happen: cron runs, volume copies, certificate
//! renewals and image collection.

mod disturbances;
mod usage;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow};
use pebble::Pebble;
use serde_json::Value;
use testkit::Flock;

use self::usage::Usage;
use super::{Better, Figure, Options, Report};
use crate::run;

const HOST: &str = "shop.example.com";
const COPY_EVERY_S: u64 = 120;
/// A certificate is renewed after two thirds of this.
const CERTIFICATE_S: u64 = 900;
/// A CI job releases a new image this often.
const RELEASE_EVERY_S: u64 = 120;
/// Three replicas of `web` serve this rate at two thirds of their target.
const REQUESTS_PER_S: u32 = 4;
const SAMPLE_EVERY: Duration = Duration::from_secs(10);

const COUNTER: &str = r#"
place = { require = ["rack != r3"] }
[[container]]
name = "db"
image = "soak:0"
env = { DATA = "/data" }
mounts = [{ volume = "data", path = "/data" }, { volume = "dump", path = "/dump" }]
ready = { http = ":8080/healthz" }
[[volume]]
name = "data"
kind = "local"
size = "4Mi"
[[volume]]
name = "dump"
kind = "local"
size = "4Mi"
"#;

pub(crate) fn run(options: &Options, report: &mut Report) -> Result<()> {
    let programs = [("pebble", "pebble"), ("curl", "curl"), ("busybox", "busybox-static")];
    run::install(&programs)?;
    let built = run::build_release()?.dir;
    // Upgrades replace the copy.
    let built = super::release::install("soak", &built, &std::fs::read(built.join("quelead"))?)?;
    let flock = Flock::start(&built, 3)?;
    std::fs::create_dir_all(flock.dir.join("root"))?;
    std::fs::copy(built.join("hello"), flock.dir.join("root/hello"))?;
    std::fs::copy("/bin/busybox", flock.dir.join("root/busybox"))?;
    let validity = [("certificateValidityPeriod", CERTIFICATE_S.into())];
    let pebble = Pebble::start(&flock.run_dir(), &flock.dir, &validity)?;
    pebble.point(HOST, "10.77.0.1")?;
    flock.quelea(&pebble.settings())?;
    let soak = Soak { flock, pebble };
    soak.deploy()?;
    let duration = Duration::from_secs(60 * if options.quick { 5 } else { 120 });
    soak.measure(duration, report)
}

struct Soak {
    flock: Flock,
    pebble: Pebble,
}

/// What was seen during the run.
#[derive(Default)]
struct History {
    usage: Vec<Usage>,
    /// When each volume copy was made.
    copies: BTreeSet<u64>,
    /// The autoscaled app's replica count, without repetitions.
    replicas: Vec<u64>,
    failed_samples: u64,
}

impl Soak {
    fn apply(&self, app: &str, text: &str) -> Result<()> {
        let path = self.flock.path(&format!("{app}.toml"));
        std::fs::write(&path, format!("app = \"{app}\"\n{text}"))?;
        self.flock.quelea(&["run", &path]).map(drop)
    }

    fn json(&self, args: &[&str]) -> Result<Value> {
        Ok(serde_json::from_str(&self.flock.quelea(&[args, &["-o", "json"]].concat())?)?)
    }

    fn import(&self, version: u64) -> Result<()> {
        let (root, layout) = (self.flock.path("root"), self.flock.path(&format!("{version}.oci")));
        std::fs::write(self.flock.dir.join("root/version"), version.to_string())?;
        let tag = format!("soak:{version}");
        let pack = ["image", "pack", &root, "--out", &layout, "--tag", &tag];
        self.flock.quelea(&[&pack[..], &["--entrypoint", "/hello"]].concat())?;
        self.flock.quelea(&["image", "import", &layout])?;
        Ok(std::fs::remove_dir_all(layout)?)
    }

    /// Clients reach `web`, which asks `api`, which counts in `db`. Cron runs count in `ticks`.
    fn deploy(&self) -> Result<()> {
        self.import(0)?;
        let dump = r#"["/busybox", "cp", "-r", "/data", "/dump"]"#;
        self.apply(
            "db",
            &format!("{COUNTER}copy = {{ every = \"{COPY_EVERY_S}s\", run = {dump} }}"),
        )?;
        self.apply("ticks", COUNTER)?;
        self.release(1)?;
        let web = format!(
            "[scale]\nmin = 1\nmax = 9\nrequests = 1.6\n{}\
             [[publish]]\nhost = \"{HOST}\"\nto = 8080\n",
            proxy("soak:0", "api")
        );
        self.apply("web", &format!("replicas = 3\n{web}"))
    }

    /// Deploys a new image of `api`, and deletes the name of one that no rollback can need.
    fn release(&self, version: u64) -> Result<()> {
        self.import(version)?;
        self.apply("api", &format!("replicas = 3\n{}", proxy(&format!("soak:{version}"), "db")))?;
        if version > 2 {
            self.flock.quelea(&["image", "rm", &format!("soak:{}", version - 2)])?;
        }
        Ok(())
    }

    /// Increments an app's counter, and returns what it was before.
    fn count_of(&self, app: &str) -> Result<u64> {
        let get = ["exec", app, "--", "/hello", "get", "http://127.0.0.1:8080/visits"];
        Ok(self.flock.quelea(&get)?.trim().parse::<u64>()? - 1)
    }

    fn measure(&self, duration: Duration, report: &mut Report) -> Result<()> {
        let cron = "kind = \"cron\"\nschedule = \"* * * * *\"\n[[container]]\nname = \"c\"\n\
                    image = \"soak:0\"\nargs = [\"get\", \"http://ticks:8080/visits\"]\n";
        self.apply("cron", cron)?;
        let (start, done) = (Instant::now(), AtomicBool::new(false));
        let processes = usage::processes(&self.flock)?;
        let (history, failed_releases, disturbed, (sent, answered)) = thread::scope(|scope| {
            let client = scope.spawn(|| self.request_until(&done));
            let releases = scope.spawn(|| self.release_until(start + duration));
            let disturbances =
                scope.spawn(|| disturbances::repeat_until(&self.flock, start + duration));
            let history = self.observe(start + duration);
            done.store(true, Ordering::Relaxed);
            let failed = releases.join().map_err(|_| anyhow!("a release panicked"))?;
            let requests = client.join().map_err(|_| anyhow!("the client panicked"))?;
            let disturbed = disturbances.join().map_err(|_| anyhow!("a disturbance panicked"))?;
            anyhow::Ok((history, failed, disturbed, requests))
        })?;
        let elapsed_s = start.elapsed().as_secs();
        let mut add = |name: &str, value: u64, unit: String| {
            report.add(Figure::new("soak", name, Some(value as f64), unit, Better::Lower).goal(0.0))
        };
        add("requests_lost", sent - answered, format!("of {sent}"))?;
        let new = usage::processes(&self.flock)?.into_iter().filter(|pid| !processes.contains(pid));
        add("processes_restarted", new.count() as u64, String::new())?;
        add("disturbances_failed", disturbed.0, format!("of {}", disturbed.1))?;
        add("commands_failed", history.failed_samples + failed_releases, String::new())?;
        let written = self.count_of("db")?;
        add("writes_lost", answered.saturating_sub(written), format!("of {answered}"))?;
        // The last one of each may still be under way.
        for (name, period_s, seen) in [
            ("cron_runs_missed", 60, self.count_of("ticks")?),
            ("copies_missed", COPY_EVERY_S + 5, history.copies.len() as u64),
            ("renewals_missed", CERTIFICATE_S * 3 / 4, self.pebble.issued().len() as u64 - 1),
        ] {
            let due = elapsed_s.saturating_sub(SAMPLE_EVERY.as_secs() * 2) / period_s;
            add(name, due.saturating_sub(seen), format!("of {due} due; {seen} seen"))?;
        }
        // Deleted names are collected a few seconds later; three names are left.
        thread::sleep(SAMPLE_EVERY * 2);
        let layers = usage::most_layers(&self.flock)?;
        add("images_not_collected", layers.saturating_sub(3), "layers".into())?;
        let changes = history.replicas.len().saturating_sub(1) as u64;
        add("autoscaler_changes", changes, format!("replicas: {:?}", history.replicas))?;
        usage::report_growth(&history.usage, report)
    }

    /// Each request is a new TLS connection, to the nodes in turn. Returns (sent, answered).
    fn request_until(&self, done: &AtomicBool) -> (u64, u64) {
        let (start, mut sent, mut answered) = (Instant::now(), 0, 0);
        while !done.load(Ordering::Relaxed) {
            let mut curl = self.pebble.browser(HOST, 1 + (sent % 3) as u8);
            // `hello` answers 503 too if its next hop fails, and only the body tells that from the
            // ingress's own.
            curl.args(["--fail-with-body", "--request-target", "/visits"]);
            match run::output(&mut curl) {
                Ok(_) => answered += 1,
                Err(error) => eprintln!("after {:.0?}: {error}", start.elapsed()),
            }
            sent += 1;
            let next = Duration::from_secs(sent) / REQUESTS_PER_S;
            thread::sleep(next.saturating_sub(start.elapsed()));
        }
        (sent, answered)
    }

    /// Returns the number of failed releases.
    fn release_until(&self, end: Instant) -> u64 {
        let (start, period, mut failed) = (Instant::now(), Duration::from_secs(RELEASE_EVERY_S), 0);
        for (due, version) in (1..).map(|n| start + period * n).zip(2..) {
            if due + period / 2 > end {
                break;
            }
            thread::sleep(due.saturating_duration_since(Instant::now()));
            if let Err(error) = self.release(version) {
                eprintln!("after {:.0?}: {error}", start.elapsed());
                failed += 1;
            }
        }
        failed
    }

    fn observe(&self, end: Instant) -> History {
        let (start, mut history) = (Instant::now(), History::default());
        while Instant::now() < end {
            if let Err(error) = self.sample(start.elapsed(), &mut history) {
                eprintln!("after {:.0?}: {error}", start.elapsed());
                history.failed_samples += 1;
                thread::sleep(SAMPLE_EVERY);
            }
        }
        history
    }

    fn sample(&self, elapsed: Duration, history: &mut History) -> Result<()> {
        history.usage.push(Usage::over(SAMPLE_EVERY, &self.flock)?);
        let volumes = self.json(&["volume", "ls"])?;
        let volumes = volumes.as_array().context("no list of volumes")?.iter();
        history.copies.extend(volumes.filter_map(|v| v["copied"]["dump"]["at_ms"].as_u64()));
        // The autoscaler first has to find its count.
        if elapsed > Duration::from_secs(120) {
            let desired = self.json(&["ps", "web"])?["apps"][0]["desired"].as_u64();
            history.replicas.push(desired.context("no replica count")?);
            history.replicas.dedup();
        }
        Ok(())
    }
}

/// A container that passes `/visits` on to another app.
fn proxy(image: &str, to: &str) -> String {
    format!(
        "[[container]]\nname = \"c\"\nimage = \"{image}\"\nready = {{ http = \":8080/healthz\" }}\n\
         env = {{ DATABASE = \"http://{to}:8080/visits\" }}\n"
    )
}
