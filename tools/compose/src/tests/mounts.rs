//! Bind mounts and the volumes of images: at a first deployment, and when the file is run again.

use super::*;

const FILES: [(&str, &str); 9] = [
    ("etc/app.conf", "a"),
    ("data/.gitkeep", ""),
    ("data/logs/.gitignore", "*"),
    ("full/.gitkeep", ""),
    ("full/.history", "h"),
    ("/etc/passwd", "root"),
    ("/etc/ssl/certs/ca.pem", "c"),
    ("/usr/share/zoneinfo/UTC", "z"),
    ("/home/ann/.netrc", "n"),
];

fn run(services: &str, flock: &Flock, force: &str) -> Conversion {
    let text = format!("services: {{ {services} }}");
    let files = Memory::new(&[&FILES[..], &[("compose.yaml", &*text)]].concat());
    let (flock, force) = (flock.clone(), [force.to_owned()].into());
    convert(&files, &Request { flock, force, ..request(&["compose.yaml"]) }).unwrap()
}

/// A flock whose image `db` has a volume, and which runs these specs.
fn flock(specs: &[&str]) -> Flock {
    let image =
        Image { volumes: vec!["/var/db/".into(), "/sys/fs/cgroup".into()], ..Image::default() };
    let specs = specs.iter().map(|text| Spec::parse(text, "").unwrap()).collect();
    Flock { images: [("db".into(), image)].into(), specs, ..Flock::default() }
}

/// Converts for a first deployment, and checks that a second one would change nothing.
fn first(services: &str) -> Conversion {
    let done = run(services, &flock(&[]), "");
    let mut after = flock(&Vec::from_iter(done.apps.iter().map(|app| app.text.as_str())));
    after.named = after.specs.iter().flat_map(Spec::named_volumes).map(|(it, _)| it).collect();
    assert_eq!(run(services, &after, "").apps, done.apps);
    after.images.clear();
    assert_eq!(run(services, &after, "").apps, done.apps, "even if no image can be looked up");
    done
}

fn mounting(mount: &str) -> Conversion {
    first(&format!("a: {{ image: i, volumes: ['{mount}'] }}"))
}

#[test]
fn a_writable_directory_of_settings_is_a_volume_that_readers_share() {
    let done = first(
        "a: { image: i, volumes: ['./etc:/etc/app'] }, b: { image: i, volumes: ['./etc:/in:ro'] }",
    );
    assert_eq!(done.mounts("a"), ["/etc/app shop/dir---etc"]);
    assert_eq!(done.mounts("b"), ["/in shop/dir---etc ro"]);
    assert_eq!(done.container("a").configs[0].path.as_deref(), Some("/etc/app/app.conf"));
    assert!(!done.spec("a").volumes[0].fill);
    assert!(mounting("./etc/app.conf:/app.conf").notes_text().contains("is read-only"));
}

#[test]
fn a_read_only_directory_hides_that_of_the_image() {
    let mounts = mounting("./etc:/conf.d:ro").mounts("a");
    assert!(mounts[0].starts_with("/conf.d Empty(") && mounts[0].ends_with(" ro"), "{mounts:?}");
    assert_eq!(mounting("./etc:/root/.ssh:ro").container("a").tmpfs[0].mode, 0o555);
    assert!(mounting("./etc:/run/secrets:ro").mounts("a").is_empty());
}

#[test]
fn placeholders_leave_a_directory_empty() {
    for target in ["/data", "/etc/app"] {
        let done = mounting(&format!("./data:{target}"));
        assert_eq!(done.mounts("a"), [format!("{target} shop/dir---data")]);
        assert!(done.values.is_empty() && done.notes.is_empty());
    }
}

#[test]
fn only_the_data_of_the_project_is_copied() {
    for (mount, copied) in [
        ("./full:/data", Some("/shop/full")),
        ("./etc:/etc/app:rw", Some("/shop/etc")),
        ("./etc/app.conf:/a:rw", Some("/shop/etc/app.conf")),
        ("./data/.gitkeep:/empty", Some("/shop/data/.gitkeep")),
        ("./etc/app.conf:/a", None),
        ("/home/ann:/home", None),
        ("../etc/ssl:/ssl:rw", None),
        ("../etc/passwd:/p:rw", None),
    ] {
        let copies = mounting(mount).copies;
        assert_eq!(copies.values().next().and_then(|path| path.to_str()), copied, "{mount}");
    }
    let done = first(
        "a: { image: i, volumes: ['./etc/app.conf:/a:rw'] }, b: { image: i, volumes: ['./etc/app.conf:/a'] }",
    );
    assert_eq!(done.mounts("a"), done.mounts("b"));
    let granting = Flock { grants: vec![[("path./shop/".into(), 1)].into()], ..flock(&[]) };
    let done = run("a: { image: i, volumes: ['./full:/data'] }", &granting, "");
    assert_eq!(done.mounts("a"), ["/data Host(/shop/full)"]);
}

#[test]
fn system_files_are_those_of_the_node() {
    for path in
        ["/etc/passwd", "../etc/passwd", "/etc/ssl", "/usr/share/zoneinfo/UTC", "/etc/group"]
    {
        let done = mounting(&format!("{path}:/etc/in"));
        assert_eq!(done.mounts("a"), [format!("/etc/in Host({})", path.trim_start_matches('.'))]);
        assert!(done.values.is_empty());
    }
    assert!(mounting("~/.netrc:/n:ro").notes_text().contains("outside the project"));
    let file = "services: { a: { image: i, volumes: ['./a:/a', '../b:/b', '/etc/shop/a:/c'] } }";
    let done =
        converted(&[("/etc/shop/compose.yaml", file), ("/etc/shop/a", "a"), ("/etc/b", "b")]);
    assert_eq!(done.container("a").configs.len(), 3, "a project may lie in /etc");
}

#[test]
fn the_volume_of_an_image_lasts_unless_a_mount_covers_it() {
    let mounts = |keys: &str| first(&format!("a: {{ image: db, {keys} }}")).mounts("a");
    assert_eq!(mounts(""), ["/var/db Local(a-var-db)"]);
    assert_eq!(mounts("volumes: [/var/db]"), mounts(""));
    assert_eq!(mounts("volumes: ['./var:/var']"), ["/var shop/dir---var"]);
    assert!(mounts("tmpfs: ['/var/db:size=1m']").is_empty());
    assert!(mounts("deploy: { mode: replicated-job }").is_empty());
    assert_eq!(mounts("deploy: { update_config: { order: start-first } }"), mounts(""));
    let done = first("a: { image: db }, b: { image: db, volumes_from: [a] }");
    assert_eq!(done.mounts("a"), ["/var/db shop/anonymous---a---var---db"]);
    assert_eq!(done.mounts("b"), done.mounts("a"));
}

#[test]
fn a_deployed_mount_changes_only_on_request() {
    let config =
        |name: &str, path: &str| format!("configs = [{{ name = '{name}', path = '{path}' }}]");
    let host = "mounts = [{ volume = 'shop-data', path = '/d' }]\n\
                [[volume]]\nname = 'shop-data'\nkind = 'host'\npath = '/shop/data'";
    for (image, mount, keys) in [
        ("i", "'./etc:/etc/app'", config("app.conf", "/etc/app/app.conf")),
        ("i", "'./etc:/in:ro'", config("app.conf", "/in/app.conf")),
        ("i", "'/etc/passwd:/in:ro'", config("passwd", "/in")),
        ("i", "'./data:/d'", host.to_owned()),
        ("db", "", String::new()),
    ] {
        let old = flock(&[&format!(
            "app = 'shop/a'\n[[container]]\nname = 'a'\nimage = '{image}'\nprofile = 'compat'\n{keys}"
        )]);
        let file = format!("a: {{ image: {image}, restart: always, volumes: [{mount}] }}");
        let (kept, fresh) = (run(&file, &old, "all"), first(&file));
        assert_eq!(kept.spec("a").template(), old.specs[0].template(), "{file}");
        assert!(kept.notes_text().contains("--force reconvert"), "{file}");
        assert_ne!(kept.apps, fresh.apps);
        assert_eq!(run(&file, &old, "reconvert").apps, fresh.apps);
    }
}

#[test]
fn the_owner_of_a_tmpfs_can_use_it() {
    for (options, mode) in [
        ("uid=1001,gid=1001,mode=0700", 0o777),
        ("gid=5,mode=750", 0o755),
        ("uid=0,mode=700", 0o700),
        ("uid=1001", 0o1777),
    ] {
        let done = of(&format!(
            "  a: {{ image: i, tmpfs: ['/t:{options}'], volumes: ['v:/v'] }}\n\
             volumes: {{ v: {{ driver_opts: {{ type: tmpfs, device: tmpfs, o: '{options}' }} }} }}"
        ));
        assert_eq!(Vec::from_iter(done.container("a").tmpfs.iter().map(|it| it.mode)), [mode; 2]);
    }
}
