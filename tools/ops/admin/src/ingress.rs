//! Host names, certificates and their settings.

mod bgp;
pub mod floating;
pub mod hosts;

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use client::routes;
use client::types::IngressRoute;
use records::{IngressSettings, Key};
use sched::spec::{IpRange, ip_range, units};

use ops_context::context::{Context, split_namespace};
use ops_context::failure::missing;
use ops_context::input;

const STAGING: &str = "https://acme-staging-v02.api.letsencrypt.org/directory";
/// Until then the nodes' reports may be of the earlier way of announcing the addresses.
const SWITCH_TIME: Duration = Duration::from_secs(3);
/// Renewal requests in the settings; the oldest is dropped.
const REQUESTS_MAX: usize = 32;

/// Changes to the ingress settings. `None` keeps a setting, and an empty value resets it.
#[derive(Debug, Default)]
pub struct Changes {
    /// The floating addresses.
    pub addresses: Option<Vec<String>>,
    /// Further ones, which apps take for themselves.
    pub pool: Option<Vec<String>>,
    /// The path on the nodes of the program that moves them.
    pub address_hook: Option<String>,
    /// Whether nodes announce them by BGP, and the image with BIRD.
    pub bgp: Option<bool>,
    pub bgp_image: Option<String>,
    pub ipv6: Option<bool>,
    /// The ranges whose `X-Forwarded-*` headers count.
    pub trusted_proxies: Option<Vec<String>>,
    /// The URL of the ACME directory, or `staging`.
    pub acme_directory: Option<String>,
    /// A PEM file with the CA of a private ACME directory.
    pub acme_ca: Option<PathBuf>,
    /// The contact address of a new ACME account.
    pub email: Option<String>,
    /// The key id for external account binding.
    pub eab_kid: Option<String>,
    /// The name of the secret with its HMAC key.
    pub eab_secret: Option<String>,
    /// The DNS-01 program's path on the nodes.
    pub dns_hook: Option<String>,
    /// The ranges that send the PROXY protocol.
    pub proxy_protocol: Option<Vec<String>>,
    /// The idle timeout of client connections.
    pub client_timeout: Option<String>,
}

/// Changes the settings and returns them.
pub async fn set(context: &Context, args: &Changes) -> Result<IngressSettings> {
    if let Some(secret) = args.eab_secret.as_deref().filter(|name| !name.is_empty()) {
        let (namespace, name) = split_namespace(secret);
        let record = context.record(&Key::Sealed(namespace, name).to_string()).await;
        // The error omits the argument, because the user may have passed the key itself.
        record.ok().flatten().and_then(|record| record.body).context(
            "--eab-secret is not the name of a secret: store the HMAC key with `quelea secret set NAME`",
        )?;
    }
    let old = settings(context).await?;
    let mut new = old.clone();
    apply(&mut new, args)?;
    ensure!(
        !old.bgp || new.bgp || new.addresses.is_empty() || args.addresses.is_some(),
        "without BGP, the floating addresses must be in the nodes' subnet or have a hook; name \
         those to keep with --address, or pass --address ''"
    );
    let is_added = |ip: &&IpAddr| !old.addresses.contains(ip);
    let added = Vec::from_iter(new.addresses.iter().filter(is_added).copied());
    floating::check(context, &added).await?;
    if new.bgp && (args.bgp.is_some() || args.bgp_image.is_some()) {
        bgp::deploy(context, args.bgp_image.as_deref()).await?;
    }
    // With another way of announcing them, all need new holders.
    let awaited = if new.bgp == old.bgp { added.clone() } else { new.addresses.clone() };
    if !awaited.is_empty() {
        // The old addresses go on serving until the new ones have holders.
        let addresses = [&old.addresses[..], &added].concat();
        set_addresses(context, &IngressSettings { addresses, ..new.clone() }).await?;
        if new.bgp != old.bgp {
            tokio::time::sleep(SWITCH_TIME).await;
        }
        let awaited = IngressSettings { addresses: awaited, ..new };
        if let Err(error) = floating::await_holders(context, &awaited).await {
            set_addresses(context, &old).await?;
            if !old.bgp {
                bgp::remove(context).await?;
            }
            return Err(error.context("the ingress settings are unchanged"));
        }
    }
    let new = update(context, |settings, _| apply(settings, args)).await?;
    if args.bgp == Some(false) {
        bgp::remove(context).await?;
    }
    let removed = Vec::from_iter(old.pool().into_iter().filter(|ip| !new.pool().contains(ip)));
    if !removed.is_empty() {
        let apps = context.records("s/").await?;
        let specs = apps
            .iter()
            .filter_map(|it| records::Submission::from_body(it.body.as_deref()?).ok()?.spec().ok());
        specs.filter_map(|spec| lost_address(&spec, &removed)).for_each(|text| context.note(text));
    }
    Ok(new)
}

/// The warning for an app whose address has left the pool.
fn lost_address(spec: &sched::Spec, removed: &[std::net::Ipv4Addr]) -> Option<String> {
    let ip = spec
        .publish
        .iter()
        .filter(|it| it.pool)
        .find_map(|it| it.address.filter(|ip| removed.contains(ip)))?;
    Some(format!(
        "warning: {}/{} is no longer served at {ip}; put that back into --pool, or change the app",
        spec.namespace, spec.app
    ))
}

/// Stores the floating addresses of `from`, and the way in which they are announced.
async fn set_addresses(context: &Context, from: &IngressSettings) -> Result<()> {
    let change = |settings: &mut IngressSettings, _| {
        let IngressSettings { addresses, address_hook, bgp, .. } = from.clone();
        (settings.addresses, settings.address_hook, settings.bgp) = (addresses, address_hook, bgp);
        Ok(())
    };
    update(context, change).await.map(drop)
}

pub async fn settings(context: &Context) -> Result<IngressSettings> {
    let body = context.record(&Key::Ingress.to_string()).await?.and_then(|record| record.body);
    Ok(body.as_deref().map(IngressSettings::decode).transpose()?.unwrap_or_default())
}

/// Returns the certificate of the flock's own CA, as PEM.
pub async fn authority(context: &Context) -> Result<String> {
    Ok(context.endpoint.get(&routes::ingress_authority()).await?)
}

/// Orders a new certificate for a host, which is in lower case.
pub async fn renew(context: &Context, host: &str) -> Result<()> {
    let routes: Vec<IngressRoute> = context.endpoint.get(&routes::ingress()).await?;
    if !routes.iter().any(|route| route.host == host && route.tls == "acme") {
        return Err(missing(format!("no app publishes {host} with ACME; see `quelea ingress ls`")));
    }
    update(context, |settings, revision| {
        if settings.renew.len() >= REQUESTS_MAX {
            let oldest = settings.renew.values().min().copied();
            settings.renew.retain(|_, request| Some(*request) != oldest);
        }
        settings.renew.insert(host.to_owned(), revision);
        Ok(())
    })
    .await?;
    Ok(())
}

/// Edits the ingress settings. `change` also gets the next revision number.
async fn update(
    context: &Context,
    change: impl FnOnce(&mut IngressSettings, u64) -> Result<()>,
) -> Result<IngressSettings> {
    let key = Key::Ingress.to_string();
    let last = context.record(&key).await?;
    let body = last.as_ref().and_then(|last| last.body.as_deref());
    let old = body.map(IngressSettings::decode).transpose()?.unwrap_or_default();
    let (mut new, operator) = (old.clone(), context.operator()?);
    change(&mut new, operator.next_rev(last.as_ref()))?;
    if new != old {
        context.submit(&operator.record(&key, last.as_ref(), Some(new.encode()))).await?;
    }
    Ok(new)
}

fn apply_addresses(settings: &mut IngressSettings, args: &Changes) -> Result<()> {
    let pool = args.pool.as_deref().map(floating::parse).transpose().context("invalid --pool")?;
    let pool = pool.unwrap_or_else(|| settings.pool().into_iter().map(IpAddr::V4).collect());
    let common = match &args.addresses {
        Some(texts) => floating::parse(texts)?,
        None => settings.common_addresses().into_iter().filter(|ip| !pool.contains(ip)).collect(),
    };
    settings.pooled.clear();
    for ip in &pool {
        ensure!(!common.contains(ip), "{ip} cannot be in both --address and --pool");
        let IpAddr::V4(ip) = ip else {
            anyhow::bail!("--pool takes only IPv4 addresses, not {ip}")
        };
        settings.pooled.push(*ip);
    }
    settings.addresses = [common, pool].concat();
    Ok(())
}

fn apply(settings: &mut IngressSettings, args: &Changes) -> Result<()> {
    let set = |field: &mut String, value: &Option<String>| {
        value.iter().for_each(|value| *field = value.trim().to_owned())
    };
    set(&mut settings.directory, &args.acme_directory);
    set(&mut settings.email, &args.email);
    set(&mut settings.eab_kid, &args.eab_kid);
    set(&mut settings.eab_secret, &args.eab_secret);
    set(&mut settings.dns_hook, &args.dns_hook);
    set(&mut settings.address_hook, &args.address_hook);
    settings.ipv6 = args.ipv6.unwrap_or(settings.ipv6);
    settings.bgp = args.bgp.unwrap_or(settings.bgp);
    ensure!(settings.bgp || args.bgp_image.is_none(), "--bgp-image needs --bgp on");
    ensure!(
        !settings.bgp || settings.address_hook.is_empty(),
        "addresses move either by BGP or by a hook; pass --bgp off or --address-hook ''"
    );
    if settings.directory == "staging" {
        settings.directory = STAGING.into();
    }
    if !settings.eab_secret.is_empty() && !settings.eab_secret.contains('/') {
        settings.eab_secret.insert_str(0, "default/");
    }
    let IngressSettings { email, dns_hook, address_hook, .. } = &settings;
    ensure!(email.is_empty() || email.contains('@'), "--email {email:?} is not an email address");
    for (flag, program) in [("--dns-hook", dns_hook), ("--address-hook", address_hook)] {
        ensure!(
            program.is_empty() || program.starts_with('/'),
            "{flag} needs the program's absolute path on the nodes"
        );
    }
    ensure!(
        settings.directory().starts_with("https://"),
        "--acme-directory needs an https:// URL, or `staging`"
    );
    match &args.acme_ca {
        Some(path) if path.as_os_str().is_empty() => settings.roots.clear(),
        Some(path) => {
            let pem = input::SETTINGS
                .read_pem(path)
                .with_context(|| format!("cannot read {}", path.display()))?;
            settings.roots = pki::pem::chain(pem.as_bytes());
            ensure!(!settings.roots.is_empty(), "{} contains no PEM certificate", path.display());
        }
        None => {}
    }
    apply_addresses(settings, args)?;
    if let Some(texts) = &args.trusted_proxies {
        settings.trusted_proxies = ranges("--trusted-proxies", texts)?;
    }
    if let Some(texts) = &args.proxy_protocol {
        (settings.proxies, settings.proxies6) = Default::default();
        for (ip, len) in ranges("--proxy-protocol", texts)? {
            match ip {
                IpAddr::V4(ip) => settings.proxies.push((ip, len)),
                IpAddr::V6(ip) => settings.proxies6.push((ip, len)),
            }
        }
    }
    match args.client_timeout.as_deref() {
        Some("") => settings.client_timeout_ms = None,
        Some(text) => {
            let ms = units::duration_ms(text).map_err(|why| anyhow!("--client-timeout: {why}"))?;
            ensure!(
                (1000..=86_400_000).contains(&ms),
                "--client-timeout must be between 1s and 24h"
            );
            settings.client_timeout_ms = Some(ms);
        }
        None => {}
    }
    Ok(())
}

fn ranges(flag: &str, texts: &[String]) -> Result<Vec<IpRange>> {
    let texts = texts.iter().filter(|text| !text.trim().is_empty());
    texts.map(|text| ip_range(text).map_err(|why| anyhow!("{flag}: {why}"))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_app_that_loses_its_address_is_named() {
        let text = "app = 'db'\ncontainer = [{ name = 'c', image = 'i' }]\n\
                    publish = [{ port = 5432, address = '192.0.2.7', pool = true }]";
        let spec = sched::Spec::parse(text, "").unwrap();
        assert!(lost_address(&spec, &[[192, 0, 2, 7].into()]).unwrap().contains("default/db"));
        assert_eq!(lost_address(&spec, &[[192, 0, 2, 8].into()]), None);
    }
}
