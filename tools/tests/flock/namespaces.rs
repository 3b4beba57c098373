//! Two namespaces on one real node: host names, the clients of a route, and host paths.

use pebble::in_netns;
use records::backup::BackupSettings;

use crate::support::{CommandOutput, Flock, eventually};

/// Adds the deployer of `ci`, and returns a function that runs its commands over the network.
fn deployer(flock: &Flock) -> impl Fn(&str) -> CommandOutput {
    let bundle = flock.path("ci");
    flock.ok(&["operator", "add", "ci", "--verb", "deploy", "--namespace", "ci", "--out", &bundle]);
    move |line| {
        let target = ["--flock", &bundle, "--node", "n1@10.77.0.1"];
        let mut command = flock.command(&Vec::from_iter(target.into_iter().chain(line.split(' '))));
        flock.on_link(|| command.output().unwrap()).unwrap().into()
    }
}

fn get(flock: &Flock, url: &str) -> String {
    let mut curl = in_netns(&flock.run_dir().join("supervisor.pid"), "curl");
    curl.args(["-si", "--max-time", "5", "--connect-to", "::10.77.0.1:", url]);
    CommandOutput::from(curl.output().unwrap()).out
}

/// Writes the spec of a web server with a named volume.
fn site(flock: &Flock, app: &str, path: &str, more: &str) -> String {
    let spec = format!(
        "app = '{app}'\n{more}\nvolume = [{{ name = 'data', kind = 'named' }}]\n\
         publish = [{{ host = 'shop.test', path = '{path}', to = 8080, tls = 'none' }}]\n\
         [[container]]\nname = 'c'\nimage = 'hello'\nmounts = [{{ volume = 'data', path = '/d' }}]\n"
    );
    flock.file("site.toml", &spec)
}

#[test]
fn a_host_name_is_refused_shared_and_withdrawn() {
    let flock = Flock::up("host-owner", 1);
    let ci = deployer(&flock);
    flock.ok(&["run", "-d", &site(&flock, "shop/site", "/", "")]);
    let guest = site(&flock, "ci/guest", "/info", "");
    for command in ["plan", "run -d"] {
        let said = ci(&format!("{command} {guest}"));
        assert!(said.code == 1 && said.err.contains("share 'shop.test' --with ci"), "{said:?}");
    }
    assert!(!flock.ok(&["volume", "ls"]).contains("ci/data"), "a refused spec leaves nothing");
    assert_eq!(ci("ingress share shop.test --with ci").code, 1);

    flock.ok(&["ingress", "share", "shop.test", "--with", "ci"]);
    assert_eq!(ci(&format!("run -d {guest}")).code, 0);
    eventually("the guest answers", || get(&flock, "shop.test/info").contains("guest.0"));
    flock.ok(&["ingress", "unshare", "shop.test", "--with", "ci"]);
    eventually("the site answers", || get(&flock, "shop.test/info").contains("site.0"));
    assert!(ci("why ci/guest").out.contains("belongs to namespace shop"));
    assert_eq!(ci("stop ci/guest").code, 0);

    let front = "app = 'shop/front'\nservice.apps = ['app == site']\n\
                 publish = [{ host = 'front.test', to = 8080, tls = 'none' }]\n";
    std::fs::write(flock.path("front.toml"), front).unwrap();
    flock.ok(&["run", "-d", &flock.path("front.toml")]);
    eventually("a service leads to the site", || get(&flock, "front.test/info").contains("site.0"));
    flock.ok(&["run", "-d", &site(&flock, "shop/site", "/", "allow.from = ['192.0.2.0/24']")]);
    eventually("the site's rules hold there", || get(&flock, "front.test").contains(" 403 "));
}

#[test]
fn no_mount_leads_to_the_backup_repository_or_to_the_grant_of_another_namespace() {
    let flock = Flock::named("host-paths");
    for dir in ["nas/backup", "nas/media", "shop"] {
        std::fs::create_dir_all(flock.path(dir)).unwrap();
    }
    for (link, to) in [("in", "../backup"), ("up", ".."), ("out", "../../shop")] {
        std::os::unix::fs::symlink(to, flock.path(&format!("nas/media/{link}"))).unwrap();
    }
    let (nas, shop) = (flock.path("nas"), flock.path("shop"));
    let grants = format!("host_paths = [{nas:?}]\nnamespace.shop.host_paths = [{shop:?}]\n");
    flock.ok(&["dev", "--nodes", "1", "--detach", "--grants", &flock.file("grants", &grants)]);
    flock.import_hello();
    let ci = deployer(&flock);
    let mounting = |app: &str, dir: &str, more: &str| {
        let spec = format!(
            "app = '{app}'\nvolume = [{{ name = 'v', kind = 'host', path = {:?} }}]\n[[container]]\n\
             name = 'c'\nimage = 'hello'\nmounts = [{{ {more} volume = 'v', path = '/v' }}]\n",
            flock.path(dir)
        );
        flock.file("app.toml", &spec)
    };
    assert_eq!(ci(&format!("run {}", mounting("ci/early", "nas", ""))).code, 0);
    set_repository(&flock, flock.path("nas/backup"));
    let is_told = |app, words| eventually(words, || flock.say(&["why", app]).out.contains(words));
    is_told("ci/early", "backup repository");

    for (app, dir, more, words) in [
        ("ci/in", "nas/media/in", "read_only = true,", "backup repository"),
        ("ci/up", "nas/media/up", "", "backup repository"),
        ("ci/part", "nas", "subpath = 'media/in',", "backup repository"),
        ("ci/out", "nas/media/out", "", "outside the allowed host path"),
        ("ci/shop", "shop", "", "permission to mount"),
    ] {
        assert_eq!(ci(&format!("run -d {}", mounting(app, dir, more))).code, 0);
        is_told(app, words);
    }
    assert_eq!(ci(&format!("run {}", mounting("ci/media", "nas/media", ""))).code, 0);
    flock.ok(&["run", &mounting("shop/own", "shop", "")]);
    flock.ok(&["run", &mounting("shop/whole-nas", "nas", "")]);
}

#[test]
fn a_spec_gains_no_rights_when_an_administrator_signs_it_again() {
    let flock = Flock::up("takeover", 1);
    let ci = deployer(&flock);
    flock.ok(&["run", "-d", &site(&flock, "shop/site", "/", "")]);
    let front = |app: &str| {
        let spec = format!(
            "app = 'ci/{app}'\nservice.apps = ['app == site and namespace == shop']\n\
             publish = [{{ host = '{app}.test', to = 8080, tls = 'none' }}]\n"
        );
        std::fs::write(flock.path("front.toml"), spec).unwrap();
        flock.path("front.toml")
    };
    let is_open = |app: &str| get(&flock, &format!("{app}.test/info")).contains("site.0");
    for app in ["a", "b", "c"] {
        assert_eq!(ci(&format!("run -d {}", front(app))).code, 0);
        eventually("the service leads to the site", || is_open(app));
    }
    flock.ok(&["run", "-d", &site(&flock, "shop/site", "/", "allow.from = ['10.77.0.0/24']")]);
    eventually("the site leaves the services", || !["a", "b", "c"].into_iter().any(is_open));
    // Another thread of the ingress may still have a connection to the site, and reuse it.
    std::thread::sleep(std::time::Duration::from_secs(2));

    flock.ok(&["stop", "ci/a"]);
    flock.ok(&["start", "-d", "ci/a"]);
    flock.ok(&["operator", "rm", "ci"]);
    flock.ok(&["run", "-d", &front("c")]);
    eventually("the administrator's own spec leads there", || is_open("c"));
    assert!(!is_open("a") && !is_open("b"));
}

#[test]
fn a_deleted_volume_that_no_longer_fits_the_quota_stays_deleted() {
    let flock = Flock::up("undelete", 1);
    flock.ok(&["quota", "set", "shop", "--disk", "100Mi"]);
    flock.ok(&["volume", "create", "shop/a", "--size", "40Mi"]);
    flock.ok(&["volume", "rm", "shop/a"]);
    flock.ok(&["volume", "create", "shop/b", "--size", "64Mi"]);
    let said = flock.say(&["volume", "restore", "shop/a"]);
    assert!(said.code == 1 && said.err.contains("quota"), "{said:?}");
    let listed = flock.ok(&["volume", "ls"]);
    assert!(!listed.lines().any(|it| it.contains("shop/a") && it.contains("live")), "{listed}");
    flock.ok(&["volume", "rm", "shop/b", "--now"]);
    flock.ok(&["volume", "restore", "shop/a"]);
}

/// Names the repository without a schedule, which would need restic.
fn set_repository(flock: &Flock, repository: String) {
    let settings = BackupSettings { repository, ..BackupSettings::default() };
    let bundle = flock.path("admin");
    flock.ok(&["operator", "add", "second", "--out", &bundle]);
    let operator = identity::OperatorKey::open(bundle.as_ref()).unwrap();
    let file = flock.path("record");
    std::fs::write(&file, operator.record("g/backup", None, Some(settings.encode())).encode())
        .unwrap();
    let mut curl = std::process::Command::new("curl");
    curl.args([
        "-sf",
        "--data-binary",
        &format!("@{file}"),
        "http://n1/v1/records",
        "--unix-socket",
    ]);
    testkit::output(curl.arg(flock.run_dir().join("nodes/n1/run/api.sock"))).unwrap();
}
