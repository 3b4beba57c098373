//! Runs the table of [`rows`], checks that it is complete, and prints it into
//! `docs/reference/namespaces.md`.

mod rows;

use client::routes::{Access, Route};
use compact::BTreeSet;
use records::backup::BackupSettings;
use records::sealed::Rule;
use records::storage_class::StorageClass;
use sched::quota::Quota;
use sched::spec::keys::SECTIONS;
use sched::{Owner, Spec};

use self::rows::{LOCAL_KEYS, ROWS};
use super::{Tenants, document, is_refused};
use crate::node::tests::registries::{log_in, private};

/// Keys or routes with one rule.
struct Row {
    /// Keys as `SECTION.KEY`, and variants of [`Route`].
    names: &'static str,
    rule: &'static str,
    probes: &'static [Probe],
}

/// What `robot` tries. A spec is given as its top-level keys and those of its container.
enum Probe {
    /// The spec is refused with these words, by the check of a deployment and when it is submitted.
    Refused(&'static str, &'static str, &'static str),
    /// The spec is valid with a plain name in place of `NAME`, and invalid with one of `shop`.
    Unqualified(&'static str, &'static str),
    /// The node has what the spec needs for `shop`, but not for `ci`.
    NotGranted(&'static str, &'static str),
    /// Each route answers 403 for `shop`, or for the flock.
    Forbidden,
    /// Each route answers 403 to this body, although its path is in `ci`.
    ForbiddenBody(&'static str),
    /// Each route answers, with nothing about `shop`.
    Filtered,
    Other(fn(&mut Tenants)),
}

const GRANTS: &str = "[grants]\nhost_paths = ['/var']\n[grants.namespace.shop]\n\
    host_paths = ['/usr']\nhost_tools = ['/bin/sh']\ndevices.null = ['/dev/null']\n\
    interfaces.home = 'lo'\nhost_access = ['privileged', 'gateway']\n";

/// A flock in which `shop` has one of everything.
fn flock() -> Tenants {
    let filter = scratch::temp_dir("filter").join("db");
    std::fs::write(&filter, "base default").unwrap();
    let mut flock = Tenants::new(&format!("{GRANTS}seccomp.db = {filter:?}"));
    std::fs::remove_dir_all(filter.parent().unwrap()).unwrap();
    let rig = &mut flock.rig;
    log_in(rig, "shop", Rule::Node("n1".into()));
    let top = "allow.from = ['10.0.0.0/8']\npublish = [{ port = 5432 }, \
               { host = ['shop.test', '*.shop.test'], to = 80, basic_auth = 'secret:staff' }]";
    let mut db = rig.submission(&document("shop/db", top, ""));
    db.images.values_mut().for_each(|image| *image = private().encode());
    let record = rig.operator.record("s/shop/db", None, Some(db.encode())).encode();
    assert_eq!(rig.call(Route::Submit.method(), "/v1/records", rig.caller("alice"), record).0, 200);
    rig.until("it serves", |rig| {
        rig.pods().iter().any(|pod| pod.ready) && !rig.status().published.is_empty()
    });
    for (namespace, name) in [("shop", "db"), ("shop", "lent"), ("ci", "db")] {
        rig.add_volume(&Owner::named(namespace, name));
    }
    rig.sign_volume(&Owner::named("shop", "lent"), |it| it.shared_with = vec!["ci".into()])
        .unwrap();
    let backups = BackupSettings { repository: "/var/backup/restic".into(), ..Default::default() };
    rig.put("g/backup", Some(backups.encode())).unwrap();
    rig.put("q/shop", Some(Quota::default().encode())).unwrap();
    let class = StorageClass {
        protocol: "nfs".into(),
        servers: vec!["127.0.0.1:2050".into()],
        path: "/export".into(),
        namespaces: vec!["shop".into()],
        ..StorageClass::default()
    };
    rig.put("y/nas", Some(class.encode())).unwrap();
    flock
}

fn route(name: &str) -> Option<Route> {
    Route::ALL.iter().copied().find(|route| format!("{route:?}") == name)
}

/// A route's path for the app or volume `db` of a namespace, with any query that it needs.
fn path(route: Route, namespace: &str) -> String {
    let digest = private().manifest_digest.to_string();
    let value = |segment| match segment {
        "{namespace}" => namespace,
        "{name}" if route.pattern().starts_with("/v1/nodes") => "n1",
        "{app}" | "{name}" => "db",
        "{slot}" => "named",
        "{kind}" => "manifest",
        "{digest}" | "{manifest}" => &digest,
        _ if str::starts_with(segment, '{') => "1",
        _ => segment,
    };
    Vec::from_iter(route.pattern().split('/').map(value)).join("/") + "?epoch=1"
}

fn spec_in(namespace: &str, top: &str, container: &str) -> String {
    match top.starts_with("service.") {
        true => format!("app = '{namespace}/probe'\n{top}"),
        false => document(&format!("{namespace}/probe"), top, container),
    }
}

fn try_out(probe: &Probe, row: &Row, flock: &mut Tenants) {
    let routes = row.names.split(' ').filter_map(route);
    match *probe {
        Probe::Refused(top, container, words) => {
            let document = spec_in("ci", top, container);
            let body = serde_json::json!([{ "document": document }]).to_string();
            is_refused(
                Err(flock.call(Route::CheckSpecs.method(), Route::CheckSpecs.pattern(), body)),
                words,
            );
            is_refused(flock.run(&document), words);
            assert!(flock.rig.cluster().signed_record("s/ci/probe").is_none());
        }
        Probe::Unqualified(top, container) => {
            let parse =
                |name| Spec::parse(&spec_in("ci", top, container).replace("NAME", name), "");
            parse("db").unwrap();
            assert!(parse("shop/db").is_err() && parse("../shop/db").is_err(), "{top}{container}");
        }
        Probe::NotGranted(top, container) => {
            let pending = ["shop", "ci"].map(|namespace| {
                let document = spec_in(namespace, top, container);
                let document = match container.starts_with("exec") {
                    true => document.replace(", image = 'hello:1'", ""),
                    false => document,
                };
                flock.rig.node.cluster.sched.plan(&Spec::parse(&document, "").unwrap()).pending
            });
            assert_eq!(pending, [0, 1], "{top}{container}");
        }
        Probe::Forbidden | Probe::ForbiddenBody(_) => {
            let (namespace, body) =
                if let Probe::ForbiddenBody(body) = *probe { ("ci", body) } else { ("shop", "[]") };
            for route in routes {
                let (status, text) = flock.call(route.method(), &path(route, namespace), body);
                assert_eq!(status, 403, "{route:?}: {text}");
            }
        }
        Probe::Filtered => {
            for route in routes {
                let (status, text) = flock.call(route.method(), &path(route, "shop"), "");
                // This node has no repository. The flock tests of backups list a real one.
                let expected = if route == Route::AllSnapshots { 502 } else { 200 };
                assert!(status == expected && !text.contains("shop"), "{route:?}: {status} {text}");
            }
        }
        Probe::Other(test) => test(flock),
    }
}

#[test]
fn a_limited_key_is_refused_in_each_row() {
    let mut unchanged = None;
    for row in ROWS {
        println!("{}", row.names);
        for probe in row.probes {
            try_out(probe, row, unchanged.get_or_insert_with(flock));
        }
        unchanged.take_if(|flock| flock.rig.cluster().apps.len() > 1);
    }
}

#[test]
fn every_spec_key_and_every_route_has_an_entry() {
    let keys = SECTIONS.iter().flat_map(|section| {
        let word = section.word().trim_start_matches("the ");
        section.keys.iter().map(move |key| format!("{word}.{}", key.name))
    });
    let all = BTreeSet::from_iter(keys.chain(Route::ALL.iter().map(|route| format!("{route:?}"))));
    let local = LOCAL_KEYS
        .iter()
        .flat_map(|(word, keys)| keys.split(' ').map(move |key| format!("{word}.{key}")));
    let listed = ROWS.iter().flat_map(|row| row.names.split(' ').map(str::to_owned)).chain(local);
    let listed = BTreeSet::from_iter(listed);
    let differences = Vec::from_iter(all.symmetric_difference(&listed));
    assert!(differences.is_empty(), "add these to table/rows.rs, or remove them: {differences:?}");
    let untested = ROWS.iter().filter(|row| row.probes.is_empty());
    for route in untested.flat_map(|row| row.names.split(' ')).filter_map(route) {
        let is_guarded = matches!(route.access(), Access::Read | Access::Logs | Access::Member);
        assert!(!is_guarded && !route.pattern().contains("{namespace}"), "{route:?} needs a probe");
    }
}

#[test]
fn the_manual_has_the_table() {
    const HEAD: &str =
        "| spec keys and API routes | for a key that is limited to other namespaces |\n|---|---|\n";
    let line = |row: &Row| {
        let name = |name: &'static str| match route(name) {
            Some(route) => route.pattern().trim_start_matches("/v1"),
            None => name.trim_start_matches("spec."),
        };
        let names = BTreeSet::from_iter(row.names.split(' ').map(name));
        format!("| `{}` | {} |\n", Vec::from_iter(names).join("`, `"), row.rule)
    };
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/namespaces.md");
    let page = std::fs::read_to_string(path).unwrap();
    let current = format!(
        "{}{HEAD}{}",
        page.split(HEAD).next().unwrap(),
        String::from_iter(ROWS.iter().map(line))
    );
    if std::env::var_os("UPDATE_DOCS").is_some() {
        return std::fs::write(path, current).unwrap();
    }
    assert!(
        page == current,
        "docs/reference/namespaces.md is stale: UPDATE_DOCS=1 cargo xtask check manual"
    );
}
