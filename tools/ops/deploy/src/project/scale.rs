//! Changes `replicas` and leaves the rest of the spec's text as it is.

use anyhow::{Context as _, Result, bail, ensure};
use records::Submission;
use sched::Spec;
use sched::spec::Kind;
use toml::de::DeTable;

use super::lifecycle::submit_and_wait;
use crate::app::deployment::Deployment;
use crate::app::outcome::Outcome;
use crate::app::wait::WaitOptions;
use crate::deploy::volumes::planned_apps;
use crate::volumes::named::{self, Request};
use client::types::CreateVolume;
use ops_context::context::{Context, split_namespace};
use sched::spec::Volume;

/// Sets an app's number of replicas.
pub async fn scale(
    context: &Context,
    app: &str,
    replicas: u32,
    force: &[String],
    options: &WaitOptions,
) -> Result<Outcome> {
    let (namespace, app) = split_namespace(app);
    let name = format!("{namespace}/{app}");
    let now = Deployment::get(context, namespace, app).await?.in_effect()?;
    let spec = now
        .spec()
        .map_err(|_| anyhow::anyhow!("this version of quelea cannot read the spec of {name}"))?;
    if let Some(instead) = instead_of_replicas(&spec) {
        bail!("cannot scale {name}: {instead}; edit the spec that `quelea app spec {name}` prints");
    }
    let document = with_replicas(&now.document, replicas)?;
    let scaled = Submission { document, origin: 0, ..now };
    if let Ok(new) = scaled.spec() {
        crate::deploy::host_writers::check(context, (Some(&spec), &new), |_| true, force).await?;
    }
    let scaled = crate::release::writers::admit(context, scaled, force).await?;
    let request = |entry: &Volume, slot| {
        let Volume { size_bytes, class, retain_ms, .. } = entry.clone();
        let create = CreateVolume {
            size_bytes,
            class,
            retain_ms,
            replicas: Some(2),
            ..CreateVolume::default()
        };
        Request {
            owner: entry.owner_for_slot(&spec, slot),
            create,
            node: None,
            share_with: Vec::new(),
        }
    };
    // Each new replica gets its replicated volumes.
    let slots = (spec.replicas..replicas)
        .flat_map(|slot| spec.replicated_local().map(move |it| (it, slot)));
    let requests: Vec<Request> = slots.map(|(entry, slot)| request(entry, slot)).collect();
    named::ensure(context, &requests, &planned_apps(std::slice::from_ref(&scaled))).await?;
    submit_and_wait(context, options, scaled).await
}

/// Explains what sets the number of pods for apps that do not use `replicas`.
fn instead_of_replicas(spec: &Spec) -> Option<&'static str> {
    match spec.kind {
        _ if spec.containers.is_empty() => {
            Some("the app is only a service address, with no pods of its own")
        }
        _ if spec.scale.is_some() => {
            Some("the app is autoscaled between `min` and `max` of `[scale]`")
        }
        Kind::Service => None,
        Kind::Daemon => Some("the app is a daemon, with one pod per node that matches `[place]`"),
        Kind::Job | Kind::Cron => Some(
            "the app is a job: `completions` sets the number of runs and `parallelism` the \
             number of pods at once",
        ),
    }
}

/// Returns the spec's text with a new number of replicas.
fn with_replicas(document: &str, replicas: u32) -> Result<String> {
    let table = DeTable::parse(document).context("the stored spec is not valid TOML")?;
    let table = table.get_ref();
    let (span, text) = match table.get("replicas") {
        Some(value) => (value.span(), replicas.to_string()),
        None => {
            // `app` precedes all tables, so the line after it is at the top level too.
            let app = table.get("app").context("the stored spec has no `app` key")?.span();
            let rest = document.get(app.end..).unwrap_or_default();
            let line = rest.split_inclusive('\n').next().unwrap_or_default();
            let end = if line.ends_with("\r\n") { "\r\n" } else { "\n" };
            let at = app.end + line.len();
            let text = match line.ends_with('\n') {
                true => format!("replicas = {replicas}{end}"),
                false => format!("{end}replicas = {replicas}{end}"),
            };
            (at..at, text)
        }
    };
    let mut changed = document.to_owned();
    changed.replace_range(span, &text);
    let right = Spec::read_stored(&changed).is_ok_and(|spec| spec.replicas == replicas);
    ensure!(
        right,
        "the app's spec would be invalid with {replicas} replicas; see `quelea app spec`"
    );
    Ok(changed)
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONTAINER: &str = "[[container]]\nname = \"c\"\nimage = \"i\"\nenv = { replicas = 3 }\n";

    #[test]
    fn replicas_change_and_nothing_else_of_the_text() {
        for (before, after) in [
            ("app = \"a\"\nreplicas  =  3 # three\n\n", "app = \"a\"\nreplicas  =  8 # three\n\n"),
            ("# A\n\"replicas\" = 0x3\napp = 'a'\n", "# A\n\"replicas\" = 8\napp = 'a'\n"),
            (
                "app = \"a\" # replicas = 3\n# Ours.\n",
                "app = \"a\" # replicas = 3\nreplicas = 8\n# Ours.\n",
            ),
            ("app = \"a\"\r\n", "app = \"a\"\r\nreplicas = 8\r\n"),
            ("\u{feff}app = \"a\"\n", "\u{feff}app = \"a\"\nreplicas = 8\n"),
            ("\u{feff}replicas = 3\napp = \"a\"\n", "\u{feff}replicas = 8\napp = \"a\"\n"),
        ] {
            let scaled = with_replicas(&format!("{before}{CONTAINER}"), 8).unwrap();
            assert_eq!(scaled, format!("{after}{CONTAINER}"));
        }
        let last = "container = [{ name = \"c\", image = \"i\" }]\napp = \"a\"";
        assert_eq!(with_replicas(last, 8).unwrap(), format!("{last}\nreplicas = 8\n"));
    }

    #[test]
    fn daemons_and_jobs_get_a_hint_instead() {
        let instead = |text: &str| {
            let spec = Spec::read_stored(&format!("app = \"a\"\n{text}{CONTAINER}")).unwrap();
            instead_of_replicas(&spec).unwrap_or_default()
        };
        assert!(instead("kind = \"daemon\"\n").contains("[place]"));
        assert!(instead("kind = \"job\"\n").contains("parallelism"));
        assert_eq!(instead(""), "");
    }
}
