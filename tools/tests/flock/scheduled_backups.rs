//! Scheduled backups with real restic, to SeaweedFS, a directory and an SFTP server.

mod accidents;
pub(crate) mod fixtures;

use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use self::fixtures::{
    S3, Server, backup, backup_ok, exec, flock, import, run_files, s3, serve, sh,
};
use crate::support::{Flock, eventually, within};

/// For a step of restic over a slow link, beside other tests.
const RESTIC_TIMEOUT: Duration = Duration::from_secs(120);

/// Prints the files below the working directory with their owners, modes and contents.
const LISTING: &str = "find . -exec stat -c '%n %u:%g %a %F' {} + | sort; \
                       find . -type f -exec sha256sum {} + | sort";
const FILL: &str = "cd /files; mkdir a; head -c 300000 /dev/urandom >a/photo; echo x >tool; \
                    ln -s a/photo link; chown 33:34 a a/photo; chown 7:8 .; chmod 2750 . a; \
                    chmod 4711 tool; chmod 600 a/photo";

const POSTGRES: &str = r#"app = "shop/db"
drain = "0s"
[[volume]]
name = "data"
kind = "local"
[[container]]
name = "db"
image = "postgres"
user = "postgres"
env = { PGDATA = "/data/pg", PGHOST = "/tmp", PATH = "/pg:/bin" }
command = ["/bin/sh", "-ec", "[ -d $PGDATA ] || initdb --no-sync --locale=C; exec postgres -k /tmp"]
ready = { exec = ["pg_isready"], every = "200ms" }
mounts = [{ volume = "data", path = "/data" }]
"#;
/// Each transaction keeps the sum of the balances at 0.
const TRANSFERS: &str = "do 'begin loop \
    update accounts set balance = balance - 1 where id = 1; \
    update accounts set balance = balance + 1 where id = 5000; commit; perform pg_sleep(0.01); \
    end loop; end'";

fn sql(flock: &Flock, query: &str) -> String {
    flock.ok(&["exec", "shop/db.0", "--", "psql", "-Atc", query])
}

fn listing(flock: &Flock) -> String {
    exec(flock, "shop/web.0", &format!("cd /files; {LISTING}"))
}

fn item(flock: &Flock, name: &str) -> Value {
    let items = flock.json(&["backup", "ls"]);
    items.as_array().unwrap().iter().find(|item| item["item"] == name).unwrap().clone()
}

/// Runs a command that must fail with these words.
fn refused(flock: &Flock, args: &str, env: &[(&str, &str)], words: &str) {
    let began = Instant::now();
    let said = backup(flock, args, env);
    println!("{args}: {:.1?}: {}", began.elapsed(), said.err);
    assert!(said.code == 1 && said.err.contains(words), "{args}: {said:?}");
}

fn await_backup(flock: &Flock) {
    within(RESTIC_TIMEOUT, "the round ends", || item(flock, "retention")["state"] != "pending");
    let items = flock.json(&["backup", "ls"]);
    assert!(items.as_array().unwrap().iter().all(|item| item["error"] == ""), "{items:#}");
}

#[test]
fn a_wiped_flock_is_recovered_from_s3_alone() {
    let storage = Flock::named("recover-s3");
    let old = flock("recover-old", 2, None);
    let server = s3(&old, &storage.dir);
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../images/examples/postgres-root.sh");
    sh(&old, &format!("sh {script} postgres"));
    import(&old, "postgres", &[]);
    old.ok(&["secret", "set", "shop/key", "--from-command", "echo sesame"]);
    old.ok(&["secret", "set", "shop/private", "--from-command", "echo hidden", "--to", "n1"]);
    old.ok(&["run", &old.file("db.toml", POSTGRES), "--timeout", "60"]);
    run_files(&old, "shop", "secrets = [{ name = 'key' }]\n");
    exec(&old, "shop/web.0", FILL);
    sql(
        &old,
        "create table accounts as select id, 0 balance, md5(id::text) from generate_series(1, 5000) id",
    );
    let rows = "select count(*), sum(balance), md5(string_agg(md5, '' order by id)) from accounts";
    let before = (sql(&old, rows), listing(&old));
    let mut load = old.command(&["exec", "shop/db.0", "--", "psql", "-c", TRANSFERS]);
    let load = Server(load.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap());
    let moved = "select balance > 0 from accounts where id = 5000";
    eventually("transactions commit", || sql(&old, moved) == "t\n");

    let enabled = backup_ok(&old, &format!("enable {S3} --image restic"));
    assert!(enabled.err.contains("not backed up") && enabled.err.contains("shop/private"));
    backup_ok(&old, "now");
    assert_eq!(item(&old, "shop/db.0")["method"], "snapshot");
    let volumes = old.json(&["volume", "ls"]);
    assert!(volumes.as_array().unwrap().iter().all(|v| v["backup"]["state"] == "ok"), "{volumes}");
    eventually("no pod stays", || old.pods("n1", "quelea-system/backup").is_empty());
    let plain =
        format!("restic -q -r {S3} restore latest:/volumes --host shop/files --target plain");
    assert_eq!(sh(&old, &format!("{plain} >/dev/null; cd plain/files; {LISTING}")), before.1);
    let state = sh(&old, &format!("restic -r {S3} dump --host flock latest /flock/state.json"));
    let has = |value: &str| state.contains(&identity::hex::encode(value.as_bytes()));
    assert!(has("sesame") && !has("hidden") && !has("test-password"));
    drop((load, server, old));

    let new = flock("recover-new", 2, None);
    let _server = s3(&new, &storage.dir);
    refused(&new, &format!("enable {S3} --image restic"), &[], "backups of another flock");
    let recover = format!("recover {S3} --image restic");
    // The first run is cut off when it has begun with the volumes.
    let first = new
        .command(&["backup"])
        .args(recover.split(' '))
        .envs(fixtures::CREDENTIALS)
        .stderr(Stdio::null())
        .spawn();
    let first = Server(first.unwrap());
    within(RESTIC_TIMEOUT, "a volume exists", || new.ok(&["volume", "ls"]).contains("shop/files"));
    drop(first);
    assert!(!new.ok(&["ls"]).contains("shop"), "an app started before its volumes were restored");
    eventually("the node is idle", || !new.ok(&["volume", "ls"]).contains("being restored"));
    assert!(backup_ok(&new, &recover).err.contains("shop/private"));
    assert_eq!((sql(&new, rows), listing(&new)), before);
    assert_eq!(sql(&new, moved), "t\n");
    assert_eq!(exec(&new, "shop/web.0", "cat /run/secrets/key"), "sesame");
    await_backup(&new);
}

#[test]
fn power_cuts_and_wrong_credentials_lose_nothing() {
    let flock = flock("backup-cuts", 1, None);
    let _server = s3(&flock, &flock.dir.join("s3"));
    run_files(&flock, "shop", "");
    exec(&flock, "shop/web.0", FILL);
    let first = listing(&flock);
    let enable = format!("enable {S3} --image restic");
    refused(&flock, &enable, &[("AWS_SECRET_ACCESS_KEY", "wrong")], "check the S3 key");
    refused(&flock, &enable, &[("S3_BUCKET_LOOKUP", "guess")], "bad bucket-lookup style");
    assert!(!flock.ok(&["ls"]).contains("quelea-system"));
    assert!(!flock.ok(&["secret", "ls"]).contains("quelea-system"));
    backup_ok(&flock, &enable);
    await_backup(&flock);
    refused(&flock, "enable", &[("RESTIC_PASSWORD", "wrong")], "wrong password");
    let early = item(&flock, "shop/files")["snapshot"].as_str().unwrap().to_owned();

    // Cuts the power when the slowed link has carried a part of the volume's 24 MB.
    let cut_during = |args: &[&str]| {
        let traffic = || sh(&flock, "awk '/n1:/ { print $2 + $10 }' /proc/net/dev");
        let bytes = || traffic().trim().parse::<u64>().unwrap();
        flock.slow("16mbit").unwrap();
        let (before, command) = (bytes(), flock.command(args).spawn());
        let mut command = Server(command.unwrap());
        within(RESTIC_TIMEOUT, "data flows", || {
            assert_eq!(command.0.try_wait().unwrap(), None, "{args:?} ended before data flowed");
            bytes() > before + 3_000_000
        });
        flock.ok(&["dev", "kill", "n1"]);
        assert!(!command.0.wait().unwrap().success(), "{args:?} ended before the power cut");
        flock.ok(&["dev", "start", "n1"]);
        eventually("the node answers", || flock.say(&["status"]).code == 0);
    };
    exec(&flock, "shop/web.0", "head -c 24000000 /dev/urandom >/files/large");
    let second = listing(&flock);
    cut_during(&["backup", "now"]);
    within(RESTIC_TIMEOUT, "the backup is repeated", || {
        item(&flock, "shop/files")["snapshot"] != *early
    });
    sh(&flock, &format!("restic -r {S3} check --read-data --no-lock"));
    backup_ok(&flock, "disable");

    eventually("the app is back", || {
        flock.say(&["exec", "shop/web.0", "--", "sleep", "0"]).code == 0
    });
    exec(&flock, "shop/web.0", "rm /files/large; echo new >/files/tool");
    let third = listing(&flock);
    refused(&flock, "restore shop/files", &[], "quelea stop");
    flock.ok(&["stop", "shop/web"]);
    cut_during(&["backup", "restore", "shop/files"]);
    let on_disk = |name: &str| {
        let path = flock.json(&["volume", "inspect", name])["path"].clone();
        sh(&flock, &format!("cd {path}; {LISTING}"))
    };
    assert_eq!(on_disk("shop/files"), third);
    backup_ok(&flock, "restore shop/files");
    flock.ok(&["start", "shop/web"]);
    assert_eq!(listing(&flock), second);

    let beside = format!("restore shop/files --snapshot {} --as old", &early[..8]);
    backup_ok(&flock, &beside);
    assert_eq!((on_disk("shop/old"), listing(&flock)), (first, second));
    refused(&flock, &beside, &[], "exists and has files");
    let lab = flock.path("lab");
    flock.ok(&[
        "operator",
        "add",
        "lab",
        "--out",
        &lab,
        "--verb",
        "deploy",
        "--namespace",
        "lab",
        "--read-all",
    ]);
    let as_lab = format!("{} --flock {lab} --node n1@10.77.0.1", flock.program().display());
    let said = sh(&flock, &format!("! {as_lab} backup restore shop/files --as lab/copy 2>&1"));
    assert!(said.contains("without the grant `deploy` in shop"), "{said}");
    assert_ne!(flock.say(&["volume", "inspect", "lab/copy"]).code, 0);
}

/// A small file system that is unmounted when this is dropped.
pub(crate) struct SmallDisk(pub(crate) PathBuf);

impl SmallDisk {
    pub(crate) fn mount(dir: &std::path::Path) -> Self {
        let make =
            "mkdir disk; truncate -s 96M image; mkfs.ext4 -qm0 image; mount -o loop image disk";
        testkit::output(Command::new("sh").args(["-ec", make]).current_dir(dir)).unwrap();
        Self(dir.join("disk"))
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(&self.0).status();
    }
}

#[test]
fn a_directory_and_sftp_take_backups_and_a_full_one_is_reported() {
    let storage = Flock::named("backup-disk");
    let disk = SmallDisk::mount(&storage.dir);
    let flock = flock("backup-full", 1, Some(&disk.0));
    run_files(&flock, "shop", "");
    exec(&flock, "shop/web.0", FILL);
    let repository = disk.0.join("repository").display().to_string();
    refused(&flock, "enable /var/empty/backups --image restic", &[], "does not grant");
    backup_ok(&flock, &format!("enable {repository} --image restic --keep last=1"));
    await_backup(&flock);
    backup_ok(&flock, "volume shop/files --live");
    backup_ok(&flock, "now");
    let kept = flock.json(&["backup", "ls", "shop/files"]);
    assert_eq!((&kept[0]["method"], &kept[1]), (&json!("live"), &Value::Null), "{kept}");

    exec(&flock, "shop/web.0", "head -c 90000000 /dev/urandom >/files/large");
    refused(&flock, "now", &[], "it is full");
    let failed = item(&flock, "shop/files");
    assert_eq!((&failed["state"], &failed["snapshot"]), (&json!("failed"), &kept[0]["id"]));
    let receiver = "mkfifo silence; exec busybox nc -l -p 4318 >alert 0<>silence";
    let _receiver = serve(&flock, receiver, "ss -ltn | grep :4318");
    flock.ok(&["monitor", "--webhook", "http://10.77.0.254:4318/", "--alert-after", "0s"]);
    eventually("the alert is sent", || sh(&flock, "cat alert").contains("BackupFailing"));

    exec(&flock, "shop/web.0", "rm /files/large");
    sh(
        &flock,
        "mkdir -p home/.ssh; ssh-keygen -qt ed25519 -N '' -f key; cp key.pub home/.ssh/authorized_keys
         dropbearkey -t ed25519 -f host | grep ^ssh- | sed 's/^/[10.77.0.254]:2222 /' >known
         echo root:x:0:0::$PWD/home:/bin/sh >passwd",
    );
    // Its sessions end with its PID namespace.
    let dropbear = "exec unshare -mp --kill-child sh -ec 'mount --bind passwd /etc/passwd
                    exec dropbear -Fs -r host -P pid -p 10.77.0.254:2222'";
    let _server = serve(&flock, dropbear, "ss -ltn | grep :2222");
    let [key, known, path] = ["key", "known", "sftp"].map(|name| flock.path(name));
    let address = format!("sftp://root@10.77.0.254:2222/{path}");
    backup_ok(&flock, &format!("enable {address} --ssh-key {key} --known-hosts {known}"));
    await_backup(&flock);
    assert_eq!(
        sh(&flock, "restic -r ./sftp dump --host shop/files latest /volumes/files/tool"),
        "x\n"
    );
}

#[test]
fn the_next_node_backs_up_the_flock_when_the_first_cannot_reach_the_repository() {
    let flock = flock("backup-handover", 2, None);
    let _server = s3(&flock, &flock.dir.join("s3"));
    backup_ok(&flock, &format!("enable {S3} --image restic"));
    await_backup(&flock);
    // A check that loses the repository holds up its node for as long as restic retries.
    within(RESTIC_TIMEOUT, "the check ends", || item(&flock, "retention")["state"] == "ok");
    let first = item(&flock, "flock");
    let cut = "ip rule add ipproto tcp dport 8333 prohibit";
    flock.sh_in(first["node"].as_str().unwrap(), cut).unwrap();
    backup_ok(&flock, "now");
    for second in ["flock", "retention"].map(|name| item(&flock, name)) {
        assert!(second["node"] != first["node"] && second["state"] == "ok", "{second}");
        assert!(second["good_ms"].as_u64() > first["good_ms"].as_u64(), "{second}");
    }
    assert!(!flock.ok(&["alerts"]).contains("BackupFailing"));
}

/// Prints the bytes that the node's link carries for a second backup.
#[test]
#[ignore = "a measurement with 1 GB"]
fn a_second_backup_uploads_only_the_changes() {
    const BYTES: u64 = 1_000_000_000;
    let flock = flock("backup-delta", 1, None);
    let _server = s3(&flock, &flock.dir.join("s3"));
    run_files(&flock, "shop", "");
    let path = flock.json(&["volume", "inspect", "shop/files"])["path"].clone();
    sh(&flock, &format!("head -c {BYTES} /dev/urandom >{path}/large"));
    let sent =
        || sh(&flock, "awk '/n1:/ { print $2 }' /proc/net/dev").trim().parse::<u64>().unwrap();
    backup_ok(&flock, &format!("enable {S3} --image restic"));
    backup_ok(&flock, "now");
    let first = sent();
    // Ten places of 1 MB each, spread over the file.
    let change =
        "dd if=/dev/urandom of=large bs=1MB count=1 seek=${n}50 conv=notrunc iflag=fullblock";
    sh(&flock, &format!("cd {path}; for n in $(seq 0 9); do {change}; done"));
    backup_ok(&flock, "now");
    let second = sent() - first;
    let percent = second as f64 * 100.0 / BYTES as f64;
    println!("{}", json!({ "first_bytes": first, "second_bytes": second, "percent": percent }));
    assert!(first > BYTES && (1.0..=5.0).contains(&percent));
}
