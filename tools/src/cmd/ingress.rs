//! `quelea ingress`.

use std::io::IsTerminal as _;

use anyhow::Result;
use client::types::IngressRoute;
use compact::{BTreeMap, BTreeSet};
use records::IngressSettings;
use sched::spec::{IpRange, units};

use crate::cli::{Ingress, IngressSet};
use crate::ops::context::Context;
use crate::ops::ingress::floating::{self, FloatingAddress};
use crate::ops::ingress::{self, Changes};
use crate::output::{self, Column, Format, column, print_result, wide};

const TRUST: &str = "to trust this CA, save it as quelea.crt, then use `curl --cacert quelea.crt`; Chrome: `certutil -d sql:$HOME/.pki/nssdb -A -t C -n quelea -i quelea.crt`; Debian: copy it to /usr/local/share/ca-certificates, then `update-ca-certificates`";

const COLUMNS: &[Column<IngressRoute>] = &[
    column("HOST", |r| format!("{}{}", r.host, r.path.trim_end_matches('/'))),
    column("APP", |r| match r.to {
        0 => format!("{} (redirect)", r.app),
        to => format!("{}:{to}", r.app),
    }),
    column("NODES", |r| match r.nodes.len() {
        1..=3 => r.nodes.join(","),
        count => format!("{count} nodes"),
    }),
    column("TLS", |r| r.tls.clone()),
    column("EXPIRES", |r| {
        match r.expires_s.map(|at_s| at_s.checked_sub(setup::host::wall_ms() / 1000)) {
            _ if r.tls == "none" => "-".into(),
            None if r.errors.is_empty() => "pending".into(),
            None => "missing".into(),
            Some(None) => "expired".into(),
            Some(Some(left_s @ ..172_800)) => format!("in {} hours", left_s / 3600),
            Some(Some(left_s)) => format!("in {} days", left_s / 86_400),
        }
    }),
    column("REQUESTS", |r| r.traffic.responses.iter().sum::<u64>().to_string()),
    wide("4XX", |r| r.traffic.responses[3].to_string()),
    column("5XX", |r| r.traffic.responses[4].to_string()),
    wide("IN", |r| output::bytes(r.traffic.received_bytes)),
    wide("OUT", |r| output::bytes(r.traffic.sent_bytes)),
    wide("MEAN", |r| {
        match r.traffic.latency_sum_us.checked_div(r.traffic.responses.iter().sum()) {
            Some(mean_us) => format!("{:.1} ms", mean_us as f64 / 1000.0),
            None => "-".into(),
        }
    }),
    wide("OWNER", |r| r.owner.clone()),
    wide("SHARED WITH", |r| r.shared_with.join(",")),
];

const ADDRESS_COLUMNS: &[Column<FloatingAddress>] = &[
    column("ADDRESS", |it| it.address.clone()),
    column("HOLDER", |it| if it.holders.is_empty() { "-".into() } else { it.holders.join(",") }),
    column("STANDBY", |it| format!("{} nodes", it.standby.len())),
    column("PROBLEM", |it| it.problem.clone()),
];

async fn list_addresses(context: &Context, format: Format) -> Result<()> {
    let addresses = floating::list(context, &ingress::settings(context).await?).await?;
    output::list(format, &addresses, ADDRESS_COLUMNS, |it| it.address.clone())
}

async fn list(context: &Context, format: Format) -> Result<()> {
    let mut routes = crate::ops::list::ingress::all(context).await?;
    routes.retain(|route| context.lists_name(&route.app) || context.lists(&route.owner));
    output::list(format, &routes, COLUMNS, |route| route.host.clone())?;
    if let Format::Table | Format::Wide = format {
        let errors: BTreeSet<_> = routes.iter().flat_map(|route| &route.errors).collect();
        errors.iter().for_each(|error| println!("{error}"));
    }
    Ok(())
}

pub(super) async fn run(context: &Context, format: Format, action: &Ingress) -> Result<()> {
    match action {
        Ingress::Ls(it) => output::watch::repeat(it.watch, format, || list(context, format)).await,
        Ingress::Addresses(it) => {
            output::watch::repeat(it.watch, format, || list_addresses(context, format)).await
        }
        Ingress::Ca => {
            let certificate = ingress::authority(context).await?;
            if format == Format::Json {
                return output::json(&certificate);
            }
            print!("{certificate}");
            if std::io::stderr().is_terminal() {
                eprintln!("{TRUST}");
            }
            Ok(())
        }
        Ingress::Set(args) => show(format, &ingress::set(context, &changes(args)).await?),
        Ingress::Share(args) | Ingress::Unshare(args) => {
            let is_allowed = matches!(action, Ingress::Share(_));
            let name = ingress::hosts::share(context, &args.host, &args.with, is_allowed).await?;
            let state = if is_allowed { "shared with" } else { "closed to" };
            let (host, others) = (&name.host, args.with.join(", "));
            let message = format!("{host} of namespace {} is {state} {others}", name.owner);
            print_result(format, host, &message, &name)
        }
        Ingress::Renew { host } => {
            let host = host.to_ascii_lowercase();
            ingress::renew(context, &host).await?;
            let message = format!(
                "{host} will get a new certificate, subject to the CA's rate limit; see \
                 `quelea ingress ls`"
            );
            print_result(format, &host, &message, &serde_json::json!({ "host": host }))
        }
    }
}

fn changes(args: &IngressSet) -> Changes {
    Changes {
        addresses: args.address.clone(),
        pool: args.pool.clone(),
        address_hook: args.address_hook.clone(),
        bgp: args.bgp.as_ref().map(|switch| switch == "on"),
        bgp_image: args.bgp_image.clone(),
        ipv6: args.ipv6.as_ref().map(|switch| switch == "on"),
        trusted_proxies: args.trusted_proxies.clone(),
        acme_directory: args.acme_directory.clone(),
        acme_ca: args.acme_ca.clone(),
        email: args.email.clone(),
        eab_kid: args.eab_kid.clone(),
        eab_secret: args.eab_secret.clone(),
        dns_hook: args.dns_hook.clone(),
        proxy_protocol: args.proxy_protocol.clone(),
        client_timeout: args.client_timeout.clone(),
    }
}

fn show(format: Format, settings: &IngressSettings) -> Result<()> {
    let ranges =
        |all: &[IpRange]| Vec::from_iter(all.iter().map(|(ip, len)| format!("{ip}/{len}")));
    let rows = [
        (
            "address",
            Vec::from_iter(settings.common_addresses().iter().map(ToString::to_string)).join(","),
        ),
        ("pool", Vec::from_iter(settings.pool().iter().map(ToString::to_string)).join(",")),
        ("address_hook", settings.address_hook.clone()),
        ("bgp", if settings.bgp { "on" } else { "" }.to_owned()),
        ("ipv6", if settings.ipv6 { "on" } else { "" }.to_owned()),
        ("trusted_proxies", ranges(&settings.trusted_proxies).join(",")),
        ("acme_directory", settings.directory().to_owned()),
        ("acme_ca", if settings.roots.is_empty() { "" } else { "set" }.to_owned()),
        ("email", settings.email.clone()),
        ("eab_kid", settings.eab_kid.clone()),
        ("eab_secret", settings.eab_secret.clone()),
        ("dns_hook", settings.dns_hook.clone()),
        ("proxy_protocol", ranges(&settings.all_proxies()).join(",")),
        (
            "client_timeout",
            settings.client_timeout_ms.map(units::show_duration).unwrap_or_default(),
        ),
    ];
    if format == Format::Json {
        return output::json(&BTreeMap::from(rows));
    }
    for (name, value) in rows.iter().filter(|(_, value)| !value.is_empty()) {
        println!("{:16}{value}", name.replace('_', "-"));
    }
    Ok(())
}
