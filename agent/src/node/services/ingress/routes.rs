//! Translates `[[publish]]` entries with `host` into the ingress's routes.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::Arc;

use ingress::options::{ForwardAuth, Guards, Options, RateLimit, Scheme, Sticky};
use ingress::routes::{PathMatch, Route, Table};
use records::{ConfigObject, Key};
use sched::spec::{self, Publish, Web};

use crate::node::Cluster;
use crate::node::cluster::AppKey;
use crate::node::services::policy::Policy;
use crate::node::tenancy::backends::auth_service;

/// A route without hosts. Its `basic_auth` is the secret's name, which the supervisor replaces.
pub(super) fn route(
    publish: &Publish,
    web: &Web,
    app: &AppKey,
    ip: Ipv4Addr,
    policy: &Policy,
    cluster: &Cluster,
) -> Route {
    let (name, to) = (format!("{}/{}", app.0, app.1), SocketAddrV4::new(ip, publish.to));
    let spec = cluster.sched.spec_of(&app.0, &app.1);
    Route {
        path_match: path_match(web),
        redirect: web.redirect,
        from: policy.clients(app, publish.to, cluster),
        client_ca: web.client_ca.as_ref().map(|name| client_ca(&app.0, name, cluster)),
        scales_to_zero: spec.and_then(|spec| spec.scale.as_ref()).is_some_and(|s| s.min == 0),
        body_bytes_max: web.body_bytes_max,
        options: options(web, app, spec, cluster),
        ..Route::new(Vec::new(), web.path.clone(), name, to)
    }
}

fn path_match(web: &Web) -> PathMatch {
    match web.options.path_match {
        spec::PathMatch::Segments => PathMatch::Segments,
        spec::PathMatch::Exact => PathMatch::Exact,
        spec::PathMatch::Text => PathMatch::Text,
    }
}

fn options(web: &Web, app: &AppKey, spec: Option<&sched::Spec>, cluster: &Cluster) -> Options {
    let is_sticky = spec.is_some_and(|spec| spec.serve.sticky);
    let own = (*web.options).clone();
    let forward_auth = own.forward_auth.map(|auth| ForwardAuth {
        to: spec.and_then(|spec| Some(auth_service(&auth, spec, cluster).ok()??.1)),
        host: format!("{}:{}", auth.name, auth.port),
        path: auth.path,
        headers: auth.headers,
        signin: auth.signin,
    });
    Options {
        guards: Guards {
            from: own.from,
            rate_limit: own.rate_limit.map(|(interval_us, burst)| RateLimit { interval_us, burst }),
            basic_auth: own.basic_auth.map(|name| format!("{}/{name}", app.0).into()),
            forward_auth,
        },
        trusted_proxies: own.trusted_proxies,
        redirect: own.redirect_to,
        rewrite: own.rewrite,
        request_headers: own.request_headers,
        response_headers: own.response_headers,
        scheme: match own.scheme {
            spec::Scheme::Http => Scheme::Http,
            spec::Scheme::Https => Scheme::Https,
            spec::Scheme::H2c => Scheme::H2c,
        },
        sticky: own.sticky_cookie.map(Sticky::Cookie).or(is_sticky.then_some(Sticky::Address)),
        compress: own.compress,
    }
}

/// The app that a name stands for in a namespace.
pub(in crate::node) fn named_app(name: &str, home: &str, cluster: &Cluster) -> Option<AppKey> {
    let find = |namespace: &str, name: &str| {
        let own = (namespace.to_owned(), name.to_owned());
        let has_alias = |(other, app): &&AppKey| {
            let spec = || cluster.sched.spec_of(other, app);
            other == namespace
                && spec().is_some_and(|it| it.serve.aliases.iter().any(|a| a == name))
        };
        cluster.apps.get(&own).map(|_| own).or_else(|| cluster.apps.keys().find(has_alias).cloned())
    };
    let suffixes = [".svc.cluster.local", ".svc", ".quelea"];
    let short = suffixes.iter().find_map(|suffix| name.strip_suffix(suffix)).unwrap_or(name);
    find(home, short).or_else(|| short.rsplit_once('.').and_then(|(app, ns)| find(ns, app)))
}

/// A guarded path may be published on other nodes only. It stays closed on this one.
pub(super) fn add_missing_guards(routes: &mut Vec<Route>, cluster: &Cluster) {
    let mut table = None;
    for spec in cluster.sched.publishing() {
        for web in spec.webs().filter(|web| web.is_guarded()) {
            let table = table.get_or_insert_with(|| Table::new(routes.clone()));
            let (app, nowhere) =
                (format!("{}/{}", spec.namespace, spec.app), SocketAddrV4::new(0.into(), 0));
            let guarded = Route::new(Vec::new(), web.path.clone(), app, nowhere);
            let guarded = Route { path_match: path_match(web), ..guarded };
            routes.extend(web.hosts.iter().filter_map(|host| table.missing_guard(host, &guarded)));
        }
    }
}

/// Empty if the config object is missing or holds no certificate: then no client passes.
fn client_ca(namespace: &str, name: &str, cluster: &Cluster) -> Arc<str> {
    let record = cluster.signed_record(&Key::Config(namespace, name).to_string());
    let object = record.and_then(|r| ConfigObject::from_body(&cluster.assemble(&r)?.body?).ok());
    pki::pem::chain(&object.map(|object| object.bytes).unwrap_or_default()).into()
}
