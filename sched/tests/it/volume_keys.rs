//! The spec keys for named and scratch volumes, `subpath` and `fs_group`.

use sched::spec::{Amount, Demand, Features, VolumeKind, built_in_features};
use sched::{Owner, Spec};

const NAMED: &str = "kind = 'named'";

/// A spec with top-level lines, lines of the volume `data`, and more keys of its mount.
fn text(top: &str, volume: &str, mount: &str) -> String {
    format!(
        "app = 'shop/web'\n{top}\n[[container]]\nname = 'c'\nimage = 'i:1'\n\
         mounts = [{{ {mount}volume = 'data', path = '/data' }}]\n\
         [[volume]]\nname = 'data'\n{volume}\n"
    )
}

#[track_caller]
fn spec(top: &str, volume: &str, mount: &str) -> Spec {
    Spec::parse(&text(top, volume, mount), "a.toml").unwrap_or_else(|all| panic!("{}", all[0]))
}

/// The text has exactly one error, whose message or help contains `part`.
#[track_caller]
fn assert_refused(text: &str, part: &str) {
    let errors = Spec::parse(text, "a.toml").expect_err(text);
    let first = format!("{} {}", errors[0].message, errors[0].help.as_deref().unwrap_or(""));
    assert!(errors.len() == 1 && first.contains(part), "wanted `{part}`, got {errors:#?}");
}

#[test]
fn source_defaults_to_the_name_in_the_apps_namespace() {
    for (source, namespace, name) in [
        ("", "shop", "data"),
        ("source = 'uploads'", "shop", "uploads"),
        ("source = 'media/uploads'", "media", "uploads"),
    ] {
        let spec = spec("", &format!("{NAMED}\n{source}"), "");
        assert_eq!(spec.owners(3).collect::<Vec<_>>(), [Owner::named(namespace, name)]);
        assert!(spec.is_pinned() && !spec.has_data() && !spec.volumes[0].external);
    }
    assert!(spec("", "kind = 'named'\nexternal = true\nfill = false", "").volumes[0].external);
    let scratch = spec("", "kind = 'scratch'\nsize = '1Gi'", "");
    assert!(scratch.volumes[0].kind == VolumeKind::Scratch && !scratch.is_pinned());
}

#[test]
fn each_mistake_in_a_volume_gets_one_error() {
    for (volume, part) in [
        ("kind = 'named'\nsource = 'My_Data'", "`My_Data` is not a valid volume name"),
        ("kind = 'named'\nsource = 'a/b/c'", "not a valid volume name"),
        ("kind = 'named'\nsource = 'shop/'", "not a valid volume name"),
        ("kind = 'named'\nsource = ''", "not a valid volume name"),
        ("kind = 'named'\nsource = '../other'", "is a path, not a volume name"),
        ("kind = 'named'\npath = '/srv'", "`path` is for a volume with `kind = \"host\"`"),
        ("kind = 'local'\nsource = 'a'", "`source` is for a volume with `kind = \"named\"`"),
        ("kind = 'local'\nexternal = true", "`external` is for a volume with `kind = \"named\"`"),
        ("kind = 'scratch'\nretain = '1h'", "`kind = \"local\"` or `kind = \"named\"`"),
        ("kind = 'named'\nexternal = true\nsize = '1Gi'", "no effect on an `external` volume"),
        (
            "kind = 'named'\n[[volume]]\nname = 'b'\nkind = 'named'\nsource = 'shop/data'",
            "`data` and `b` both refer to volume shop/data",
        ),
    ] {
        assert_refused(&text("", volume, ""), part);
    }
    spec("", "kind = 'named'\n[[volume]]\nname = 'b'\nkind = 'named'\nsource = 'a/data'", "");
    spec("", "kind = 'local'\n[[volume]]\nname = 'b'\nkind = 'named'\nsource = 'data'", "");
    assert_refused(&text("fs_group = 65536", NAMED, ""), "between 0 and 65535");
}

#[test]
fn words_of_other_tools_get_a_hint() {
    for (top, volume, mount, part) in [
        ("", "kind = 'shared'\nsource = 'a'", "", "use kind = \"named\""),
        ("", "kind = 'emptyDir'", "", "use kind = \"scratch\""),
        ("", "kind = 'tmpfs'", "", "use kind = \"empty\""),
        ("", "kind = 'bind'\npath = '/srv'", "", "use kind = \"host\""),
        ("", "kind = 'named'\nclaimName = 'a'", "", "source = \"data\""),
        ("", "size = '1Gi'\nemptyDir = {}", "", "kind = \"scratch\""),
        ("", "kind = 'named'\nfs_group = 1", "", "belongs above all tables"),
        ("", NAMED, "subPath = 'a', ", "subpath = \"logs\""),
        ("fsGroup = 1", NAMED, "", "fs_group = 2000"),
    ] {
        assert_refused(&text(top, volume, mount), part);
    }
}

#[test]
fn subpath_is_normalized_and_stays_in_the_volume() {
    for (written, read) in [
        ("a/b", Some("a/b")),
        ("./a//b/./", Some("a/b")),
        ("..a/b..", Some("..a/b..")),
        ("./", None),
        ("", None),
    ] {
        let spec = spec("", NAMED, &format!("subpath = '{written}', "));
        assert_eq!(spec.containers[0].mounts[0].subpath.as_deref(), read, "{written}");
    }
    for (written, part) in [
        ("/etc", "is absolute"),
        ("..", "could leave the volume"),
        ("a/../../b", "could leave the volume"),
        ("a/../b", "could leave the volume"),
        ("a\\u0000b", "no NUL character"),
        (&"a".repeat(256), "255 in each segment"),
        (&"a/".repeat(2048), "at most 4095 bytes"),
    ] {
        let text = text("", NAMED, &format!("subpath = \"{written}\", "));
        assert_refused(&text, part);
        assert!(Spec::read_stored(&text).is_err(), "a node must refuse {written} too");
    }
}

#[test]
fn only_daemons_cannot_mount_a_named_volume() {
    for top in ["kind = 'job'", "kind = 'cron'\nschedule = '@daily'", "scale = { max = 4 }"] {
        assert!(spec(top, NAMED, "").has_named_volumes());
    }
    assert_refused(&text("kind = 'daemon'", NAMED, ""), "a daemon cannot mount a `named` volume");
    assert_refused(&text("kind = 'job'", "kind = 'local'", ""), "use kind = \"named\"");
    spec("kind = 'daemon'", "kind = 'scratch'", "");
}

#[test]
fn two_writers_during_an_update_need_an_explicit_surge() {
    let surge = |update: &str, mount| {
        spec(&format!("update = {{ {update} }}"), NAMED, mount).update.max_surge
    };
    assert_eq!(spec("", NAMED, "").update.max_surge, Amount::Count(0));
    assert_eq!(surge("max_unavailable = 2", ""), Amount::Count(0));
    assert_eq!(surge("max_unavailable = 0, max_surge = 1", ""), Amount::Count(1));
    assert_eq!(surge("max_unavailable = 0", "read_only = true, "), Amount::Percent(10));
    assert_eq!(spec("", "kind = 'scratch'", "").update.max_surge, Amount::Percent(10));
    for (update, part) in [
        ("max_unavailable = 0", "would write to volume shop/data at the same time"),
        ("max_unavailable = '0%'", "add max_surge = 1"),
        ("max_unavailable = 0, max_surge = 0", "cannot both be 0"),
    ] {
        assert_refused(&text(&format!("update = {{ {update} }}"), NAMED, ""), part);
    }
}

#[test]
fn replicas_that_share_a_volume_cannot_be_kept_apart() {
    let hard = "spread = [{ by = 'rack', mode = 'hard' }]";
    for place in ["unique = 'host'", hard, "apart = ['web']"] {
        for count in ["replicas = 2", "scale = { max = 2 }"] {
            let top = format!("{count}\nplace = {{ {place} }}");
            assert_refused(&text(&top, NAMED, ""), "all 2 replicas must run on the node");
            spec(&top, "kind = 'scratch'", "");
        }
        spec(&format!("place = {{ {place} }}"), NAMED, "");
    }
    for place in
        ["spread = [{ by = 'rack' }]", &hard.replace(" }", ", max_skew = 2 }"), "apart = ['db']"]
    {
        spec(&format!("replicas = 2\nplace = {{ {place} }}"), NAMED, "");
    }
}

#[test]
fn pods_restart_for_other_files_but_not_for_a_named_volumes_settings() {
    let named = |lines: &str| spec("", &format!("{NAMED}\n{lines}"), "").template();
    for lines in [
        "size = '1Gi'\nclass = 'ssd'\nretain = '1h'\nfill = false\ncopy = { every = '1h' }",
        "external = true",
        "source = 'data'",
        "source = 'shop/data'",
    ] {
        assert_eq!(named(lines), named(""), "{lines}");
    }
    assert_eq!(spec("", NAMED, "subpath = '.', ").template(), named(""));
    let all = [
        named(""),
        named("source = 'other'"),
        named("source = 'other/data'"),
        spec("", NAMED, "subpath = 'a', ").template(),
        spec("", NAMED, "subpath = 'b', ").template(),
        spec("fs_group = 0", NAMED, "").template(),
        spec("fs_group = 1", NAMED, "").template(),
        spec("", "kind = 'local'", "").template(),
        spec("", "kind = 'empty'", "").template(),
        spec("", "kind = 'scratch'", "").template(),
        spec("", "kind = 'scratch'\nsize = '1Gi'", "").template(),
    ];
    assert_eq!(compact::BTreeSet::from(all).len(), all.len());
}

#[test]
fn nodes_without_these_keys_are_ruled_out() {
    for spec in [
        spec("", NAMED, ""),
        spec("", "kind = 'scratch'", ""),
        spec("", "kind = 'local'", "subpath = 'a', "),
        spec("fs_group = 0", "kind = 'local'", ""),
    ] {
        assert_eq!(spec.lacking(&Features::new()), Some((0, Demand::Volumes(1))));
        assert_eq!(spec.lacking(&built_in_features()), None);
    }
    assert_eq!(spec("", "kind = 'local'", "").lacking(&Features::new()), None);
}
