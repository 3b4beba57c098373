//! Real servers and images for the tests of backups. The servers run in the network namespace of a
//! flock's bridge, which has no way out.

use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use crate::support::{CommandOutput, Flock};

pub(super) const S3: &str = "s3:http://10.77.0.254:8333/backups/flock";
pub(crate) const CREDENTIALS: [(&str, &str); 3] = [
    ("AWS_ACCESS_KEY_ID", "test"),
    ("AWS_SECRET_ACCESS_KEY", "test-secret"),
    ("RESTIC_PASSWORD", "test-password"),
];

/// The directory with `restic` and `weed`.
fn programs() -> PathBuf {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/backup-programs/bin");
    assert!(dir.join("restic").exists(), "{dir:?} lacks restic; `cargo xtask test` installs it");
    dir
}

/// A shell command on the nodes' network, with the repository's credentials.
fn beside(flock: &Flock, script: &str) -> Command {
    let mut command = Command::new("nsenter");
    // Without a dev flock, the test's thread is on the network of its machines.
    let process = flock.supervisor().unwrap_or_else(|_| "self".into());
    command.args([&format!("--net=/proc/{}/ns/net", process.trim()), "sh", "-ec", script]);
    let path = format!("{}:/usr/sbin:/usr/bin:/sbin:/bin", programs().display());
    command.env_clear().env("PATH", path).envs(CREDENTIALS).current_dir(&flock.dir);
    command.envs(std::env::var_os("QUELEA_UNPACKED").map(|dir| ("QUELEA_UNPACKED", dir)));
    command.env("RESTIC_CACHE_DIR", flock.dir.join("cache"));
    command
}

pub(super) fn sh(flock: &Flock, script: &str) -> String {
    testkit::output(&mut beside(flock, script)).unwrap()
}

/// Runs `quelea backup` with the right credentials, except for those in `env`.
pub(super) fn backup(flock: &Flock, args: &str, env: &[(&str, &str)]) -> CommandOutput {
    let mut command = flock.command(&["backup"]);
    command.args(args.split(' ')).envs(CREDENTIALS).envs(env.iter().copied());
    command.output().unwrap().into()
}

pub(super) fn backup_ok(flock: &Flock, args: &str) -> CommandOutput {
    let said = backup(flock, args, &[]);
    assert_eq!(said.code, 0, "quelea backup {args}: {}{}", said.out, said.err);
    said
}

/// A process that is killed when this is dropped.
pub(crate) struct Server(pub(super) Child);

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

pub(super) fn serve(flock: &Flock, script: &str, probe: &str) -> Server {
    let path = flock.dir.join("servers.log");
    let log = || std::fs::File::options().create(true).append(true).open(&path).unwrap();
    let mut server = Server(beside(flock, script).stdout(log()).stderr(log()).spawn().unwrap());
    let start = Instant::now();
    while !beside(flock, probe).output().unwrap().status.success() {
        assert!(
            server.0.try_wait().unwrap().is_none() && start.elapsed() < Duration::from_secs(90),
            "the server has not started: {script}\n{}",
            String::from_utf8_lossy(&std::fs::read(&path).unwrap())
        );
        std::thread::sleep(Duration::from_millis(200));
    }
    server
}

/// Starts SeaweedFS with its data in `dir`. That is also its /tmp, where its sockets have fixed
/// names. The program is opened first, because the clone may be below /tmp.
pub(crate) fn s3_at(flock: &Flock, dir: &Path, ip: &str) -> Server {
    let weed = programs().join("weed");
    assert!(weed.exists(), "{weed:?} is missing; `cargo xtask test --full unit` fetches it");
    let script = format!(
        "mkdir -p {0}; exec 3<{weed:?} unshare -m sh -ec 'mount --bind {0} /tmp; cd /tmp
         exec /proc/self/fd/3 server -dir=/tmp -ip={ip} -s3 -s3.port.iceberg=0 \
         -master.telemetry=false -master.volumeSizeLimitMB=256 -volume.max=32'",
        dir.display()
    );
    // The filer stores a file only when the master has a leader and a volume server.
    let probe = format!(
        "curl -sfm 2 -F file=@/etc/os-release http://{ip}:8888/probe/ && \
                 curl -sm 2 http://{ip}:8333"
    );
    serve(flock, &script, &probe)
}

pub(super) fn s3(flock: &Flock, dir: &Path) -> Server {
    s3_at(flock, dir, "10.77.0.254")
}

/// Puts the files of an image with restic into the test's directory `restic`.
pub(crate) fn restic_root(flock: &Flock) {
    sh(
        flock,
        "mkdir -p restic/bin restic/etc; cp $(which restic busybox ssh) restic/bin
         for name in sh cat sleep find stat sort sha256sum mkdir chown chmod ln head rm dd; do
           ln -s busybox restic/bin/$name
         done
         ldd restic/bin/ssh restic/bin/restic | grep -o '\\s/[^ ]*' | sort -u |
           xargs cp -L --parents -t restic
         echo root:x:0:0::/:/bin/sh > restic/etc/passwd",
    );
}

/// A flock with the image `restic`, which also serves as a shell for the apps.
pub(super) fn flock(test: &str, nodes: u8, grant: Option<&Path>) -> Flock {
    let flock = Flock::named(test);
    let paths = Vec::from_iter(grant);
    let grants = flock.file("grants.toml", &format!("host_paths = {paths:?}\n"));
    flock.ok(&["dev", "--nodes", &nodes.to_string(), "--grants", &grants, "--detach"]);
    restic_root(&flock);
    import(&flock, "restic", &[]);
    flock
}

/// Imports a directory of the test as the image of that name.
pub(super) fn import(flock: &Flock, name: &str, options: &[&str]) {
    let (root, image) = (flock.path(name), flock.path(&format!("{name}.oci")));
    flock.ok(&[&["image", "pack", &root, "--out", &image, "--tag", name], options].concat());
    flock.ok(&["image", "import", &image]);
}

/// Deploys an idle app that has the named volume `NAMESPACE/files` at /files.
pub(super) fn run_files(flock: &Flock, namespace: &str, more: &str) {
    let spec = format!(
        "app = '{namespace}/web'\ndrain = '0s'\n[[volume]]\nname = 'files'\nkind = 'named'\n\
         [[container]]\nname = 'c'\nimage = 'restic'\ncommand = ['sleep', '9999']\ninit = true\n\
         ready_after = '0s'\nmounts = [{{ volume = 'files', path = '/files' }}]\n{more}"
    );
    flock.ok(&["run", &flock.file("web.toml", &spec), "--timeout", "60"]);
}

pub(super) fn exec(flock: &Flock, pod: &str, script: &str) -> String {
    flock.ok(&["exec", pod, "--", "/bin/sh", "-ec", script])
}
