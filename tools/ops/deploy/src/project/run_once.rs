//! A one-off command in a pod of its own, with an app's image, variables, volumes and network
//! rules. The pod belongs to a job whose container stands by; the command is then an exec, so its
//! streams and its exit code are exact. The pod's node ends it when its [`Lease`] is closed.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use client::types::{App, AppPhase, Pod, Why};
use client::{exec, routes};
use compact::{BTreeMap, btree_map::Entry};
use hyper_util::rt::TokioIo;
use records::Submission;
use sched::Spec;
use sched::spec::{RUNS_AS_LABEL, Role, VolumeKind, template};
use tokio::io::AsyncWriteExt as _;
use toml::{Table, Value};

use crate::app::deployment::Deployment;
use crate::app::spec::tables;
use crate::app::stop::POLL_INTERVAL;
use crate::app::submit::submit;
use crate::app::watch::AppWatcher;
use crate::deploy::remove::{Selection, remove};
use crate::volumes::{named, target};
use ops_context::context::{Context, split_namespace};
use ops_context::failure::undecided;

/// The top-level keys that the job takes from the app.
const KEPT: [&str; 11] = [
    "labels",
    "volume",
    "container",
    "place",
    "allow",
    "hosts",
    "hostname",
    "domainname",
    "sysctls",
    "fs_group",
    "share_pid",
];
/// It ends the pod of a killed `quelea` on a node that knows no leases.
const DEADLINE: &str = "24h";
/// If the job has no pod after this time, the user is told why.
const PLACEMENT_TIME: Duration = Duration::from_secs(3);

/// An idle connection to the pod's node. That of the command cannot serve: while its buffers are
/// full, the node would not notice its end.
pub type Lease = hyper::upgrade::Upgraded;

/// What to run.
#[derive(Debug, Default)]
pub struct Request {
    /// `[NAMESPACE/]APP`.
    pub app: String,
    /// The default is the first main container.
    pub container: Option<String>,
    /// Replaces the entrypoint; empty for none.
    pub entrypoint: Option<String>,
    /// Replaces the entrypoint's arguments, unless it is empty.
    pub args: Vec<String>,
    /// Named volumes that take the place of these entries of the spec. If it is set, the app's
    /// other data is out of reach: its other volumes are empty, and the pod has no network.
    pub stand_ins: Option<BTreeMap<String, String>>,
}

/// Submits the job, and returns its `NAMESPACE/APP`. The caller must [`delete`] it.
pub async fn create(context: &Context, request: &Request) -> Result<String> {
    create_with_consent(context, request, &[]).await
}

/// As [`create`], with the values of `--force`.
pub async fn create_with_consent(
    context: &Context,
    request: &Request,
    force: &[String],
) -> Result<String> {
    let (job, of) = prepare(context, request).await?;
    let app = Deployment::get(context, &of.namespace, &of.app).await?.in_effect()?;
    let job = crate::release::writers::admit_one_off(context, job, &app, force).await?;
    // The next command tries again.
    let _ = delete_leftovers(context, Some(&of.namespace)).await;
    let name = format!("{}/{}", job.namespace, job.app);
    submit(context, job).await.map(|_| name)
}

/// The job, and the spec of its app.
pub async fn prepare(context: &Context, request: &Request) -> Result<(Submission, Spec)> {
    let (namespace, app) = split_namespace(&request.app);
    let now = Deployment::get(context, namespace, app).await?.in_effect()?;
    let spec = now.spec().ok().context("this version of quelea cannot read the app's spec")?;
    let name = format!(
        "{app:.50}-run-{:06x}",
        sched::hash::stable(&[
            &setup::host::wall_ms().to_le_bytes(),
            &std::process::id().to_le_bytes()
        ]) >> 40
    );
    for volume in spec.volumes.iter().filter(|it| it.is_local() && request.stand_ins.is_none()) {
        context.note(format!(
            "the local volume {} belongs to a replica, so the command gets an empty one",
            volume.name
        ));
    }
    let document = document(&now.document, &spec, &name, request)?;
    let Submission { namespace, images, require, level, mut network_volumes, .. } = now;
    network_volumes.retain(|_, _| request.stand_ins.is_none());
    let base = Submission { app: name, document, ..Submission::default() };
    Ok((Submission { namespace, images, require, level, network_volumes, ..base }, spec))
}

/// Deletes the completed jobs of killed clients, which no node can do: an operator signed them.
pub async fn delete_leftovers(context: &Context, namespace: Option<&str>) -> Result<()> {
    delete_all(context, &leftovers(context, namespace).await?).await
}

/// Deletes such jobs if only they keep a named volume from being deleted.
pub async fn release_volume(context: &Context, name: &str) -> Result<()> {
    let owner = target::parse_name(name)?;
    let users = named::find(context, &owner).await?.into_iter().flat_map(|volume| volume.apps);
    let users = Vec::from_iter(users.map(|it| format!("{}/{}", it.namespace, it.app)));
    let all = leftovers(context, Some(&owner.namespace)).await?;
    if users.iter().all(|app| all.contains(app)) {
        delete_all(context, &users).await?;
    }
    Ok(())
}

async fn leftovers(context: &Context, namespace: Option<&str>) -> Result<Vec<String>> {
    let query = namespace.map(|it| format!("?namespace={}", client::escape(it)));
    let mut apps: Vec<App> =
        context.endpoint.get(&(routes::apps() + &query.unwrap_or_default())).await?;
    apps.retain(|it| {
        it.phase == AppPhase::Completed && namespace.is_none_or(|own| own == it.namespace)
    });
    let mut found = Vec::new();
    for App { namespace, app, .. } in &apps {
        let job = Deployment::get(context, namespace, app).await?.in_effect()?.spec();
        if job.is_ok_and(|it| it.runs_as().is_some() && it.containers.iter().any(|it| it.standby)) {
            found.push(format!("{namespace}/{app}"));
        }
    }
    Ok(found)
}

async fn delete_all(context: &Context, jobs: &[String]) -> Result<()> {
    for job in jobs {
        remove(context, &Selection::app(context, job).await?, None).await?;
    }
    Ok(())
}

fn document(text: &str, spec: &Spec, name: &str, request: &Request) -> Result<String> {
    let app = format!("{}/{}", spec.namespace, spec.app);
    ensure!(!spec.containers.is_empty(), "{app} is only a service address, and has no image");
    let wanted = request.container.as_ref();
    let chosen = spec
        .containers
        .iter()
        .position(|c| wanted.map_or(c.role == Role::Main, |name| c.name == *name));
    let chosen = chosen.with_context(|| {
        let names = Vec::from_iter(spec.containers.iter().map(|c| c.name.as_str())).join(", ");
        format!("{app} has no such container; its containers are: {names}")
    })?;
    ensure!(
        spec.containers[chosen].exec.is_none(),
        "{app} runs a program of the host; use `quelea exec`"
    );
    let mut job: Table = text.parse()?;
    job.retain(|key, _| KEPT.contains(&key));
    let mut labels = spec.labels.clone();
    labels.retain(|key, _| key != "app");
    labels.insert(RUNS_AS_LABEL.into(), spec.app.clone());
    let own =
        [("app", &*format!("{}/{name}", spec.namespace)), ("kind", "job"), ("deadline", DEADLINE)];
    job.extend(own.map(|(key, value)| (key.to_owned(), value.into())));
    job.extend([
        ("retries".into(), 0.into()),
        (
            "labels".into(),
            Table::from_iter(labels.into_iter().map(|(key, value)| (key, value.into()))).into(),
        ),
    ]);
    if let Some(place) = job.get_mut("place").and_then(Value::as_table_mut) {
        place.retain(|key, _| ["require", "tolerate"].contains(&key));
    }
    for (table, volume) in tables(&mut job, "volume").zip(&spec.volumes) {
        table.remove("copy");
        let has_data = matches!(volume.kind, VolumeKind::Local | VolumeKind::Named)
            || (volume.path.is_some() && spec.writes(volume));
        if let Some(source) = request.stand_ins.as_ref().and_then(|all| all.get(&volume.name)) {
            table.retain(|key, _| key == "name");
            table.extend([
                ("kind".into(), "named".into()),
                ("source".into(), source.clone().into()),
            ]);
        } else if volume.is_local() || (has_data && request.stand_ins.is_some()) {
            table.retain(|key, _| key == "name");
            table.insert("kind".into(), "scratch".into());
        } else if volume.kind == VolumeKind::Local {
            table.insert("kind".into(), "named".into());
            table.insert("source".into(), volume.owner_for_slot(spec, 0).app.into());
        }
    }
    if request.stand_ins.is_some() {
        if let Some(Value::Table(hosts)) = job.get_mut("hosts") {
            hosts.retain(|_, ip| ip.as_str() != Some(sched::spec::host_access::GATEWAY_NAME));
        }
        tables(&mut job, "container").for_each(|table| drop(table.remove("host_access")));
        job.insert("allow".into(), "from = []\nto = []".parse::<Table>()?.into());
    }
    // Init containers and sidecars may prepare what a main container needs.
    let is_main = spec.containers[chosen].role == Role::Main && request.stand_ins.is_none();
    let mut containers = Vec::new();
    for (at, table) in tables(&mut job, "container").enumerate() {
        if at == chosen {
            stand_by(table, request);
        }
        if at == chosen || (is_main && spec.containers[at].role != Role::Main) {
            containers.push(table.clone());
        }
    }
    job.insert("container".into(), containers.into());
    Ok(job.to_string())
}

fn stand_by(container: &mut Table, Request { entrypoint, args, .. }: &Request) {
    let dropped = ["ready", "live", "start", "primary", "restart", "role", "stdin", "ready_after"];
    container.retain(|key, _| !dropped.contains(&key));
    container.insert("standby".into(), true.into());
    let words = |words: &[String]| Vec::from_iter(words.iter().map(|word| template::escape(word)));
    if let Some(entrypoint) = entrypoint {
        let command = Vec::from_iter(Some(entrypoint.clone()).filter(|it| !it.is_empty()));
        container.insert("command".into(), words(&command).into());
    }
    if entrypoint.is_some() || !args.is_empty() {
        container.insert("args".into(), words(args).into());
    }
}

/// Waits until the job's pod runs. An older node gives no lease.
pub async fn pod(context: &Context, job: &str, timeout: Duration) -> Result<(Pod, Option<Lease>)> {
    let ((namespace, app), start) = (split_namespace(job), Instant::now());
    let mut watched = AppWatcher::new(&context.endpoint, Some(namespace), Some(app)).await?;
    let (mut leases, mut is_told) = (BTreeMap::new(), false);
    while start.elapsed() < timeout {
        let is_unplaced = leases.is_empty() && start.elapsed() > PLACEMENT_TIME;
        if is_unplaced && !std::mem::replace(&mut is_told, true) {
            context
                .note(format!("waiting for a node for the command\n{}", why(context, job).await));
        }
        for pod in watched.apps.values().flat_map(|app| &app.pods) {
            if pod.over {
                bail!("the pod for the command did not start: {}", pod.reason);
            }
            if let Entry::Vacant(entry) = leases.entry(pod.claim.clone()) {
                entry.insert(lease(context, pod).await.ok());
            }
            if pod.state == "running" {
                return Ok((pod.clone(), leases.remove(&pod.claim).flatten()));
            }
        }
        watched.next(POLL_INTERVAL).await?;
    }
    let (seconds, why) = (timeout.as_secs(), why(context, job).await);
    Err(undecided(format!("the pod for the command has not started after {seconds} s\n{why}")))
}

async fn why(context: &Context, job: &str) -> String {
    let (namespace, app) = split_namespace(job);
    let why: Why = context.endpoint.get(&routes::why(namespace, app)).await.unwrap_or_default();
    why.text.trim_end().to_owned()
}

async fn lease(context: &Context, pod: &Pod) -> Result<Lease> {
    let path = routes::exec(&pod.namespace, &pod.name) + "?lease=true";
    let node = context.reach(&pod.node).await?;
    let answer = node.upgrade(&path, client::empty(), exec::PROTOCOL).await?;
    let mut lease = TokioIo::new(hyper::upgrade::on(answer).await?);
    // The node gives up a lease that is not confirmed.
    lease.write_u8(0).await?;
    lease.flush().await?;
    Ok(lease.into_inner())
}

/// Deletes the job, and waits for its pod, which may hold a volume.
pub async fn delete(context: &Context, job: &str, timeout: Duration) -> Result<()> {
    let selection = Selection::app(context, job).await?;
    remove(context, &selection, Some(timeout)).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    const APP: &str = r#"app = "shop/web"
replicas = 3
before = ["db"]
labels = { app = "web", tier = "front" }
publish = [{ port = 80 }]
place = { priority = 5, require = ["ssd"] }
volume = [{ name = "own", kind = "local" }, { name = "media", kind = "named" }]
[[container]]
name = "prepare"
image = "i"
role = "init"
[[container]]
name = "web"
image = "i"
command = ["entry"]
args = ["serve"]
restart = "always"
env = { A = "b" }
ready = { tcp = ":80" }
[[container]]
name = "other"
image = "i"
"#;

    fn job(request: &Request) -> Result<Spec> {
        let text = document(APP, &Spec::parse(APP, "").unwrap(), "web-run", request)?;
        Ok(Spec::parse(&text, "").unwrap())
    }

    #[test]
    fn the_job_has_the_environment_of_the_app_but_none_of_its_traffic() {
        let spec =
            job(&Request { args: vec!["{{ pod.ip }}".into()], ..Request::default() }).unwrap();
        assert_eq!((spec.runs_as(), spec.label("tier")), (Some("web"), Some("front")));
        assert!(spec.publish.is_empty() && spec.before.is_empty() && spec.place.require.len() == 1);
        let kinds = Vec::from_iter(spec.volumes.iter().map(|volume| volume.kind));
        assert_eq!(kinds, [VolumeKind::Scratch, VolumeKind::Named]);
        let [init, web] = &spec.containers[..] else { panic!("{spec:?}") };
        assert!(!init.standby && web.standby && web.ready.is_none() && web.env.contains_key("A"));
        assert_eq!(web.command.as_ref().unwrap(), &["entry"]);
        assert_eq!(web.args.as_ref().unwrap(), &["{{{{ pod.ip }}"]);
    }

    #[test]
    fn an_init_container_runs_alone_and_an_unknown_one_is_refused() {
        let of = |name: &str| job(&Request { container: Some(name.into()), ..Request::default() });
        assert_eq!(of("prepare").unwrap().containers.len(), 1);
        assert!(of("db").unwrap_err().to_string().ends_with("prepare, web, other"));
    }
}
