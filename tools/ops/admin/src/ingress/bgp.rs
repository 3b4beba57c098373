//! The app that runs BIRD on the nodes that announce the floating addresses (ADR 049).

#[cfg(target_os = "linux")]
mod image;

use anyhow::{Context as _, Result, ensure};
use records::bgp::{APP, CONFIG_FILE, DIR, LABEL, SOCKET_FILE};
use records::{Key, NodeSettings};
use sched::spec::host_access::NETWORK;

use crate::system_app::{self, NAMESPACE};
use ops_context::context::Context;
use ops_deploy::app::deployment::newest;
use ops_deploy::app::submit::submit_with;
use ops_deploy::deploy;
use ops_deploy::specs::{self, Input, Source};
use ops_objects::image::resolve::Pull;

/// The name of the image that is made from Debian's package.
const IMAGE: &str = "quelea-bird";

fn document(image: &str) -> String {
    let image = toml::Value::from(image);
    format!(
        r#"# Written by `quelea ingress set --bgp on`. Each node gives its pod the configuration.
app = "{NAMESPACE}/{APP}"
kind = "daemon"
drain = "0s"
place = {{ require = ["{LABEL}"], tolerate = ["*"] }}
update = {{ watch = "3s" }}

[[container]]
name = "bird"
image = {image}
command = ["/usr/sbin/bird", "-f", "-c", "{DIR}/{CONFIG_FILE}", "-s", "{DIR}/{SOCKET_FILE}"]
user = "0:0"
host_access = ["{NETWORK}"]
caps = ["NET_ADMIN", "NET_BIND_SERVICE", "NET_RAW"]
cpu = 0.001
read_only = true
stop = {{ grace = "2s" }}
"#
    )
}

/// Deploys the app. Without `image`, one that is deployed stays.
pub(super) async fn deploy(context: &Context, image: Option<&str>) -> Result<()> {
    let before = newest(context, NAMESPACE, APP).await?;
    ensure!(
        before.as_ref().is_none_or(|before| before.document.contains(LABEL)),
        "the app {NAMESPACE}/{APP} exists, and BGP needs that name; deploy it under another one"
    );
    if image.is_none() && before.is_some_and(|before| !before.stopped) {
        return Ok(());
    }
    if image.is_none_or(str::is_empty) {
        #[cfg(target_os = "linux")]
        let pushed = image::push(context, IMAGE).await;
        #[cfg(not(target_os = "linux"))]
        let pushed: Result<()> = Err(anyhow::anyhow!("that needs Linux"));
        pushed.context(
            "cannot make an image from Debian's package bird2; give one with BIRD 2 or 3 as \
             /usr/sbin/bird by --bgp-image",
        )?;
    }
    let document = document(image.filter(|it| !it.is_empty()).unwrap_or(IMAGE));
    let spec = specs::parse(&document, "--bgp-image", context.reporter())?;
    let source = Source::new(APP.into(), document, spec);
    let is_offline = std::env::var_os("QUELEA_PULL").is_some_and(|it| it == "never");
    let pull = if is_offline { Pull::Never } else { Pull::Missing };
    system_app::grant(context, NETWORK).await?;
    let submission = deploy::resolve(context, &Input { pull, ..Input::default() }, &source).await?;
    submit_with(context, submission, false).await.map(drop)
}

/// Deletes the app, and takes its grant back.
pub(super) async fn remove(context: &Context) -> Result<()> {
    if !newest(context, NAMESPACE, APP).await?.is_some_and(|it| it.document.contains(LABEL)) {
        return Ok(());
    }
    let key = Key::App(NAMESPACE, APP).to_string();
    let last = context.record(&key).await?;
    context.submit(&context.operator()?.record(&key, last.as_ref(), None)).await?;
    let key = Key::NodeSettings(NodeSettings::ALL).to_string();
    let last = context.record(&key).await?;
    let body = last.as_ref().and_then(|last| last.body.as_deref());
    let mut settings = body.map(NodeSettings::decode).transpose()?.unwrap_or_default();
    let change = format!("grants.namespace.{NAMESPACE}.host_access-={NETWORK}");
    if setup::settings::change(&mut settings.values, &change).is_ok() {
        let body = (!settings.values.is_empty()).then(|| settings.encode());
        context.submit(&context.operator()?.record(&key, last.as_ref(), body)).await?;
    }
    Ok(())
}
