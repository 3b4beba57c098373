//! External clients request a published port on all nodes in turn, from one source port, during
//! updates, drains and power failures.

use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};

use super::{AT_ONCE, Load, Net, during, web};
use crate::bench::{Better, Figure, Options, Report};
use crate::run;

/// The total number of requests.
const REQUESTS: u32 = 100_000;
const REQUESTS_QUICK: u32 = 6_000;
const NODES: [&str; 3] = ["n1", "n2", "n3"];
/// How long a node stays off, and how long it may take to serve again.
const OFF: Duration = Duration::from_secs(3);
const BACK: Duration = Duration::from_secs(60);

/// The totals of all requests.
#[derive(Default)]
struct Sum {
    sent: u32,
    failed: u32,
    unconnected: u32,
    hung: u32,
    /// The number of power failures.
    cuts: u32,
}

impl Sum {
    fn add(&mut self, change: &str, load: &Load) {
        if load.failed > 0 {
            let Load { failed, hung, error, .. } = load;
            eprintln!("{change}: {failed} failed, {hung} of them hung: {error}");
        }
        self.sent += load.answered + load.failed;
        self.failed += load.failed;
        self.unconnected += load.unconnected;
        self.hung += load.hung;
    }
}

pub(super) fn run(options: &Options, report: &mut Report) -> Result<()> {
    let count = if options.quick { REQUESTS_QUICK } else { REQUESTS } / 4;
    let net = Net::start(&run::build_quick()?.dir, count)?;
    let publish = |replicas, mark: &str| {
        let spec = format!("{}[[publish]]\nport = 80\nto = 8080\n", web(replicas, mark));
        net.submit(&spec, false)
    };
    // With one replica, all paths lead to it and no other can answer a retry.
    publish(1, "1")?;
    NODES.iter().try_for_each(|node| serves(&net, node))?;
    let mut sum = Sum::default();
    let load = during(start_clients(&net, &NODES)?, |round| publish(1, &format!("u{round}")))?;
    sum.add("update", &load);
    let load = during(start_clients(&net, &NODES)?, |round| {
        let node = if round % 2 == 0 { "n2" } else { "n3" };
        net.flock.quelea(&["--node", "n1", "drain", node])?;
        net.flock.quelea(&["--node", "n1", "uncordon", node]).map(drop)
    })?;
    sum.add("drain", &load);
    publish(6, "p")?;
    // Requests to a machine without power would measure only the client's timeout.
    for (off, others) in [("n2", ["n1", "n3"]), ("n3", ["n1", "n2"])] {
        let load = during(start_clients(&net, &others)?, |round| {
            net.flock.quelea(&["dev", "kill", off])?;
            sleep(OFF);
            net.flock.quelea(&["dev", "start", off])?;
            sum.cuts += 1;
            serves(&net, off)?;
            // Its replicas moved away; an update spreads them over all nodes again.
            publish(6, &format!("{off}-{round}"))
        })?;
        sum.add("power cut", &load);
    }
    let figure = |name: &str, value: u32| {
        let value = Some(f64::from(value));
        Figure::new("net", format!("nodes_{name}"), value, "requests", Better::Lower)
    };
    report.add(Figure { better: Better::Higher, ..figure("sent", sum.sent) })?;
    report.add(figure("hung", sum.hung).goal(0.0))?;
    report.add(figure("unconnected", sum.unconnected).goal(0.0))?;
    // Requests that were in flight on a node when it lost power are lost.
    report.add(figure("failed", sum.failed).goal(f64::from(AT_ONCE * sum.cuts)))
}

/// Returns a `hello` command outside the flock, on its nodes' network.
fn beside(net: &Net, args: &[&str]) -> Result<Command> {
    let pid = std::fs::read_to_string(net.flock.run_dir().join("supervisor.pid"))?;
    let mut command = Command::new("nsenter");
    command.args(["-t", pid.trim(), "-n"]).arg(net.flock.program().with_file_name("hello"));
    command.args(args);
    Ok(command)
}

fn url(node: &str) -> String {
    format!("http://10.77.0.{}/", node.trim_start_matches('n'))
}

/// Starts clients that request these nodes in turn.
fn start_clients(net: &Net, nodes: &[&str]) -> Result<Child> {
    let urls: Vec<String> = nodes.iter().map(|node| url(node)).collect();
    let mut command = beside(net, &["load", &urls.join(","), &net.count.to_string()])?;
    command.stdout(Stdio::piped()).spawn().context("cannot start the clients")
}

/// Waits until a node's published port answers.
fn serves(net: &Net, node: &str) -> Result<()> {
    let patience = Instant::now() + BACK;
    while !beside(net, &["get", &url(node)])?.output()?.status.success() {
        if Instant::now() > patience {
            bail!("{node} does not serve the published port");
        }
        sleep(Duration::from_millis(200));
    }
    Ok(())
}
