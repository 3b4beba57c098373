//! The machine's dpkg, rpm and linker are the oracles.

use std::process::Command;

use compact::BTreeSet;
use serde_json::{Value, json};

use super::*;

/// The output of a script that runs in a temporary directory.
fn sh(script: &str) -> Vec<u8> {
    let script = format!("dir=$(mktemp -d); trap 'rm -rf $dir' EXIT; cd $dir; {script}");
    let output = Command::new("sh").args(["-ec", &script]).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    output.stdout
}

fn scan(layers: &[&[(&str, &[u8])]]) -> Inventory {
    let mut catalog = Catalog::default();
    for files in layers {
        let mut tar = tar::Builder::new(Vec::new());
        for (path, bytes) in *files {
            let mut header = tar::Header::new_gnu();
            header.set_size(bytes.len() as u64);
            tar.append_data(&mut header, path, *bytes).unwrap();
        }
        // As `umoci insert` writes it: without padding after the last file.
        let tar = tar.into_inner().unwrap();
        let padding = files.last().map_or(0, |(_, bytes)| bytes.len().wrapping_neg() % 512);
        catalog.add_layer(&tar[..tar.len() - 1024 - padding]).unwrap();
    }
    catalog.finish()
}

fn names(inventory: &Inventory) -> Vec<String> {
    inventory.packages.iter().map(|p| format!("{} {}", p.name, p.version)).collect()
}

#[test]
fn debian_packages_and_their_order_agree_with_dpkg() {
    skip::unless_installed(&["dpkg"]);
    let inventory = scan(&[&[("var/lib/dpkg/status", &sh("cat /var/lib/dpkg/status"))]]);
    let listed = sh(
        r"dpkg-query -Wf '${db:Status-Status} ${Package} ${Version} ${source:Package} ${source:Version}\n' | sed -n 's/^installed //p'",
    );
    let ours = inventory
        .packages
        .iter()
        .map(|p| format!("{} {} {} {}", p.name, p.version, p.source, p.source_version));
    assert_eq!(
        BTreeSet::from_iter(ours),
        String::from_utf8(listed).unwrap().lines().map(str::to_owned).collect()
    );

    let mut versions: Vec<&str> =
        inventory.packages.iter().take(400).map(|p| &*p.version).collect();
    versions.sort_by(|a, b| version::compare(Kind::Deb, a, b));
    sh(&String::from_iter(
        versions
            .windows(2)
            .map(|pair| format!("dpkg --compare-versions {} le {};", pair[0], pair[1])),
    ));
}

#[test]
fn an_rpm_database_is_read_and_a_damaged_one_is_named() {
    skip::unless_installed(&["rpmbuild"]);
    let database = sh(
        r"{ printf 'Name: top\nEpoch: 2\nVersion: 1.0\nRelease: 3\nSummary: s\nLicense: MIT\n%%description\n'
        for n in $(seq 30); do printf '%%package p%s\nSummary: s\n%%files p%s\n%%description p%s\n' $n $n $n; seq ${n}00; done; } >s.spec
        HOME=$dir rpmbuild -bb s.spec >&2; rpm --dbpath $dir/db -i --justdb --nodeps rpmbuild/RPMS/*/* >&2; cat db/rpmdb.sqlite",
    );
    let read = |bytes: &[u8]| scan(&[&[("var/lib/rpm/rpmdb.sqlite", bytes)]]);
    let inventory = read(&database);
    assert_eq!(
        (inventory.packages.len(), &*names(&inventory)[0], &*inventory.packages[0].source),
        (30, "top-p1 2:1.0-3", "top")
    );
    assert_eq!(read(&database[..database.len() / 2]).unreadable, ["/var/lib/rpm/rpmdb.sqlite"]);
}

#[test]
fn go_and_rust_binaries_name_their_dependencies() {
    skip::unless_installed(&["pebble", "python3"]);
    let go = scan(&[&[("app", &sh("cat $(command -v pebble)"))]]);
    assert!(names(&go).iter().any(|name| name.starts_with("stdlib 1.")), "{go:?}");
    let rust = sh(
        r#"echo '{"packages":[{"name":"a","version":"1.2.3"},{"name":"cc","version":"1.0.0","kind":"build"}]}' |
        python3 -c 'import sys, zlib; sys.stdout.buffer.write(zlib.compress(sys.stdin.buffer.read()))' >deps
        objcopy --add-section .dep-v0=deps /bin/true app; cat app"#,
    );
    assert_eq!(names(&scan(&[&[("app", &rust)]])), ["a 1.2.3"]);
}

#[test]
fn upper_layers_replace_and_hide_packages() {
    let old = br#"{"name":"old","version":"1.0.0"}"#;
    let inventory = scan(&[
        &[
            ("a/package.json", old),
            ("b/x/package.json", old),
            ("lib/apk/db/installed", b"P:musl\nV:1-r0\n"),
            ("a.dist-info/METADATA", b"Name: Py_YAML\nVersion: 6\n"),
        ],
        &[
            (".wh.a", b""),
            ("b/package.json", br#"{"name":"@s/new","version":"2.0.0"}"#),
            ("b/.wh..wh..opq", b""),
            ("lib/apk/db/installed", b"P:musl\nV:1-r1\n"),
        ],
    ]);
    assert_eq!(names(&inventory), ["musl 1-r1", "py-yaml 6", "@s/new 2.0.0"]);
    let report =
        report::Report { image: "i", digest: "d", time: "t", inventory: &inventory, findings: &[] };
    assert_eq!(report.cyclonedx()["components"][2]["purl"], "pkg:npm/%40s/new@2.0.0");
    assert_eq!(report.spdx()["packages"][3]["name"], "@s/new");
}

#[test]
fn versions_ascend() {
    for (kind, versions) in [
        (Kind::Deb, "1~~ 1~ 1 1-1~deb12u1 1-1 1-1+b1 1a 1+a 1.9 1.10 1:0"),
        (Kind::Rpm, "1~rc1-1 1-1 1-1.el9 1-1.el9_2 1^git-1 1a-1 1.0-1 1.10-1 1:0-1"),
        (Kind::Apk, "1.1_alpha-r0 1.1_rc1-r0 1.1-r9 1.1-r10 1.1_p1-r0 1.1.1-r0 1.1.1a-r0"),
        (Kind::Pypi, "1.dev1 1a1.dev1 1.0a1 1rc1 1.0.0 1.post1 1.0.1 1.10 1!0"),
        (Kind::Golang, "v0.0.0-2020-a 0.0.0-2021-a 1.20rc1 1.20 1.20.1 v2.0.0+incompatible"),
    ] {
        for pair in versions.split(' ').collect::<Vec<_>>().windows(2) {
            assert!(version::compare(kind, pair[0], pair[1]).is_lt(), "{kind:?} {pair:?}");
        }
    }
}

#[test]
fn advisories_match_by_source_release_and_range() {
    let inventory = scan(&[&[
        ("etc/os-release", b"ID=debian\nVERSION_ID=\"12\"\n"),
        ("var/lib/dpkg/status", b"Package: libz\nVersion: 9\nSource: z (3)\n"),
    ]]);
    let found = |ecosystem: &str, events: &str| {
        let events = events
            .split(' ')
            .filter_map(|event| event.split_once('='))
            .map(|(kind, at)| json!({ kind: at }));
        let ranges = json!([{ "type": "ECOSYSTEM", "events": Value::from_iter(events) }]);
        let affected =
            json!([{ "package": { "ecosystem": ecosystem, "name": "z" }, "ranges": ranges }]);
        let score = "CVSS:3.1/AV:N/AC:L/PR:N/UI:N/S:U/C:N/I:N/A:H";
        let mut matcher = osv::Matcher::new(&inventory);
        matcher
            .add(&json!([{ "id": "X", "severity": [{ "score": score }], "affected": affected }]))
            .unwrap();
        matcher
            .finish()
            .pop()
            .inspect(|finding| assert_eq!(finding.severity, osv::Severity::High))
            .map(|finding| finding.fixed)
    };
    for (ecosystem, events, fixed) in [
        ("Debian:12", "introduced=0 fixed=4", Some("4")),
        ("Debian:12", "introduced=0 fixed=3", None),
        ("Debian:12", "introduced=3 fixed=5 introduced=0 fixed=2", Some("5")),
        ("Debian:12", "introduced=0 fixed=2 introduced=4", None),
        ("Debian", "introduced=0 last_affected=3", Some("")),
        ("Debian", "introduced=0 last_affected=2", None),
        ("Debian:11", "introduced=0", None),
        ("npm", "introduced=0", None),
    ] {
        assert_eq!(found(ecosystem, events).as_deref(), fixed, "{ecosystem} {events}");
    }
}
