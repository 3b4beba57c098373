//! `cargo xtask bench sites`: dev flocks with the same pod range, joined over links with delay and
//! loss, and the simulator's figures for large and faulty federations.

mod wan;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use serde_json::Value;
use testkit::Flock;

use self::wan::Wan;
use super::{Better, Figure, Options, Report};
use crate::run;

pub(super) const NAMES: [&str; 5] = ["idle", "throughput", "failover", "cut", "sim"];
/// The limit for anything that is awaited.
const TIMEOUT: Duration = Duration::from_secs(60);
const RTT: Duration = Duration::from_millis(100);
const OPEN: &str = "[allow]\nfrom = [\"site in [berlin, oslo, paris]\"]\n";

pub(super) fn run(options: &Options, report: &mut Report) -> Result<()> {
    let only = options.only.as_deref().unwrap_or_default();
    super::known(only, &NAMES)?;
    let wanted = |name: &str| super::meant(only, name);
    if wanted("sim") {
        simulated(options, report)?;
    }
    if !NAMES.iter().any(|name| *name != "sim" && wanted(name)) {
        return Ok(());
    }
    let built = run::build_release()?.dir;
    let (berlin, oslo) = (site(&built, "berlin", 3, 1)?, site(&built, "oslo", 3, 2)?);
    let wan = join("wan0", [&berlin, &oslo], RTT)?;
    for flock in [&berlin, &oslo] {
        deploy(flock, "front", 1, OPEN)?;
    }
    if wanted("idle") {
        idle(options, &wan, report)?;
    }
    if wanted("throughput") {
        throughput(options, [&berlin, &oslo], &wan, report)?;
    }
    if wanted("failover") {
        failover(options, &built, [&berlin, &oslo], &wan, report)?;
    }
    if wanted("cut") {
        cut(options, [&berlin, &oslo], &wan, report)?;
    }
    Ok(())
}

fn figure(metric: &str, value: f64, unit: &str, better: Better) -> Figure {
    Figure::new("sites", metric, Some(value), unit, better)
}

fn simulated(options: &Options, report: &mut Report) -> Result<()> {
    let args = ["run", "--quiet", "--locked", "-p", "sim", "--example", "sites"];
    let mut command = run::cargo(&args);
    command.arg(if options.quick { "1..11" } else { "1..201" }).stderr(Stdio::inherit());
    let figures: BTreeMap<String, f64> = serde_json::from_str(&run::output(&mut command)?)?;
    for (name, value) in figures {
        let measured = figure(&format!("sim_{name}"), value, "", Better::Lower);
        report.add(match name.as_str() {
            "idle_bytes_per_s" => measured.goal(2000.0),
            "seeds" | "faults" => measured,
            _ => measured.goal(0.0),
        })?;
    }
    Ok(())
}

fn site(built: &Path, name: &str, nodes: u8, subnet: u8) -> Result<Flock> {
    let flock = Flock::start_on_subnet(built, nodes, subnet)?;
    flock.import_hello()?;
    flock.quelea(&["site", "init", name])?;
    Ok(flock)
}

fn join(device: &str, [a, b]: [&Flock; 2], rtt: Duration) -> Result<Arc<Wan>> {
    let wan = Wan::connect(device, [a, b], rtt)?;
    for (flock, other) in [(a, b), (b, a)] {
        flock.quelea(&["site", "join", other.quelea(&["site", "token"])?.trim()])?;
    }
    wait("the link is up", || {
        let is_up = |site: &Value| site["up"] == true;
        Ok(json(a, &["sites"])?["sites"].as_array().is_some_and(|all| all.iter().all(is_up)))
    })?;
    Ok(wan)
}

fn json(flock: &Flock, args: &[&str]) -> Result<Value> {
    Ok(serde_json::from_str(&flock.quelea(&[args, &["-o", "json"]].concat())?)?)
}

fn wait(what: &str, mut holds: impl FnMut() -> Result<bool>) -> Result<Duration> {
    let start = Instant::now();
    while !holds()? {
        if start.elapsed() > TIMEOUT {
            bail!("not so after {TIMEOUT:?}: {what}");
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    Ok(start.elapsed())
}

fn submit(flock: &Flock, app: &str, replicas: u32, rest: &str) -> Result<()> {
    let spec = format!(
        "app = \"shop/{app}\"\nreplicas = {replicas}\nupdate = {{ watch = \"200ms\" }}\n\
         [[container]]\nname = \"c\"\ncpu = 0.02\n{rest}"
    );
    std::fs::write(flock.dir.join("app.toml"), spec)?;
    flock.quelea(&["run", &flock.path("app.toml")]).map(drop)
}

fn deploy(flock: &Flock, app: &str, replicas: u32, tables: &str) -> Result<()> {
    submit(flock, app, replicas, &format!("image = \"hello\"\nmemory = \"16Mi\"\n{tables}"))
}

/// The answer that the pod `front.0` gets; `None` if its request fails.
fn get(flock: &Flock, host: &str) -> Option<String> {
    let url = format!("http://{host}:8080/");
    flock.quelea(&["exec", "shop/front.0", "--", "/hello", "get", &url]).ok()
}

/// All that crosses the link, with a renewal of the sessions in the full run.
fn idle(options: &Options, wan: &Wan, report: &mut Report) -> Result<()> {
    // The gateways first try all pairs.
    std::thread::sleep(Duration::from_secs(15));
    let (before, seconds) = (wan.bytes(), if options.quick { 15 } else { 130 });
    std::thread::sleep(Duration::from_secs(seconds));
    let rate = (wan.bytes() - before) as f64 / seconds as f64;
    report.add(figure("idle_on_the_wire", rate, "B/s", Better::Lower).goal(2000.0))
}

/// iperf3 between two pods and between two hosts, in turns, at 1 % loss in each direction.
fn throughput(
    options: &Options,
    [a, b]: [&Flock; 2],
    wan: &Wan,
    report: &mut Report,
) -> Result<()> {
    run::install(&[("iperf3", "iperf3"), ("ldd", "libc-bin")])?;
    for flock in [a, b] {
        import_iperf3(flock)?;
        let container = "image = \"iperf3\"\nmemory = \"128Mi\"\nargs = [\"--server\"]\n";
        submit(flock, "iperf3", 1, &format!("{container}{OPEN}"))?;
    }
    wait("the server is imported", || {
        Ok(imports(b, "berlin")?.get("shop/iperf3").is_some_and(|ready| *ready == 1))
    })?;
    wan.set_loss(10);
    let (rounds, seconds) = if options.quick { (1, "8") } else { (5, "20") };
    let client = ["--json", "--omit", "3", "--time", seconds, "--client"];
    let mbit_per_s = |output: String| -> Result<f64> {
        let result: Value = serde_json::from_str(&output)?;
        let rate = result["end"]["sum_received"]["bits_per_second"].as_f64();
        Ok(rate.with_context(|| format!("iperf3: {}", result["error"]))? / 1e6)
    };
    let (mut pods, mut hosts) = (0.0, 0.0);
    for _ in 0..rounds {
        let exec = ["exec", "shop/iperf3.0", "--", "/usr/bin/iperf3"];
        pods += mbit_per_s(b.quelea(&[&exec, &client[..], &["iperf3.shop.berlin"]].concat())?)?;
        let mut server = wan::on_bridge(a)?;
        let mut server = server.args(["iperf3", "--server"]).stdout(Stdio::null()).spawn()?;
        std::thread::sleep(Duration::from_millis(500));
        let sent = run::output(wan::on_bridge(b)?.arg("iperf3").args(client).arg("10.77.1.254"));
        server.kill()?;
        server.wait()?;
        hosts += mbit_per_s(sent?)?;
    }
    wan.set_loss(0);
    let rate = figure("throughput", pods / f64::from(rounds), "Mbit/s", Better::Higher);
    let rate = rate.peer("host", Some(hosts / f64::from(rounds)));
    report.add(rate.peer("link", Some(wan::BITS_PER_S as f64 / 1e6)))?;
    report.add(figure("throughput_against_host", pods / hosts, "", Better::Higher).goal(0.9))
}

fn import_iperf3(flock: &Flock) -> Result<()> {
    let (program, root) = ("/usr/bin/iperf3", flock.dir.join("iperf3"));
    let linked = run::output(Command::new("ldd").arg(program))?;
    for file in linked.split_whitespace().filter(|word| word.starts_with('/')).chain([program]) {
        let copy = root.join(&file[1..]);
        std::fs::create_dir_all(copy.parent().unwrap_or(&root))?;
        std::fs::copy(file, copy)?;
    }
    std::fs::create_dir_all(root.join("tmp"))?;
    let (root, layout) = (flock.path("iperf3"), flock.path("iperf3.oci"));
    let options = ["--out", &layout, "--tag", "iperf3", "--entrypoint", program];
    flock.quelea(&[&["image", "pack", &root], &options[..]].concat())?;
    flock.quelea(&["--node", "n1", "image", "import", &layout]).map(drop)
}

/// The ready replicas of each app that a flock imports from a site.
fn imports(flock: &Flock, site: &str) -> Result<BTreeMap<String, u64>> {
    let shown = json(flock, &["site", "show", site])?;
    let ready = |app: &Value| Some((app["app"].as_str()?.to_owned(), app["ready"].as_u64()?));
    Ok(shown["imports"].as_array().into_iter().flatten().filter_map(ready).collect())
}

/// A client in oslo uses `web.shop`, which runs in berlin and, 300 ms and 5 % loss away, in paris.
fn failover(
    options: &Options,
    built: &Path,
    [berlin, oslo]: [&Flock; 2],
    wan: &Wan,
    report: &mut Report,
) -> Result<()> {
    let paris = site(built, "paris", 1, 3)?;
    let far = join("wan1", [&paris, oslo], 3 * RTT)?;
    far.set_loss(50);
    deploy(&paris, "web", 1, OPEN)?;
    deploy(berlin, "web", 3, &format!("{OPEN}[place]\nrequire = [\"node != n1\"]\n"))?;
    wait("paris answers", || Ok(get(oslo, "web.shop.paris").is_some()))?;
    // paris has only the node n1, which berlin's replicas avoid.
    let from_paris = || get(oslo, "web.shop").map(|answer| answer.contains("n1"));
    let mut worst = Duration::ZERO;
    for _ in 0..if options.quick { 1 } else { 5 } {
        wait("the nearer site answers", || Ok(from_paris() == Some(false)))?;
        wan.set_loss(1000);
        worst = worst.max(wait("the other site answers", || {
            Ok(from_paris() == Some(true)
                && json(oslo, &["site", "show", "berlin"])?["up"] == false)
        })?);
        wan.set_loss(0);
    }
    wait("berlin is back", || Ok(from_paris() == Some(false)))?;
    oslo.quelea(&["site", "leave", "paris"])?;
    report.add(figure("failover", worst.as_secs_f64(), "s", Better::Lower).goal(10.0))
}

/// The id and restarts of each pod of these apps that is ready.
fn ready_pods(flock: &Flock, apps: &BTreeMap<String, u64>) -> Result<BTreeSet<(String, String)>> {
    let ps = json(flock, &["ps"])?;
    let name = |pod: &Value| format!("shop/{}", pod["app"].as_str().unwrap_or_default());
    let pods = ps["pods"].as_array().into_iter().flatten();
    let pods = pods.filter(|pod| pod["ready"] == true && apps.contains_key(&name(pod)));
    Ok(pods.map(|pod| (pod["claim"].to_string(), pod["restarts"].to_string())).collect())
}

/// Cuts the link, and meanwhile adds, scales and deletes apps on both sides.
fn cut(options: &Options, flocks: [&Flock; 2], wan: &Wan, report: &mut Report) -> Result<()> {
    const ROUNDS: u32 = 12;
    let duration = Duration::from_secs(if options.quick { 90 } else { 3600 });
    let ends = [(flocks[0], flocks[1], "berlin"), (flocks[1], flocks[0], "oslo")];
    let mut before = Vec::new();
    for (flock, other, name) in ends {
        deploy(flock, "steady", 2, OPEN)?;
        deploy(flock, "job0", 1, OPEN)?;
        wait("the apps are imported", || Ok(imports(other, name)?.get("shop/job0") == Some(&1)))?;
        let mut apps = imports(other, name)?;
        apps.remove("shop/job0");
        before.push((ready_pods(flock, &apps)?, apps));
    }
    wan.set_loss(1000);
    let (start, mut changed) = (Instant::now(), BTreeMap::new());
    for round in 1..=ROUNDS {
        // Each round adds an app, and deletes or scales that of the round before.
        let (new, old) = (format!("job{round}"), format!("shop/job{}", round - 1));
        let scales = round % 3 == 0;
        for flock in flocks {
            deploy(flock, &new, 1, OPEN)?;
            flock.quelea(&if scales { vec!["scale", &old, "2"] } else { vec!["rm", &old] })?;
        }
        changed.extend([(format!("shop/{new}"), Some(1)), (old, scales.then_some(2))]);
        std::thread::sleep((duration * round / ROUNDS).saturating_sub(start.elapsed()));
    }
    let cut_s = start.elapsed().as_secs_f64();
    wan.set_loss(0);
    let mut lost = 0;
    let synced = wait("all changes have arrived", || {
        lost = 0;
        for (_, other, name) in ends {
            let seen = imports(other, name)?;
            lost += changed.iter().filter(|(app, ready)| seen.get(*app) != ready.as_ref()).count();
            lost += usize::from(get(other, &format!("job{ROUNDS}.shop.{name}")).is_none());
        }
        Ok(lost == 0)
    });
    let mut stopped = 0;
    for (flock, (pods, apps)) in flocks.iter().zip(&before) {
        stopped += pods.difference(&ready_pods(flock, apps)?).count();
    }
    report.add(figure("cut_lasted", cut_s, "s", Better::Higher))?;
    let synced_s = synced.ok().map(|time| time.as_secs_f64());
    report.add(Figure::new("sites", "cut_resync", synced_s, "s", Better::Lower))?;
    report.add(figure("cut_changes_lost", lost as f64, "", Better::Lower).goal(0.0))?;
    report.add(figure("cut_pods_stopped", stopped as f64, "", Better::Lower).goal(0.0))
}
