//! The parent process: starts the nodes, sends commands, and collects their timestamped reports.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::UdpSocket;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use compact::BTreeMap;

use crate::node::clock_us;
use crate::scenario::{self, Samples, TIMEOUT_S};

pub(crate) struct Flock {
    children: Vec<Child>,
    reports: Receiver<(usize, String)>,
    /// The time of each distinct report, by node, keyword and argument.
    first_us: BTreeMap<(usize, String, String), u64>,
    /// Each node's latest report per keyword.
    last: BTreeMap<(usize, String), (u64, String)>,
}

pub(crate) struct JoinTimes {
    /// From the first node's start until all nodes know all members.
    pub(crate) took_s: f64,
    /// Each node's start, relative to the first.
    pub(crate) starts_us: Vec<u64>,
    /// CPU time per node since its process started. `waited_s` is its run queue time.
    pub(crate) ran_s: f64,
    pub(crate) waited_s: f64,
}

impl Flock {
    /// Spawns `count` processes and waits until they are ready to start.
    pub(crate) fn open(count: usize, cold: bool) -> Flock {
        // Find a free port for the seed.
        let seed = UdpSocket::bind("127.0.0.1:0").and_then(|s| s.local_addr()).expect("loopback");
        let (send, reports) = channel();
        let (first_us, last) = (BTreeMap::new(), BTreeMap::new());
        let mut flock = Flock { children: Vec::new(), reports, first_us, last };
        let exe = std::env::current_exe().expect("our path");
        for index in 0..count {
            let mut child = Command::new(&exe)
                .args(["node", &index.to_string(), &seed.to_string()])
                .args(cold.then_some("cold"))
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .spawn()
                .expect("starts");
            let stdout = child.stdout.take().expect("piped");
            let send = send.clone();
            std::thread::spawn(move || {
                for line in BufReader::new(stdout).lines().map_while(Result::ok) {
                    if send.send((index, line)).is_err() {
                        return;
                    }
                }
            });
            flock.children.push(child);
        }
        let all: Vec<usize> = (0..count).collect();
        flock.until("open", "", &all);
        flock
    }

    pub(crate) fn join(&mut self) -> JoinTimes {
        let all: Vec<usize> = (0..self.children.len()).collect();
        all.iter().for_each(|n| self.send(*n, "go"));
        let known_us = self.until("live", &all.len().to_string(), &all);
        let at = |n: &usize| self.first_us[&(*n, "start".to_owned(), String::new())];
        let starts: Vec<u64> = all.iter().map(at).collect();
        let first_us = starts.iter().copied().min().unwrap_or(0);
        JoinTimes {
            took_s: seconds(known_us - first_us),
            starts_us: starts.into_iter().map(|at| at - first_us).collect(),
            ran_s: self.schedstat_s(0),
            waited_s: self.schedstat_s(1),
        }
    }

    /// Runs the update, idle and crash phases.
    pub(crate) fn run_scenario(&mut self, samples: &mut Samples) {
        let all: Vec<usize> = (0..self.children.len()).collect();
        self.rest(scenario::REST_S);
        for round in 0..scenario::UPDATES {
            let (writer, key) = (round % all.len(), scenario::key(round));
            self.send(writer, &format!("put {key}"));
            let known_us = self.until("has", &key, &all);
            let put_us = self.first_us[&(writer, "put".to_owned(), key)];
            samples.update_s.push(seconds(known_us - put_us));
            self.rest(scenario::BETWEEN_UPDATES_S);
        }
        self.rest(scenario::SETTLE_S);
        let before = self.sent();
        self.rest(scenario::IDLE_S);
        let rates = self.sent().into_iter().zip(before).map(|((at_us, bytes), (from_us, had))| {
            (bytes - had) as f64 / seconds(at_us - from_us)
        });
        samples.idle_rate.push(rates.sum::<f64>() / all.len() as f64);
        for victim in 1..=scenario::CRASHES {
            let killed_us = clock_us();
            self.children[victim].kill().expect("it lives");
            let left: Vec<usize> = all.iter().copied().filter(|n| *n == 0 || *n > victim).collect();
            let known_us = self.until("dead", &scenario::name(victim), &left);
            samples.crash_s.push(seconds(known_us - killed_us));
            self.rest(scenario::BETWEEN_CRASHES_S);
        }
    }

    /// Half of each round trip that the nodes' probes took, microseconds.
    pub(crate) fn latencies_us(&mut self) -> Vec<u64> {
        self.sent();
        let rtts = self.last.iter().filter(|((_, word), _)| word == "rtt");
        let rtts = rtts.flat_map(|(_, (_, list))| list.split(' '));
        rtts.filter_map(|rtt| rtt.parse::<u64>().ok()).map(|rtt| (rtt / 2).max(1)).collect()
    }

    /// Each node's timestamp and bytes sent so far.
    fn sent(&mut self) -> Vec<(u64, u64)> {
        let all: Vec<usize> = (0..self.children.len()).collect();
        let running: Vec<usize> =
            all.into_iter().filter(|n| matches!(self.children[*n].try_wait(), Ok(None))).collect();
        let word = |n: usize| (n, "sent".to_owned());
        for node in &running {
            self.last.remove(&word(*node));
            self.send(*node, "stat");
        }
        while running.iter().any(|n| !self.last.contains_key(&word(*n))) {
            self.receive(Duration::from_secs(TIMEOUT_S));
        }
        let sent = running.iter().map(|n| &self.last[&word(*n)]);
        sent.map(|(at_us, bytes)| (*at_us, bytes.parse().expect("a number"))).collect()
    }

    /// Waits for this report from all of `nodes`, and returns the time of the last.
    fn until(&mut self, word: &str, rest: &str, nodes: &[usize]) -> u64 {
        loop {
            let reports = nodes.iter().map(|n| (*n, word.to_owned(), rest.to_owned()));
            let when: Option<Vec<u64>> =
                reports.map(|key| self.first_us.get(&key).copied()).collect();
            if let Some(last_us) = when.and_then(|when| when.into_iter().max()) {
                return last_us;
            }
            assert!(self.receive(Duration::from_secs(TIMEOUT_S)), "{word} {rest}: never by all");
        }
    }

    pub(crate) fn rest(&mut self, time_s: u64) {
        let end = Instant::now() + Duration::from_secs(time_s);
        while self.receive(end.saturating_duration_since(Instant::now())) {}
    }

    /// Reads one line from a child; `false` on timeout.
    fn receive(&mut self, timeout: Duration) -> bool {
        let Ok((node, line)) = self.reports.recv_timeout(timeout) else { return false };
        let mut words = line.splitn(3, ' ');
        let word = words.next().unwrap_or("").to_owned();
        let at_us = words.next().and_then(|at| at.parse().ok()).expect("a time");
        let rest = words.next().unwrap_or("").to_owned();
        self.last.insert((node, word.clone()), (at_us, rest.clone()));
        self.first_us.entry((node, word, rest)).or_insert(at_us);
        true
    }

    fn send(&mut self, node: usize, line: &str) {
        let stdin = self.children[node].stdin.as_mut().expect("piped");
        writeln!(stdin, "{line}").expect("it listens");
    }

    /// A column of proc_pid_schedstat(5) in seconds, averaged over the children: 0 is CPU time, 1
    /// run queue time.
    fn schedstat_s(&self, column: usize) -> f64 {
        let number = |child: &Child| {
            let text = std::fs::read_to_string(format!("/proc/{}/schedstat", child.id())).ok()?;
            text.split_ascii_whitespace().nth(column)?.parse::<f64>().ok()
        };
        let all: Vec<f64> = self.children.iter().filter_map(number).collect();
        all.iter().sum::<f64>() / 1e9 / all.len().max(1) as f64
    }
}

impl Drop for Flock {
    fn drop(&mut self) {
        for child in &mut self.children {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

fn seconds(time_us: u64) -> f64 {
    time_us as f64 / 1e6
}
