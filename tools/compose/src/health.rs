//! `healthcheck` and `restart`.

pub(crate) mod of_image;

use sched::spec::Restart;
use sched::spec::units::show_duration;

use crate::Error;
use crate::app::{Cx, image_name};
use crate::deploy::swarm;
use crate::load::is_true;
use crate::note::Weight;
use crate::service::{milliseconds, number};
use crate::write::Table;
use crate::yaml::Node;

/// Docker's defaults.
const EVERY_MS: u64 = 30_000;
const TIMEOUT_MS: u64 = 30_000;
const RETRIES: u64 = 3;
/// The longest probe period: traffic waits for the first success.
const EVERY_MAX_MS: u64 = 5_000;

/// Whether a service gets a readiness probe.
pub(crate) fn has_check(service: &Node) -> bool {
    let check = service.get("healthcheck").filter(|check| !is_true(check, "disable"));
    check.is_some_and(|check| check.strings_at("test").first().is_some_and(|word| word != "NONE"))
}

/// A health check as `ready`, and in a stack of Swarm also as `live`.
pub(crate) fn ready(
    cx: &mut Cx<'_>,
    service: &str,
    node: &Node,
    table: &mut Table,
) -> Result<(), Error> {
    if !has_check(node) {
        node.consume_at("healthcheck");
    }
    let Some(check) = node.get("healthcheck").filter(|check| !is_true(check, "disable")) else {
        return Ok(());
    };
    let test: Vec<String> = check
        .get("test")
        .map(Node::items)
        .unwrap_or_default()
        .iter()
        .filter_map(Node::scalar)
        .map(|word| sched::spec::template::escape(&word))
        .collect();
    let exec = match test.split_first() {
        Some((word, _)) if word == "NONE" => return Ok(()),
        Some((word, rest)) if word == "CMD" => rest.to_vec(),
        Some((word, rest)) if word == "CMD-SHELL" => {
            vec!["sh".to_owned(), "-c".to_owned(), rest.join(" ")]
        }
        Some(_) => {
            let error = Error::at(
                &check.at,
                "the healthcheck's `test` must begin with CMD, CMD-SHELL or NONE",
            );
            return Err(error.help("test: [\"CMD\", \"/check\"]"));
        }
        None => return Ok(()),
    };
    let time = |key: &str, default: u64| check.get(key).map_or(Ok(default), milliseconds);
    let (every, timeout) = (time("interval", EVERY_MS)?, time("timeout", TIMEOUT_MS)?);
    let retries = check.get("retries").map_or(Ok(RETRIES), number)?;
    // In Docker, 0 selects the default.
    let or = |value: u64, default: u64| if value == 0 { default } else { value };
    let (every, retries) = (or(every, EVERY_MS), or(retries, RETRIES));
    let often = every.min(or(time("start_interval", 0)?, EVERY_MAX_MS)).clamp(100, EVERY_MAX_MS);
    let fail = (every * retries).div_ceil(often).clamp(1, 1000);
    let mut ready = Table::default().with("exec", exec).with("every", show_duration(often));
    ready.set("timeout", show_duration(or(timeout, TIMEOUT_MS).clamp(10, 600_000)));
    if fail != 3 {
        ready.set("fail", fail);
    }
    let grace = time("start_period", 0)?;
    if grace > 0 {
        ready.set("start_grace", show_duration(grace));
    }
    table.set("ready", ready.clone());
    if is_self_healing(cx, service, node) {
        let image = cx.request.flock.images.get(&image_name(cx.project, service, node));
        let of_image = image.and_then(|image| image.health_check.as_ref());
        // Docker's first check comes after one interval, and ours at once.
        let grace = or(grace, of_image.map_or(0, |check| check.start_period_ms)) + often;
        table.set("live", ready.with("start_grace", show_duration(grace)));
    }
    Ok(())
}

/// Whether a container that fails its health check is restarted.
fn is_self_healing(cx: &mut Cx<'_>, service: &str, node: &Node) -> bool {
    const KEY: &str = "healthcheck";
    if cx.is_job(service) {
        return false;
    }
    let is_labelled = node.get("labels").is_some_and(|labels| is_true(labels, "autoheal"));
    if !cx.is_stack && !is_labelled {
        if ["deploy.replicas", "deploy.restart_policy"].iter().any(|it| node.at_path(it).is_some())
        {
            let note = "an unhealthy replica gets no traffic; to restart it as Swarm does, add the \
                        label `autoheal=true`";
            cx.notes.add(Weight::Differs, KEY, service, &node.at, note);
        }
        return false;
    }
    let change = (KEY, "an unhealthy replica is not restarted");
    !cx.keeps((service, node), change, |_, it| it.ready.is_some() && it.live.is_none())
}

/// Swarm also restarts programs that succeeded.
fn restarts_by_default(cx: &mut Cx<'_>, service: &str, node: &Node) -> bool {
    let change = ("restart", "a program that exits with code 0 is not restarted");
    swarm::has_keys(node)
        || (cx.is_stack
            && !cx.keeps((service, node), change, |_, it| it.restart == Restart::OnFailure))
}

/// A value of `restart` or of `restart_policy.condition`.
fn policy_of(word: &str) -> Restart {
    match word {
        "always" | "unless-stopped" | "any" => Restart::Always,
        "no" | "none" | "false" => Restart::Never,
        _ => Restart::OnFailure,
    }
}

/// By default Docker restarts nothing. Here a crashed program is restarted, a successful one is
/// not.
pub(crate) fn restart(cx: &mut Cx<'_>, service: &str, node: &Node, table: &mut Table) {
    let policy = node.get("deploy").and_then(|deploy| deploy.get("restart_policy"));
    let condition = policy.and_then(|policy| policy.get("condition")?.scalar());
    let note = node.get("restart").and_then(Node::scalar).or(condition.clone());
    let is_bounded = note.as_ref().is_some_and(|note| note.contains(':'))
        || policy.is_some_and(|policy| policy.get("max_attempts").is_some());
    let note = note.as_deref().map(|note| note.split(':').next().unwrap_or_default());
    if let Some(word) =
        note.filter(|it| policy_of(it) == Restart::OnFailure && !["", "on-failure"].contains(it))
    {
        let at = node.get("restart").or(policy).map_or(&node.at, |node| &node.at);
        let note = format!(
            "{word:?} is no restart policy, and counts as on-failure; use no, always, \
             on-failure or unless-stopped"
        );
        cx.notes.add(Weight::Differs, "restart", service, at, note);
    }
    if is_bounded && !cx.is_job(service) {
        node.consume_at("deploy.restart_policy.max_attempts");
        let at = node.get("restart").or(policy).map_or(&node.at, |node| &node.at);
        let note = "the retry limit is ignored; a failing container keeps being restarted, with \
            backoff";
        cx.notes.add(Weight::Differs, "restart: on-failure:N", service, at, note);
    }
    if cx.is_job(service) {
        let retries = node.get("restart").and_then(Node::scalar);
        let retries = retries.as_deref().and_then(|text| text.split_once(':')?.1.parse().ok());
        match (note, retries) {
            (_, Some(count)) => cx.retries = Some(count),
            (None | Some("no" | "none" | "false"), _) => cx.retries = Some(0),
            _ => {}
        }
        return;
    }
    let change = ("restart", "it overrides `deploy.restart_policy`");
    let policy = match (note.map(policy_of), condition.as_deref().map(policy_of)) {
        (Some(own), Some(other))
            if own != other && !cx.keeps((service, node), change, |_, it| it.restart == own) =>
        {
            other
        }
        (Some(own), _) => own,
        (None, _) if restarts_by_default(cx, service, node) => Restart::Always,
        (None, _) => Restart::OnFailure,
    };
    match policy {
        Restart::Always => {}
        Restart::Never => table.set("restart", "never"),
        Restart::OnFailure => table.set("restart", "on-failure"),
    }
}
