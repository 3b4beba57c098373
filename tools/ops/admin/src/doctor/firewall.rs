//! Runs the firewall check: starts `quelead probe` on each machine, and has it send test packets.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::IpAddr;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, ChildStdout, Command, Stdio};

use abi::Arch;
use anyhow::{Context as _, Result, anyhow, bail, ensure};
use compact::BTreeSet;
use setup::service::QUELEAD;
use setup::service::check::Finding;
use setup::service::facts::Facts;
use setup::service::probe::{self, Attempt, GREETING, Host, Path, ROLE, Reply, Request, not_tried};

use ops_context::node_binary;
use ops_context::ssh::{Ssh, sha256};

const REPEAT: &str = "fix that, and repeat the command";

/// A machine to check.
pub(crate) struct Machine<'a> {
    /// `None` for this one.
    pub(crate) ssh: Option<&'a Ssh>,
    pub(crate) facts: &'a Facts,
}

/// The findings of each machine.
pub(crate) fn check(machines: &[Machine<'_>]) -> Vec<Vec<Finding>> {
    let mut findings = vec![Vec::new(); machines.len()];
    let (mut probers, mut hosts, mut places) = (Vec::new(), Vec::new(), Vec::new());
    for (place, started) in in_parallel(machines, Machine::start).into_iter().enumerate() {
        match started {
            Ok((prober, host)) => {
                probers.push(prober);
                hosts.push(host);
                places.push(place);
            }
            Err(finding) => findings[place].push(finding),
        }
    }
    let plan = probe::attempts(&hosts);
    let results = in_parallel(probers.iter_mut().enumerate(), |(index, prober)| {
        prober.send(index, &plan, machines[places[index]].is_stopped_node())
    });
    let mut attempts = Vec::new();
    for (place, (made, problems)) in places.iter().zip(results) {
        attempts.extend(made);
        findings[*place].extend(problems);
    }
    let source_ports = BTreeSet::from_iter(attempts.iter().map(|it| it.outcome.source_port));
    let finish = Request::Finish(source_ports.into_iter().collect());
    for (index, prober) in probers.iter_mut().enumerate() {
        match prober.ask(&finish) {
            Ok(reply) => hosts[index].state.seen = reply.seen,
            Err(error) => {
                findings[places[index]].push(not_tried(&format!("{error:#}"), REPEAT));
                attempts.retain(|it| it.receiver != index && it.sender != Some(index));
            }
        }
    }
    for (index, place) in places.into_iter().enumerate() {
        findings[place].extend(probe::findings(&hosts, &attempts, index));
    }
    findings
}

fn in_parallel<T: Send, R: Send>(
    items: impl IntoIterator<Item = T>,
    work: impl Fn(T) -> R + Sync,
) -> Vec<R> {
    std::thread::scope(|scope| {
        let threads = Vec::from_iter(items.into_iter().map(|item| scope.spawn(|| work(item))));
        let results = threads.into_iter().map(|thread| thread.join());
        results.map(|it| it.unwrap_or_else(|panic| std::panic::resume_unwind(panic))).collect()
    })
}

impl Machine<'_> {
    /// Its `mesh0` stays, but carries no packets.
    fn is_stopped_node(&self) -> bool {
        self.facts.has_pod_network && !self.facts.active && self.facts.taken.is_empty()
    }

    fn start(&self) -> Result<(Prober, Host), Finding> {
        let command = match self.ssh {
            Some(ssh) => remote_command(ssh, self.facts),
            None if !self.facts.has_pod_network => {
                let mend = "`quelea flock doctor HOST...` tries the ports between machines";
                return Err(not_tried("this machine is not a node", mend));
            }
            None if !nix::unistd::geteuid().is_root() => {
                return Err(not_tried("test packets need root", "run `sudo quelea flock doctor`"));
            }
            None => local_command(),
        };
        let started = command.and_then(Prober::start);
        let (prober, mut state) =
            started.map_err(|error| not_tried(&format!("{error:#}"), REPEAT))?;
        if self.is_stopped_node() {
            state.reserved.extend(state.published.drain(..).map(|(_, port, _)| port));
        }
        let file = self.facts.node.as_ref().and_then(|file| file.as_ref().ok());
        let configured = file.and_then(|file| file.address);
        let advertised = file.map_or(&[][..], |file| &file.advertise);
        let address = configured.or_else(|| self.ssh?.address.parse::<IpAddr>().ok());
        let host = Host {
            name: self.ssh.map(|ssh| ssh.host.clone()).unwrap_or_default(),
            address: address.filter(|ip| !ip.is_loopback()),
            is_translated: advertised.iter().any(|ip| !self.facts.addresses.contains(ip)),
            firewalls: self.facts.firewalls.clone(),
            state,
        };
        Ok((prober, host))
    }
}

fn local_command() -> Result<Command> {
    let beside = std::env::current_exe()?.with_file_name("quelead");
    let mut command = Command::new(if beside.exists() { beside } else { "quelead".into() });
    // After Ctrl-C it sees the end of its input, and cleans up.
    command.arg(ROLE).process_group(0);
    Ok(command)
}

/// Uses the machine's `quelead` if it is this build. A copy is deleted as it starts; it is put
/// beside the agent because temporary directories are often mounted `noexec`.
fn remote_command(ssh: &Ssh, facts: &Facts) -> Result<Command> {
    let quelead = node_binary::read(Arch::parse(&facts.arch).unwrap_or(Arch::HOST))?;
    let installed = ssh.script(&format!("echo '{GREETING}'; sha256sum {QUELEAD} || true"))?;
    if installed.starts_with(&sha256(&quelead)) {
        return Ok(ssh.command(&format!("{QUELEAD} {ROLE}")));
    }
    let mut id = [0; 6];
    identity::random(&mut id)?;
    let copy = format!("{QUELEAD}.{}", identity::hex::encode(&id));
    let write = format!("sh -c 'cat >{copy} && chmod 700 {copy} || {{ rm -f {copy}; exit 1; }}'");
    ssh.run(&write, &quelead).context("cannot copy quelead to the machine")?;
    Ok(ssh.command(&format!("sh -c 'exec 3<{copy}; rm {copy}; exec /proc/self/fd/3 {ROLE}'")))
}

/// A running `quelead probe`.
struct Prober {
    child: Child,
    output: BufReader<ChildStdout>,
}

impl Prober {
    fn start(mut command: Command) -> Result<(Self, Reply)> {
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().context("cannot run quelead")?;
        let output = BufReader::new(child.stdout.take().context("quelead has no output")?);
        let mut prober = Self { child, output };
        while !prober.line()?.trim_end().ends_with(GREETING) {}
        let state = prober.ask(&Request::Start)?;
        Ok((prober, state))
    }

    fn line(&mut self) -> Result<String> {
        let (mut line, mut errors) = (String::new(), String::new());
        if self.output.read_line(&mut line)? > 0 {
            return Ok(line);
        }
        if let Some(stderr) = self.child.stderr.take() {
            BufReader::new(stderr.take(1_024)).read_line(&mut errors)?;
        }
        bail!("`quelead {ROLE}` has ended: {}", errors.trim())
    }

    fn ask(&mut self, request: &Request) -> Result<Reply> {
        let line = serde_json::to_string(request)? + "\n";
        // If it has ended, its output says why.
        let _ = self.child.stdin.as_mut().map(|input| input.write_all(line.as_bytes()));
        let mut reply: Reply = serde_json::from_str(&self.line()?)?;
        reply.error.take().map_or(Ok(reply), |error| Err(anyhow!(error)))
    }

    /// Makes this host's part of the plan, and returns it with a finding for what was left out.
    fn send(
        &mut self,
        index: usize,
        plan: &[Attempt],
        is_stopped: bool,
    ) -> (Vec<Attempt>, Vec<Finding>) {
        let part = |sender| {
            let own = plan.iter().filter(|it| it.sender.unwrap_or(it.receiver) == index);
            Vec::from_iter(own.filter(|it| it.sender == sender).cloned())
        };
        let mut results = vec![
            ("the ports of the other hosts", self.make(part(Some(index)), Request::Send)),
            ("the host's ports", self.make(part(None), Request::SendFromLink)),
        ];
        if is_stopped {
            results.push(("a published port", Err(anyhow!("the node's agent is not running"))));
        } else if !plan.iter().any(|it| it.receiver == index && it.path != Path::Input) {
            let trial = self.ask(&Request::Publish).map(|it| probe::trial(index, &it.outcomes));
            results.push(("a published port", trial));
        }
        let (mut attempts, mut problems) = (Vec::new(), Vec::new());
        for (what, result) in results {
            match result {
                Ok(made) => attempts.extend(made),
                Err(error) => problems.push(not_tried(&format!("{what}: {error:#}"), REPEAT)),
            }
        }
        (attempts, problems)
    }

    fn make(
        &mut self,
        mut attempts: Vec<Attempt>,
        request: fn(Vec<probe::Target>) -> Request,
    ) -> Result<Vec<Attempt>> {
        if !attempts.is_empty() {
            let outcomes =
                self.ask(&request(attempts.iter().map(|it| it.target).collect()))?.outcomes;
            ensure!(outcomes.len() == attempts.len(), "`quelead {ROLE}` has left out some ports");
            attempts.iter_mut().zip(outcomes).for_each(|(it, outcome)| it.outcome = outcome);
        }
        Ok(attempts)
    }
}

impl Drop for Prober {
    fn drop(&mut self) {
        // Waiting closes its input, which ends it.
        let _ = self.child.wait();
    }
}
