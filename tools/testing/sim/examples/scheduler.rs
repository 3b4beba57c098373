//! The simulated figures of `cargo xtask bench sched`: one part by name, as a JSON object.

use std::collections::VecDeque;
use std::num::ParseIntError;
use std::ops::RangeInclusive;
use std::sync::Arc;

use compact::BTreeMap;
use rand::SeedableRng;
use rand::rngs::Xoshiro256PlusPlus;
use sched::msg::{Free, Message};
use sched::quota::Quota;
use sched::record::{claim_id, claim_key, node_key};
use sched::{ClaimRecord, ClaimState, Input, MemberState, NodeRecord, Output, Sched, Spec};
use serde_json::{Value, json};
use sim::world::{self, Tiebreaker};

const NODES: usize = 1_000;
const APPS: usize = 600;

fn main() -> Result<(), String> {
    let figures = match std::env::args().nth(1).as_deref() {
        Some("placement") => placement(),
        Some("forecast") => forecast(),
        Some("pair") => pair()?,
        Some("contention") => contention(seeds()?),
        _ => return Err("name one of: placement, forecast, pair, contention".into()),
    };
    println!("{figures}");
    Ok(())
}

fn pair() -> Result<Value, String> {
    let slowest = |tiebreaker| {
        (0..20)
            .try_fold(0, |most, seed| world::pair_failover(seed, tiebreaker).map(|t| t.max(most)))
    };
    let cuts = (0..50).map(|seed| world::cable_cut(seed, [true, true]));
    let cuts = cuts.collect::<Result<Vec<_>, _>>()?;
    Ok(json!({
        "pair_failover_gateway_ms": slowest(Tiebreaker::Gateway)?,
        "pair_failover_third_node_ms": slowest(Tiebreaker::Node)?,
        "pair_doubled_exclusive": cuts.iter().map(|cut| cut.doubled_exclusive).sum::<usize>(),
        "pair_surplus_after_10s": cuts.iter().map(|cut| cut.surplus_after).sum::<usize>(),
    }))
}

/// The first and the last seed, from the further arguments.
fn seeds() -> Result<RangeInclusive<u64>, String> {
    let seed = |at, default| std::env::args().nth(at).map_or(Ok(default), |text| text.parse());
    let range = || Ok(seed(2, 0)?..=seed(3, 199)?);
    range().map_err(|error: ParseIntError| format!("usage: contention [FIRST LAST]: {error}"))
}

fn contention(seeds: RangeInclusive<u64>) -> Value {
    let runs: Vec<_> = seeds.map(|seed| (seed, world::contention(seed, None))).collect();
    for (seed, run) in &runs {
        run.violations.iter().for_each(|violation| eprintln!("seed {seed}: {violation}"));
    }
    json!({
        "contention_violations": runs.iter().map(|(_, run)| run.violations.len()).sum::<usize>(),
        "contention_preemptions": runs.iter().map(|(_, run)| run.preemptions).sum::<u64>(),
        "contention_seeds_held_by_quota": runs.iter().filter(|(_, run)| run.quota_held).count(),
    })
}

fn node_name(number: usize) -> String {
    format!("r{:02}-n{:02}", number / 25, number % 25)
}

fn node_record(number: usize) -> NodeRecord {
    let labels = [("rack", format!("r{}", number / 25)), ("row", format!("w{}", number / 250))];
    NodeRecord {
        cpu_milli: 32_000,
        memory_bytes: 128 << 30,
        pods: 110,
        labels: labels.into_iter().map(|(key, value)| (key.to_owned(), value)).collect(),
        features: sched::spec::built_in_features().into(),
        ..NodeRecord::default()
    }
}

/// One coordinator; the other nodes accept every offer at once.
struct Coordinator {
    sched: Sched,
    rng: Xoshiro256PlusPlus,
    now_us: u64,
    outputs: VecDeque<Output>,
    seats: BTreeMap<String, u32>,
    placed: u64,
}

impl Coordinator {
    fn new() -> Self {
        let mut this = Self {
            sched: Sched::new(sched::Config::new("coordinator"), 0),
            rng: Xoshiro256PlusPlus::seed_from_u64(1),
            now_us: 0,
            outputs: VecDeque::new(),
            seats: BTreeMap::new(),
            placed: 0,
        };
        this.step(Input::SelfRecord(NodeRecord { tiebreaker: true, ..NodeRecord::default() }));
        this.step(Input::Recovered);
        for number in 0..NODES {
            let (name, body) = (&node_name(number), node_record(number).encode());
            this.step(Input::Member { name, state: MemberState::Alive });
            this.step(Input::Record { key: &node_key(name), body: Some(&body), writer: name });
        }
        this.run(10_000_000);
        this
    }

    fn step(&mut self, input: Input<'_>) {
        let mut out = Vec::new();
        self.sched.step(self.now_us, self.now_us / 1000, input, &mut self.rng, &mut out);
        self.outputs.extend(out);
    }

    fn run(&mut self, duration_us: u64) {
        let end = self.now_us + duration_us;
        loop {
            while let Some(output) = self.outputs.pop_front() {
                if let Output::Send { to, bytes } = output {
                    self.answer(&to, &bytes);
                }
            }
            let Some(due) = self.sched.next_deadline().filter(|due| *due <= end) else { break };
            self.now_us = due;
            self.step(Input::Timer);
        }
        self.now_us = end;
    }

    fn answer(&mut self, node: &str, bytes: &[u8]) {
        let (answer, claim) = match Message::decode(bytes) {
            Ok(Message::Ping { nonce }) => (Message::Pong { nonce }, None),
            Ok(Message::Offer(offer)) => {
                self.placed += 1;
                let seat = self.seats.entry(node.to_owned()).or_default();
                *seat += 1;
                let sched::msg::Offer { id, namespace, app, slot, template, .. } = offer;
                let base = claim(node, *seat, self.placed);
                let claim = ClaimRecord { namespace, app, slot, template, offer: id, ..base };
                let (key, body) = (claim_key(node, *seat), claim.encode());
                let accept =
                    Message::Accept { offer: id, body: body.clone(), free: Free::default() };
                (accept, Some((key, body)))
            }
            _ => return,
        };
        let bytes = &answer.encode().expect("it is short");
        self.step(Input::Message { from: node, bytes });
        if let Some((key, body)) = claim {
            self.step(Input::Record { key: &key, body: Some(&body), writer: node });
        }
    }
}

fn claim(node: &str, seat: u32, number: u64) -> ClaimRecord {
    ClaimRecord {
        namespace: "team".into(),
        app: format!("app-{}", number / 50),
        slot: (number % 50) as u32,
        generation: 1_800_000_000_000,
        template: u64::MAX - number / 50,
        offer: u64::MAX - number,
        created_ms: 1_800_000_000_000,
        started_ms: 1_800_000_000_000,
        state: ClaimState::Running,
        ready: true,
        ip: format!("100.{}.{}.{}", 64 + (number >> 16), (number >> 8) & 255, number & 255),
        cpu_milli: 500,
        memory_bytes: 1 << 30,
        node: node.to_owned(),
        id: claim_id(node, number),
        seat,
        ..ClaimRecord::default()
    }
}

/// Pods placed in a CPU-second of one coordinator: the choice, the offer, the acceptance and the
/// claim's record. Apps have 1 to 64 replicas, a hard spread, a quota, and every third a neighbour.
fn placement() -> Value {
    let names: Vec<String> = (0..NODES).map(node_name).collect();
    let is_ours = |app: &String| {
        let rank = |node: &str| sched::hash::rank("team", app, node);
        let ours = rank("coordinator");
        names.iter().all(|name| rank(name) < ours)
    };
    let apps: Vec<String> = (0..).map(|n| format!("a{n}")).filter(is_ours).take(APPS).collect();
    let spec = |(number, app): (usize, &String)| {
        let apart =
            if number % 3 == 1 { format!("\"{}\"", apps[number - 1]) } else { String::new() };
        let text = format!(
            "app = \"team/{app}\"\nreplicas = {}\n[[container]]\nname = \"c\"\nimage = \"i\"\n\
             cpu = 0.5\nmemory = \"1Gi\"\n[place]\napart = [{apart}]\n\
             spread = [{{ by = \"row\" }}, {{ by = \"rack\", mode = \"hard\" }}]\n",
            1 + number * 37 % 64
        );
        Arc::new(Spec::parse(&text, "spec").expect("a valid spec"))
    };
    let specs: Vec<Arc<Spec>> = apps.iter().enumerate().map(spec).collect();
    let mut coordinator = Coordinator::new();
    let quota = Quota { cpu_milli: Some(20_000_000), pods: Some(40_000), ..Quota::default() };
    coordinator.step(Input::Quota { namespace: "team", quota: Some((1, quota)) });
    let began_ns = cpu_ns();
    for spec in &specs {
        let (namespace, app, generation) = ("team", &*spec.app, coordinator.now_us);
        let spec = Some(spec.clone());
        coordinator.step(Input::Spec {
            namespace,
            app,
            generation,
            spec,
            fallback: None,
            stopped: false,
        });
        coordinator.run(50_000);
    }
    coordinator.run(5_000_000);
    let wanted: u64 = specs.iter().map(|spec| u64::from(spec.replicas)).sum();
    json!({
        "placement_pods_per_cpu_s": coordinator.placed * 1_000_000_000 / (cpu_ns() - began_ns).max(1),
        "placement_misplaced": wanted.abs_diff(coordinator.placed),
    })
}

/// The CPU time of the rack forecast for 30,000 pods in 40 racks: in all, and of its longest step.
fn forecast() -> Value {
    const PODS: usize = 30_000;
    let hard = "[place]\nspread = [{ by = \"rack\", mode = \"hard\" }]";
    let mut figures = serde_json::Map::new();
    for (name, replicas, place) in [
        ("soft", 50, ""),
        ("single", 1, ""),
        ("hard", 50, hard),
        ("triple", 3, hard),
        ("large", 10_000, hard),
    ] {
        let mut node = Coordinator::new();
        for number in 0..PODS {
            let (app, slot) = (format!("a{}", number / replicas), (number % replicas) as u32);
            if slot == 0 {
                let text = format!(
                    "app = \"team/{app}\"\nreplicas = {replicas}\n[[container]]\nname = \"c\"\n\
                     image = \"i\"\n{place}"
                );
                let spec = Some(Arc::new(Spec::parse(&text, "spec").expect("a valid spec")));
                let (namespace, app, fallback, stopped) = ("team", &*app, None, false);
                node.step(Input::Spec { namespace, app, generation: 1, spec, fallback, stopped });
            }
            let host = node_name(number % 40 * 25 + number / 40 % 25);
            let seat = (number / NODES) as u32;
            let body = ClaimRecord { app, slot, ..claim(&host, seat, number as u64 + 1) }.encode();
            let key = &claim_key(&host, seat);
            node.step(Input::Record { key, body: Some(&body), writer: &host });
        }
        let (mut forecast, mut steps) = (sched::RackForecast::default(), Vec::new());
        while !forecast.is_done() {
            let began_ns = cpu_ns();
            forecast = node.sched.forecast_racks(forecast);
            steps.push(cpu_ns() - began_ns);
        }
        let replaced: u32 = forecast.into_losses().iter().map(|loss| loss.replaced).sum();
        let ms = |ns: u64| ns / 1_000_000;
        let (total_ms, step_ms) = (ms(steps.iter().sum()), steps.iter().copied().max().map(ms));
        let result = json!({ "replaced": replaced, "total_ms": total_ms, "step_ms": step_ms });
        figures.insert(format!("forecast_{name}"), result);
    }
    figures.into()
}

fn cpu_ns() -> u64 {
    let text = std::fs::read_to_string("/proc/self/schedstat").unwrap_or_default();
    text.split(' ').next().and_then(|ns| ns.parse().ok()).expect("the kernel counts CPU time")
}
