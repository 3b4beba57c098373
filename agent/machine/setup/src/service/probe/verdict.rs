//! Finds where test packets were lost, and words the findings.

use compact::{BTreeMap, BTreeSet};

use super::advice::{self, Traffic};
use super::{Attempt, Host, PORTS, Path, TRIAL_PORT};
use crate::service::check::{Finding, Level};

/// The fate of a test.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Verdict {
    NotSent,
    LostOnTheWay,
    NotLetIn,
    ReplyLost,
    NotForwarded,
    AppIsSilent,
    Open,
    Forwarded,
}

fn is_trial(attempt: &Attempt) -> bool {
    attempt.target.1.ip().is_unspecified() && attempt.target.1.port() == TRIAL_PORT
}

fn verdict(hosts: &[Host], attempt: &Attempt) -> Verdict {
    let Attempt { sender, receiver, path, target: (tcp, to), outcome } = *attempt;
    let has = |list: &[(u16, u16)], port| list.binary_search(&(outcome.source_port, port)).is_ok();
    let (seen, port) = (&hosts[receiver].state.seen, to.port());
    let is_accepted = outcome.is_accepted == Some(true);
    match path {
        Path::Input if is_accepted => Verdict::Open,
        // A firewall may refuse a connection just as a port without a server does.
        Path::Input if has(&seen.delivered, port) => match tcp && outcome.is_accepted.is_none() {
            true => Verdict::ReplyLost,
            false => Verdict::Open,
        },
        Path::Input if has(&seen.arrived, port) => Verdict::NotLetIn,
        _ if is_accepted => Verdict::Forwarded,
        Path::Unanswered if has(&seen.left, port) => Verdict::Forwarded,
        Path::Published(to) if !is_trial(attempt) && has(&seen.left, to) => Verdict::AppIsSilent,
        _ if has(&seen.arrived, port) => Verdict::NotForwarded,
        _ if sender.is_some_and(|it| !has(&hosts[it].state.seen.left, port)) => Verdict::NotSent,
        _ => Verdict::LostOnTheWay,
    }
}

/// The finding of a machine on which the packets, or some of them, could not be sent.
#[must_use]
pub fn not_tried(why: &str, mend: &str) -> Finding {
    let found = format!("not tried: {why}");
    Finding { check: "firewall", level: Level::Warning, found, mend: mend.into() }
}

/// The findings about one host. A port is reported as open only if it was for all who tried it.
#[must_use]
pub fn findings(hosts: &[Host], attempts: &[Attempt], index: usize) -> Vec<Finding> {
    let mut groups = BTreeMap::<Verdict, Vec<&Attempt>>::new();
    let mut failed = BTreeSet::new();
    for attempt in attempts.iter().filter(|it| it.receiver == index || it.sender == Some(index)) {
        let verdict = verdict(hosts, attempt);
        let is_receiver = attempt.receiver == index;
        if is_receiver && verdict < Verdict::Open {
            failed.insert(attempt.target);
        }
        // Each host gets the findings that its own rules may cause.
        if verdict == Verdict::ReplyLost || is_receiver != (verdict == Verdict::NotSent) {
            groups.entry(verdict).or_default().push(attempt);
        }
    }
    let finding = |(verdict, mut group): (Verdict, Vec<&Attempt>)| {
        group.retain(|it| verdict < Verdict::Open || !failed.contains(&it.target));
        (!group.is_empty()).then(|| describe(hosts, index, verdict, &group))
    };
    let mut all = Vec::from_iter(groups.into_iter().filter_map(finding));
    // No packet can be sent in the name of a node's pods.
    if !attempts.iter().any(|it| it.receiver == index && it.path == Path::Egress)
        && let Some(mend) = advice::zone_for_pods(&hosts[index])
    {
        let found = "mesh0 is in no zone of firewalld, so pods may not reach the outside".into();
        all.push(Finding { check: "firewall", level: Level::Warning, found, mend });
    }
    all
}

fn describe(hosts: &[Host], index: usize, verdict: Verdict, group: &[&Attempt]) -> Finding {
    let other = |it: &&Attempt| if it.receiver == index { it.sender } else { Some(it.receiver) };
    let name = |at: Option<usize>| at.map_or("a temporary link on the host", |it| &hosts[it].name);
    let peers = BTreeSet::from_iter(group.iter().map(other));
    let peers = Vec::from_iter(peers.into_iter().map(name)).join(", ");
    let set = BTreeSet::from_iter(group.iter().map(|it| (it.target.0, it.target.1.port())));
    let (ports, uses) = (list(&set), purposes(&set));
    let advise = |traffic| advice::advise(&hosts[index], traffic, &set);
    let (found, mend) = match verdict {
        Verdict::Open if group.iter().any(|it| it.sender.is_none()) => (
            format!("open to {peers}: {ports}; to try its real links, name two hosts"),
            String::new(),
        ),
        Verdict::Open => (format!("open to {peers}: {ports}"), String::new()),
        Verdict::Forwarded => {
            (format!("forwards {}", forwarded(group, &ports, &peers)), String::new())
        }
        Verdict::NotSent => (
            format!(
                "the host's firewall or routes keep packets from leaving for {peers}: {ports}{uses}"
            ),
            advise(Traffic::Output),
        ),
        Verdict::LostOnTheWay => (
            format!("packets from {peers} do not reach the host: {ports}{uses}"),
            "open these ports in the firewall in between, such as the provider's security group"
                .into(),
        ),
        Verdict::NotLetIn => {
            (format!("the host's firewall blocks {peers}: {ports}{uses}"), advise(Traffic::Input))
        }
        Verdict::ReplyLost => (
            format!("a firewall drops the replies between the host and {peers}: {ports}{uses}"),
            advise(Traffic::Replies),
        ),
        Verdict::NotForwarded => (
            format!("the host's firewall does not forward {}", forwarded(group, &ports, &peers)),
            advise(Traffic::Forward),
        ),
        Verdict::AppIsSilent => (
            format!("the firewall lets {peers} in, but no pod answers on published {ports}"),
            format!(
                "check that the app is ready and admits that client; if so, its replies are dropped: {}",
                advise(Traffic::Forward)
            ),
        ),
    };
    let level = if verdict < Verdict::Open { Level::Warning } else { Level::Ok };
    Finding { check: "firewall", level, found, mend }
}

/// Names the tests that lead through the host.
fn forwarded(group: &[&Attempt], ports: &str, peers: &str) -> String {
    let has_egress = group.iter().any(|it| it.path == Path::Egress);
    let inbound = group.iter().find(|it| it.path != Path::Egress).map(|it| match is_trial(it) {
        true => format!("a port that was published for this test, from {peers}"),
        false => format!("published {ports} from {peers}"),
    });
    let outbound = has_egress.then(|| "connections of pods to the outside".to_owned());
    Vec::from_iter(inbound.into_iter().chain(outbound)).join(", and ")
}

/// Such as `UDP 7400-7401, TCP 80`.
fn list(ports: &BTreeSet<(bool, u16)>) -> String {
    let ports = Vec::from_iter(ports.iter().copied());
    let ranges = ports.chunk_by(|a, b| a.0 == b.0 && a.1 + 1 == b.1).map(|range| {
        let (tcp, first) = range[0];
        let last = range[1..].last().map(|(_, last)| format!("-{last}")).unwrap_or_default();
        format!("{} {first}{last}", if tcp { "TCP" } else { "UDP" })
    });
    Vec::from_iter(ranges).join(", ")
}

fn purposes(ports: &BTreeSet<(bool, u16)>) -> String {
    let needed = PORTS.into_iter().filter(|(tcp, range, _)| {
        ports.iter().any(|(is_tcp, port)| is_tcp == tcp && range.contains(port))
    });
    let mut purposes = Vec::from_iter(needed.map(|(.., purpose)| purpose));
    purposes.dedup();
    if purposes.is_empty() { String::new() } else { format!(" (for {})", purposes.join(", ")) }
}
