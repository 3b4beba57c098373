//! Real programs from Debian's packages in one flock: an etcd cluster whose members find each other
//! by slot name, nginx behind its service address, PostgreSQL whose clients follow the primary, and
//! dig.

use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use testkit::Flock;

use super::super::{Better, Figure, Report};
use super::Load;
use crate::run;

/// How long each program may take to start, and PostgreSQL to fail over.
const TIMEOUT: Duration = Duration::from_secs(60);
const REQUESTS: u32 = 3_000;

const ETCD: &str = r#"app = "etcd"
replicas = 3
[[container]]
name = "etcd"
image = "programs"
command = ["etcd"]
memory = "256Mi"
ready = { http = ":2379/health", every = "200ms" }
[container.env]
ETCD_NAME = "n{{ pod.slot }}"
ETCD_DATA_DIR = "/tmp/etcd"
ETCD_LISTEN_PEER_URLS = "http://0.0.0.0:2380"
ETCD_LISTEN_CLIENT_URLS = "http://0.0.0.0:2379"
ETCD_ADVERTISE_CLIENT_URLS = "http://{{ pod.slot }}.etcd:2379"
ETCD_INITIAL_ADVERTISE_PEER_URLS = "http://{{ pod.slot }}.etcd:2380"
ETCD_INITIAL_CLUSTER = "n0=http://0.etcd:2380,n1=http://1.etcd:2380,n2=http://2.etcd:2380"
"#;

const NGINX: &str = r#"app = "nginx"
replicas = 2
[[container]]
name = "nginx"
image = "programs"
command = ["sh", "-c", """
printf 'events {} error_log stderr; pid /tmp/pid; http { access_log off; server { listen 80; return 200 "hello from nginx\\n"; } }' >/tmp/conf
exec nginx -c /tmp/conf -g 'daemon off;'"""]
ready = { http = ":80/", every = "200ms" }
"#;

/// The first replica starts as the primary and the other as its standby. After a restart, each
/// takes the role that its files say.
const POSTGRES: &str = r#"app = "pg"
replicas = 2
[service]
role = "primary"
[[container]]
name = "pg"
image = "programs"
user = "postgres"
memory = "256Mi"
env = { SLOT = "{{ pod.slot }}", PGDATA = "/srv/pg", PGUSER = "postgres", PATH = "/usr/lib/postgresql/15/bin:/usr/bin" }
command = ["sh", "-c", """
if [ $SLOT = 0 ]; then
    initdb -A trust >/dev/null && printf 'host all all 0.0.0.0/0 trust\nhost replication all 0.0.0.0/0 trust\n' >>$PGDATA/pg_hba.conf
else
    until pg_basebackup -h 0.pg -D $PGDATA -R; do sleep 0.2; done
fi
while :; do postgres -c listen_addresses='*' -c unix_socket_directories=/tmp; done"""]
ready = { exec = ["pg_isready", "-q", "-h", "/tmp"], every = "200ms" }
primary = { exec = ["sh", "-c", "test $(psql -h /tmp -Atc 'select pg_is_in_recovery()') = f"], every = "500ms" }
"#;

const CLIENT: &str = r#"app = "client"
[[container]]
name = "tools"
image = "programs"
command = ["sleep", "inf"]
env = { PATH = "/usr/lib/postgresql/15/bin:/usr/bin", PGUSER = "postgres", PGCONNECT_TIMEOUT = "2" }
[[container]]
name = "hello"
image = "hello"
"#;

/// Turns the first replica into a standby of the other. Its server restarts as soon as it exits, so
/// `pg_ctl` must not wait for it to stay down.
const STEP_DOWN: &str = r#"touch $PGDATA/standby.signal
echo "primary_conninfo = 'host=1.pg'" >>$PGDATA/postgresql.auto.conf
pg_ctl stop -m fast -W
until [ "$(psql -h /tmp -Atc 'select pg_is_in_recovery()')" = t ]; do sleep 0.1; done"#;

pub(super) fn run(report: &mut Report) -> Result<()> {
    run::install(&[("dpkg-deb", "dpkg")])?;
    let built = run::build_quick()?.dir;
    let cache = run::root().join("target/bench-programs");
    let script = run::root().join("tools/xtask/src/bench/net/programs.sh");
    run::check(Command::new("bash").arg(script).arg(&cache))?;
    let flock = Flock::start(&built, 3)?;
    let hello = flock.dir.join("hello");
    std::fs::create_dir_all(&hello)?;
    std::fs::copy(built.join("hello"), hello.join("hello"))?;
    let roots = [("programs", cache.join("root"), "/bin/sh"), ("hello", hello, "/hello")];
    for (name, root, entrypoint) in roots {
        let (root, layout) = (root.display().to_string(), flock.path(&format!("{name}.oci")));
        let tags = ["--out", &layout, "--tag", name, "--entrypoint", entrypoint];
        flock.quelea(&[&["image", "pack", &root], &tags[..]].concat())?;
        flock.quelea(&["--node", "n1", "image", "import", &layout])?;
    }
    for spec in [ETCD, NGINX, POSTGRES, CLIENT] {
        let path = flock.path("app.toml");
        std::fs::write(&path, spec)?;
        flock.quelea(&["--node", "n1", "run", &path, "--timeout", "60"])?;
    }
    let here = |program: &[&str]| {
        let args = [&["--node", "n1", "exec", "client.0", "--"], program].concat();
        flock.quelea(&args)
    };

    let members = here(&["etcdctl", "--endpoints=http://etcd:2379", "member", "list"])?;
    ensure!(members.matches("started").count() == 3, "etcd's members: {members}");
    here(&["etcdctl", "--endpoints=http://0.etcd:2379", "put", "bird", "quelea"])?;
    let read = here(&["etcdctl", "--endpoints=http://2.etcd:2379", "get", "bird"])?;
    ensure!(read.ends_with("quelea\n"), "etcd says {read:?}");
    let dug = here(&["dig", "+short", "pods.etcd", "A", "0.etcd.default.quelea", "A"])?;
    ensure!(dug.lines().count() == 4, "dig says {dug:?}");

    let load = ["-c", "hello", "client.0", "--", "/hello", "load", "http://nginx/"];
    let requests = REQUESTS.to_string();
    let load = flock.quelea(&[&["--node", "n1", "exec"], &load[..], &[&requests]].concat())?;
    let load: Load = serde_json::from_str(&load).with_context(|| load.clone())?;
    ensure!(load.answered + load.failed >= REQUESTS, "{} answers of nginx", load.answered);
    report.add(super::failed("nginx", &load))?;

    let query = |query: &str| here(&["psql", "-h", "pg", "-Atc", query]);
    query("create table birds (name text)")?;
    query("insert into birds values ('before')")?;
    let on = |pod: &str, command: &str| {
        flock.quelea(&["--node", "n1", "exec", pod, "--", "sh", "-c", command])
    };
    on("pg.0", STEP_DOWN)?;
    on("pg.1", "pg_ctl promote")?;
    let promoted = Instant::now();
    while query("insert into birds values ('after')").is_err() {
        ensure!(promoted.elapsed() < TIMEOUT, "no primary accepts writes: {:?}", query("select 1"));
    }
    let writes_after = promoted.elapsed().as_secs_f64();
    let birds = query("select string_agg(name, ' ') from birds")?;
    ensure!(birds.trim() == "before after", "PostgreSQL has {birds:?}");
    let figure =
        Figure::new("net", "postgres_followed", Some(writes_after), "s", Better::Lower).goal(3.0);
    report.add(figure)
}
