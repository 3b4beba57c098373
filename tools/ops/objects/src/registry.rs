//! Registry logins, mirrors and CAs, used by the nodes and by this program.

pub mod credentials;

use std::path::Path;

use anyhow::{Context as _, Result, bail, ensure};
use fetch::registry::known::{login, route};
use fetch::registry::{Client, Settings};
use gossip::Record;
use quelea_http::{Proxy, Url};
use records::Key;
use records::registry::{LOGIN, RegistryRoute, login_name, login_prefix};
use serde::Serialize;
use zeroize::Zeroizing;

use self::credentials::local_login;
use crate::values;
use ops_context::context::Context;
use ops_context::input;

/// A login or a mirror setting, as listed.
#[derive(Clone, Debug, Default, Serialize)]
pub struct View {
    pub prefix: String,
    /// The namespace that it applies to; `default` means all.
    pub namespace: String,
    /// The user name, if this operator can decrypt the login.
    pub user: String,
    pub mirrors: Vec<String>,
    pub only_mirrors: bool,
    pub own_authority: bool,
    /// Nodes that can read the login.
    pub readers: Vec<String>,
    /// The same as `signed_by`.
    pub by: String,
    pub signed_by: String,
    pub signed_ms: u64,
}

/// Verifies and stores a login, given as `user:password`, for the nodes that `to` selects. Returns
/// their names. Here and below, `prefix` comes from [`normalize`].
pub async fn log_in(
    context: &Context,
    prefix: &str,
    namespace: &str,
    given: &str,
    to: &[String],
) -> Result<Vec<String>> {
    verify_login(context, prefix, given).await?;
    let key = Key::Sealed(namespace, &login_name(prefix)).to_string();
    values::seal_for(context, &key, given.as_bytes(), values::circle(to)).await
}

/// Deletes a login.
pub async fn log_out(context: &Context, prefix: &str, namespace: &str) -> Result<()> {
    let key = Key::Sealed(namespace, &login_name(prefix)).to_string();
    let last = context.record(&key).await?.filter(|last| last.body.is_some());
    let last = last.with_context(|| {
        format!("no login for {prefix} in {namespace}; see `quelea image registry ls`")
    })?;
    values::delete(context, &last).await
}

/// Replaces a registry's mirrors and the CA certificates in the file `ca`.
pub async fn set(
    context: &Context,
    prefix: &str,
    mirrors: &[String],
    only_mirrors: bool,
    ca: Option<&Path>,
) -> Result<()> {
    let authorities = ca.map(authorities).transpose()?.unwrap_or_default();
    ensure!(
        !mirrors.is_empty() || !authorities.is_empty(),
        "nothing to set for {prefix}: pass --mirror URL or --ca FILE"
    );
    for mirror in mirrors {
        Url::parse(mirror)?;
    }
    let body =
        RegistryRoute { mirrors: mirrors.to_vec(), strict: only_mirrors, authorities }.encode();
    ensure!(
        body.len() <= gossip::BODY_MAX_BYTES,
        "the registry settings are {} bytes, but the limit is {}: pass only the CA certificate that signed the registry's certificate",
        body.len(),
        gossip::BODY_MAX_BYTES
    );
    let key = Key::Registry(prefix).to_string();
    let last = context.record(&key).await?;
    context.submit(&context.operator()?.record(&key, last.as_ref(), Some(body))).await?;
    Ok(())
}

/// Deletes a registry's mirrors and CA certificates.
pub async fn unset(context: &Context, prefix: &str) -> Result<()> {
    let key = Key::Registry(prefix).to_string();
    let last = context.record(&key).await?.filter(|last| last.body.is_some());
    let last = last.with_context(|| {
        format!("there are no settings for {prefix}; see `quelea image registry ls`")
    })?;
    context.submit(&context.operator()?.record(&key, Some(&last), None)).await?;
    Ok(())
}

/// Lists the logins and settings.
pub async fn list(context: &Context) -> Result<Vec<View>> {
    let ring = context.trust().await?;
    let mut views = Vec::new();
    for record in context.records("m/").await? {
        let Some(route) = route(&record) else { continue };
        views.push(View {
            prefix: route.prefix,
            namespace: "default".into(),
            own_authority: !route.authorities.is_empty(),
            mirrors: route.mirrors,
            only_mirrors: route.strict,
            by: record.writer.to_string(),
            signed_by: record.writer.to_string(),
            signed_ms: record.at_ms,
            ..View::default()
        });
    }
    for (namespace, prefix, record) in logins(context, "x/").await? {
        let user = opened(context, &record).await.and_then(|value| login(&prefix, &value));
        views.push(View {
            prefix,
            namespace,
            user: user.map_or_else(|| "(not readable)".into(), |login| login.user),
            readers: values::readers(&record, &ring),
            by: record.writer.to_string(),
            signed_by: record.writer.to_string(),
            signed_ms: record.at_ms,
            ..View::default()
        });
    }
    views.sort_by(|a, b| (&a.prefix, &a.namespace).cmp(&(&b.prefix, &b.namespace)));
    Ok(views)
}

/// Returns the logins under a key prefix, as (namespace, registry prefix, record).
async fn logins(context: &Context, key: &str) -> Result<Vec<(String, String, Record)>> {
    let mut found = Vec::new();
    for record in context.records(key).await?.into_iter().filter(|record| record.body.is_some()) {
        if let Some(Key::Sealed(namespace, name)) = Key::parse(&record.key)
            && let Some(prefix) = login_prefix(name)
        {
            found.push((namespace.to_owned(), prefix, record.clone()));
        }
    }
    Ok(found)
}

/// Decrypts a login, if this operator may read it.
async fn opened(context: &Context, record: &Record) -> Option<Zeroizing<Vec<u8>>> {
    let pages = context.records(&format!("{}/", record.key)).await.ok()?;
    values::open(context, record, &pages).ok()
}

/// Returns this program's settings for an image's registry: the flock's, plus the local logins of
/// docker and podman.
pub async fn settings(context: &Context, namespace: &str, reference: &str) -> Result<Settings> {
    let mut settings = environment_settings()?;
    let remote = imagefs::Remote::parse(reference)?;
    // A service lends nobody the logins of its machine.
    if context.person.is_none() {
        let local = local_login(&remote.origin(), context.reporter());
        settings.logins.extend(local.and_then(|it| login(&remote.host, it.as_bytes())));
    }
    if !context.has_bundle() {
        return Ok(settings);
    }
    // Older nodes have no mirror settings.
    let routes = context.records("m/").await.unwrap_or_default();
    settings.routes = routes.iter().filter_map(route).collect();
    let mut namespaces = vec!["default", namespace];
    namespaces.dedup();
    for namespace in namespaces {
        for (_, prefix, record) in logins(context, &format!("x/{namespace}/{LOGIN}")).await? {
            let value = opened(context, &record).await;
            settings.logins.extend(value.and_then(|value| login(&prefix, &value)));
        }
    }
    Ok(settings)
}

/// Returns the proxy settings of the environment.
pub fn environment_settings() -> Result<Settings> {
    let either = |lower: &str, upper: &str| {
        let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
        variable(lower).or_else(|| variable(upper))
    };
    let proxy = either("https_proxy", "HTTPS_PROXY").map(|url| Proxy::parse(&url)).transpose();
    let proxy = proxy.context("invalid $https_proxy")?;
    let except = either("no_proxy", "NO_PROXY").unwrap_or_default();
    Ok(Settings { proxy: proxy.map(|proxy| proxy.without(&except)), ..Settings::default() })
}

/// Tests a login. An unreachable registry is not an error, because the nodes may reach it.
async fn verify_login(context: &Context, prefix: &str, given: &str) -> Result<()> {
    let mut settings = environment_settings()?;
    let routes = context.records("m/").await.unwrap_or_default();
    settings.routes = routes.iter().filter_map(route).collect();
    settings.logins.extend(login(prefix, given.as_bytes()));
    match Client::new(settings).greet(prefix).await {
        Err(fault @ fetch::registry::Fault::Refused { .. }) => {
            Err(fault).context("the registry rejects this login; nothing was changed")
        }
        Err(fault) => {
            context.note(format!("cannot verify the login from this machine: {fault}"));
            Ok(())
        }
        Ok(()) => Ok(()),
    }
}

fn authorities(path: &Path) -> Result<String> {
    let text = input::SETTINGS.read_text(path);
    let text = text.with_context(|| format!("cannot read {}", path.display()))?;
    let found = !pki::pem::chain(text.as_bytes()).is_empty();
    ensure!(found, "{} contains no PEM certificate", path.display());
    Ok(text)
}

/// Normalizes a registry prefix: a host and an optional path.
pub fn normalize(text: &str) -> Result<String> {
    let bare = text.split_once("://").map_or(text, |(_, rest)| rest).trim_end_matches('/');
    // Host names are case-insensitive.
    let (host, folder) = bare.split_at(bare.find('/').unwrap_or(bare.len()));
    let lowered = format!("{}{folder}", host.to_ascii_lowercase());
    let bare = lowered.as_str();
    let bare = match bare.split_once('/').map_or(bare, |(host, _)| host) {
        "index.docker.io" | "registry-1.docker.io" => "docker.io",
        _ => bare,
    };
    let host = bare.split('/').next().unwrap_or_default();
    let known = host.contains(['.', ':']) || host == "localhost";
    let fine = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || "._-:/".contains(c);
    if !known || !bare.chars().all(fine) || bare.contains("//") || bare.len() > 180 {
        bail!(
            "{text:?} is not a registry: pass a host and an optional path, such as docker.io, ghcr.io/acme or registry.example:5000"
        );
    }
    Ok(bare.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn registry_prefixes_are_normalized() {
        for (text, want) in [
            ("ghcr.io/acme", "ghcr.io/acme"),
            ("https://ghcr.io/", "ghcr.io"),
            ("https://index.docker.io/v1/", "docker.io"),
            ("localhost:5000/a", "localhost:5000/a"),
            ("localhost", "localhost"),
            ("GHCR.io/acme", "ghcr.io/acme"),
        ] {
            assert_eq!(normalize(text).unwrap(), want);
        }
        for bad in ["", "acme", "nginx/a", "ghcr.io/Acme", "a.b//c", "a.b/c+d"] {
            assert!(normalize(bad).is_err(), "{bad}");
        }
    }
}
