//! A volume's files survive a power cut, and a secret leaks nowhere.

use super::{Outcome, operator::*, passed};
use crate::{Disk, Env, cluster::name, ctl::Ctl, figures::Figure, pace::eventually};
use anyhow::{Context as _, Result, ensure};
use images::cpio::Archive;
use std::{
    io::Read as _,
    path::{Path, PathBuf},
    process::Command,
};

const SIGABRT: i32 = 6;
/// Bytes of a file that are looked through at once.
const PIECE_BYTES: usize = 1 << 20;
/// Answers that the database gives before its machine loses power.
const VISITS: u32 = 100;

/// Where a guest has the image of PostgreSQL.
pub(super) const IMAGE: &str = "usr/lib/pg.tar";
const POSTGRES: &str = include_str!("../../../images/examples/postgres-root.sh");

const PG: &str = r#"app = "pg"
[[volume]]
name = "data"
kind = "local"
size = "512Mi"
[[container]]
name = "pg"
image = "pg"
cpu = 0.5
memory = "256Mi"
user = "postgres"
env = { PGDATA = "/data/db" }
command = ["/bin/sh", "-c", "printf 'local all all trust\\nhost all all all trust\\n' > /tmp/hba && { test -f $PGDATA/PG_VERSION || /pg/initdb --no-locale -E UTF8 -U postgres -A trust; } && exec /pg/postgres -c hba_file=/tmp/hba -c shared_buffers=16MB -c listen_addresses=* -c unix_socket_directories=/tmp -c dynamic_shared_memory_type=mmap -c wal_sync_method=fdatasync"]
mounts = [{ volume = "data", path = "/data" }]
ports = { sql = 5432 }
ready = { exec = ["/pg/pg_isready", "-h", "127.0.0.1"], every = "1s", timeout = "10s" }
stop = { signal = "INT", grace = "60s" }
[place]
require = ["node in [n2, n3]"]
"#;

/// Writes rows one after the other, and the number of each once it is confirmed.
const ROWS: &str = r#"app = "load"
[[container]]
name = "c"
image = "pg"
cpu = 0.2
memory = "64Mi"
command = ["/bin/sh", "-c", "until /pg/psql -h pg -U postgres -qc 'create table if not exists t (i int)'; do sleep 1; done; i=0; while :; do i=$((i+1)); echo \"insert into t values ($i) returning i;\"; done | /pg/psql -h pg -U postgres -qAt; while :; do sleep 1000; done"]
[place]
require = ["node == n1"]
"#;

/// Counts visits in a file, each on the disk before it is answered; its secret keeps it on the
/// second machine.
fn db(control: &str) -> String {
    format!(
        "app = \"db\"\n[[volume]]\nname = \"data\"\nkind = \"local\"\nsize = \"8Mi\"\n\
         [[container]]\nname = \"db\"\nimage = \"hello\"\ncpu = 0.1\nmemory = \"24Mi\"\n\
         env = {{ DATA = \"/data\", CONTROL = \"{control}\" }}\nsecrets = [{{ name = \"db\" }}]\n\
         mounts = [{{ volume = \"data\", path = \"/data\" }}]\n\
         ports = {{ http = 8080 }}\nready = {{ http = \":8080/healthz\", every = \"1s\" }}\n"
    )
}

/// What the database answers, asked from a pod of another machine.
fn visit(ctl: &mut Ctl) -> Result<u32> {
    let get =
        ["/usr/bin/quelea", "exec", "hello.0", "--", "/hello", "get", "http://db:8080/visits"];
    let answer = ctl.run(&get)?;
    answer.trim().parse().with_context(|| format!("it answered {answer:?}"))
}

/// Cuts the power of a database's machine. Acknowledged writes survive, no other node starts the
/// database empty, and its secret appears nowhere outside its pod.
pub(super) fn files_and_secrets(env: &Env, test: &str) -> Result<Outcome> {
    let builder = flock!(env, test, 3).args("quelea.state=format:auto");
    let mut cluster = builder.each(|_, machine| machine.disks.push(Disk::virtio(128))).start()?;
    let mut ctls = up(&mut cluster)?;
    let word = |ctl: &mut Ctl| -> Result<String> {
        Ok(ctl.read("/proc/sys/kernel/random/uuid")?.trim().to_owned())
    };
    let (canary, control) = (word(&mut ctls[0])?, word(&mut ctls[0])?);
    import(&mut ctls[0], "hello", &hello_dir(), "/hello")?;
    ctls[0].write("/tmp/canary", &canary)?;
    let set = ["/usr/bin/quelea", "secret", "set", "db", "--to=n2", "--from-file=/tmp/canary"];
    ctls[0].run(&set)?;
    submit(&mut ctls[0], "hello", &(hello(1) + "[place]\nrequire = [\"node == n1\"]\n"))?;
    submit(&mut ctls[0], "db", &db(&control))?;
    ready(&mut ctls[0], "hello", 1, seconds(60))?;
    let on = ready(&mut ctls[0], "db", 1, seconds(60))?;
    ensure!(on == ["n2"], "it runs on {on:?}, and only n2 may read its secret");
    let load = format!("http://db:8080/visits {VISITS}");
    let argv = ["/usr/bin/quelea", "exec", "hello.0", "--", "/hello", "load"];
    ctls[0].run(&argv.into_iter().chain(load.split(' ')).collect::<Vec<_>>())?;
    // If core dumps were enabled, this one would contain the secret.
    let pid = agent(&mut ctls[1])?;
    ctls[1].kill(pid, SIGABRT)?;
    ready(&mut ctls[0], "db", 1, seconds(60))?;
    let mut answers = String::new();
    for args in
        [&["ps"][..], &["events"], &["spec", "db"], &["pod", "db.0"], &["audit"], &["nodes"]]
    {
        let argv: Vec<&str> =
            ["/usr/bin/quelea", "-o", "json"].into_iter().chain(args.iter().copied()).collect();
        answers += &ctls[0].run(&argv)?;
    }
    let last = visit(&mut ctls[0])?;
    cluster.vms[1].kill()?;
    ensure!(last > VISITS, "{last} visits");

    eventually(seconds(30), "why says whose files it waits for", || {
        let why = ctls[0].run(&["/usr/bin/quelea", "why", "db"])?;
        ensure!(why.contains("the volume is on n2"), "{why}");
        Ok(())
    })?;
    std::thread::sleep(seconds(5));
    let elsewhere = pods(&mut ctls[0], "db")?;
    ensure!(elsewhere.iter().all(|pod| pod["node"] == "n2"), "started empty: {elsewhere:?}");
    cluster.power_on(1)?;
    ready(&mut ctls[0], "db", 1, seconds(90))?;
    let back = cluster.vms[1].age().as_secs_f64();
    let next = eventually(seconds(20), "it answers", || visit(&mut ctls[0]))?;
    ensure!(next == last + 1, "visit {last} was answered before the power cut, {next} after it");

    drop(ctls);
    for vm in &mut cluster.vms {
        vm.kill()?;
    }
    std::fs::write(cluster.dir.join("answers"), answers)?;
    let found = files_with(&cluster.dir, &canary)?;
    ensure!(found.is_empty(), "the secret is in {found:?}");
    let found = files_with(&cluster.dir, &control)?;
    ensure!(found.len() >= 3, "what was put into `env` is on all disks, found only in {found:?}");
    let figures =
        vec![Figure::lower("qemu_state", "power_cut_to_database_ready_s", back, "s", Some(40.0))];
    Ok(passed(env, cluster, figures))
}

/// Makes an image of this machine's PostgreSQL; its files, to be added to a guest at [`IMAGE`].
/// The shell script `additions` may change the image's root, which it gets as `$1`.
pub(super) fn postgres(env: &Env, test: &str, additions: &str) -> Result<Archive> {
    let dir = crate::vm::test_dir(&format!("{test}-image"))?;
    let mut files = Archive::new();
    files.file_from(IMAGE, 0o644, &postgres_archive(env, &dir, additions)?)?;
    crate::vm::remove_dir(&dir);
    Ok(files)
}

/// The same image as `pg.tar` in `dir`.
pub(super) fn postgres_archive(env: &Env, dir: &Path, additions: &str) -> Result<PathBuf> {
    let (root, layout) = (dir.join("root"), dir.join("layout"));
    let run = |command: &mut Command| -> Result<()> {
        let out = command.output().with_context(|| format!("start {command:?}"))?;
        ensure!(out.status.success(), "{command:?}: {}", String::from_utf8_lossy(&out.stderr));
        Ok(())
    };
    run(Command::new("sh").args(["-c", POSTGRES, "sh"]).arg(&root))?;
    run(Command::new("sh").args(["-ec", additions, "sh"]).arg(&root))?;
    let quelea = env.quelea.as_ref().context("no quelea")?;
    let mut pack = Command::new(quelea);
    pack.args(["image", "pack"]).arg(&root).arg("--out").arg(&layout).args(["--tag", "pg"]);
    run(&mut pack)?;
    // A directory would be packed in the guest's memory once more.
    let archive = dir.join("pg.tar");
    run(Command::new("tar").arg("-C").arg(&layout).arg("-cf").arg(&archive).arg("."))?;
    Ok(archive)
}

/// Cuts PostgreSQL's power during inserts. It starts on no other node, and has every committed row
/// when the machine is back.
pub(super) fn database(env: &Env, test: &str) -> Result<Outcome> {
    let builder = flock!(env, test, 3).args("quelea.state=format:auto");
    let builder = builder.extra_of(0, postgres(env, test, "")?).each(|n, machine| {
        machine.disks.push(Disk::virtio(1024));
        machine.memory_mib = Some(if n == 0 { 768 } else { 512 });
    });
    let mut cluster = builder.start()?;
    let mut ctls = up(&mut cluster)?;
    ctls[0].run(&["/usr/bin/quelea", "image", "import", &format!("/{IMAGE}")])?;
    submit(&mut ctls[0], "pg", PG)?;
    submit(&mut ctls[0], "load", ROWS)?;
    let on = ready(&mut ctls[0], "pg", 1, seconds(180))?;
    let node = cluster.vms.iter().position(|vm| Some(&name(vm.plan().index)) == on.first());
    let node = node.context("it runs on no machine")?;
    let confirmed = |ctl: &mut Ctl| -> Result<u64> {
        let log = ctl.run(&["/usr/bin/quelea", "logs", "load.0"])?;
        Ok(log.lines().filter_map(|line| line.trim().parse().ok()).max().unwrap_or(0))
    };
    eventually(seconds(60), "rows are confirmed", || {
        let rows = confirmed(&mut ctls[0])?;
        ensure!(rows > 200, "{rows} rows");
        Ok(())
    })?;
    cluster.vms[node].kill()?;
    std::thread::sleep(seconds(5));
    let rows = confirmed(&mut ctls[0])?;
    let elsewhere = pods(&mut ctls[0], "pg")?;
    ensure!(elsewhere.iter().all(|pod| pod["node"] == on[0]), "started empty: {elsewhere:?}");
    cluster.power_on(node)?;
    ready(&mut ctls[0], "pg", 1, seconds(120))?;
    let back = cluster.vms[node].age().as_secs_f64();
    let sql = format!("select count(*) from t where i <= {rows}");
    let ask = ["exec", "load.0", "--", "/pg/psql", "-h", "pg", "-U", "postgres", "-Atc", &sql];
    let found = eventually(seconds(30), "it answers", || {
        let argv: Vec<&str> = ["/usr/bin/quelea"].into_iter().chain(ask).collect();
        Ok(ctls[0].run(&argv)?.trim().parse::<u64>()?)
    })?;
    ensure!(found == rows, "{rows} rows were confirmed before the power cut, {found} are there");
    let figures = vec![
        Figure::lower("qemu_state", "postgres_confirmed_rows_lost", 0.0, "rows", Some(0.0)),
        Figure::lower("qemu_state", "power_cut_to_postgres_ready_s", back, "s", None),
    ];
    Ok(passed(env, cluster, figures))
}

/// The files below `dir` that contain `text`: disks, consoles, the packet capture, API responses.
fn files_with(dir: &Path, text: &str) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            found.extend(files_with(&entry.path(), text)?);
        } else if entry.file_type()?.is_file() && holds(&entry.path(), text.as_bytes())? {
            found.push(entry.path());
        }
    }
    Ok(found)
}

pub(super) fn holds(path: &Path, text: &[u8]) -> Result<bool> {
    let mut file = std::fs::File::open(path)?;
    let (mut piece, mut kept) = (vec![0; PIECE_BYTES], 0);
    loop {
        let len = file.read(&mut piece[kept..])?;
        if len == 0 {
            return Ok(false);
        }
        let end = kept + len;
        // Most of a disk is zeros.
        let starts = piece[..end].iter().enumerate().filter(|(_, byte)| **byte == text[0]);
        if starts.into_iter().any(|(at, _)| piece[at..end].starts_with(text)) {
            return Ok(true);
        }
        // It may lie across two pieces.
        kept = text.len().min(end);
        piece.copy_within(end - kept..end, 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_across_two_pieces_is_found() {
        let path = std::env::temp_dir().join(format!("holds-{}", std::process::id()));
        for (at, there) in
            [(0, true), (PIECE_BYTES - 3, true), (3 * PIECE_BYTES - 1, true), (0, false)]
        {
            let mut bytes = vec![0; at];
            bytes.extend(if there { b"canary" } else { b"canari" });
            bytes.extend([0; 100]);
            std::fs::write(&path, bytes).unwrap();
            assert_eq!(holds(&path, b"canary").unwrap(), there, "at {at}");
        }
        std::fs::remove_file(&path).unwrap();
    }
}
