//! The apps: a web server behind the ingress, Redis, PostgreSQL on a replicated volume, and a
//! cron job.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use super::super::servers::{ALL, Servers, login, output};
use super::clients::{self, HOST};
use super::ledger::Service;
use crate::pace;

const POSTGRES_ROOT: &str = include_str!("../../../../../images/examples/postgres-root.sh");

/// The JIT compiler is two thirds of PostgreSQL's image. Debian's `redis-check-rdb` is the server
/// under another name.
const IMAGES: &str = r#"find pg -name '*LLVM*' -o -name 'libz3*' -o -name 'llvmjit*' -o -name bitcode | xargs rm -rf
bin/quelea image pack pg --out pg.oci --tag pg
mkdir redis; cp /usr/bin/redis-check-rdb redis/redis-server
ldd redis/redis-server | grep -o '/[^ ]*' | xargs cp -L --parents -t redis
bin/quelea image pack redis --out redis.oci --tag redis --entrypoint /redis-server"#;

const CACHE: &str = r#"app = "cache"
replicas = 2
publish = [{ port = 6379 }]
[[container]]
name = "redis"
image = "redis"
args = ["--protected-mode", "no", "--save", ""]
ready = { tcp = ":6379" }
"#;

const DATABASE: &str = r#"app = "db"
publish = [{ port = 5432 }]
[[volume]]
name = "data"
kind = "named"
size = "256Mi"
replicas = 2
[[container]]
name = "pg"
image = "pg"
user = "postgres"
env = { PGDATA = "/data/db" }
command = ["/bin/sh", "-c", """
echo 'host all all all trust' > /tmp/hba
test -f $PGDATA/PG_VERSION || /pg/initdb --no-locale -U postgres -A trust
exec /pg/postgres -c hba_file=/tmp/hba -c shared_buffers=16MB -c listen_addresses=* \
    -c unix_socket_directories=/tmp -c dynamic_shared_memory_type=mmap
"""]
mounts = [{ volume = "data", path = "/data" }]
ready = { exec = ["/pg/pg_isready", "-h", "127.0.0.1"], every = "5s", timeout = "30s" }
stop = { signal = "INT", grace = "60s" }
"#;

const REPORT: &str = r#"app = "report"
kind = "cron"
schedule = "* * * * *"
[[container]]
name = "report"
image = "pg"
command = ["/pg/psql", "-h", "db", "-U", "postgres", "-c", "insert into reports select count(*) from orders"]
"#;

/// The ready replicas of a healthy stack.
const REPLICAS: [(&str, usize); 3] = [("web", 3), ("cache", 2), ("db", 1)];

/// The spec of `web`, with further keys of its container.
pub(super) fn web(container: &str) -> String {
    format!(
        "app = \"web\"\nreplicas = 3\nupdate = {{ watch = \"3s\" }}\n\
         publish = [{{ host = \"{HOST}\", to = 8080, tls = \"none\" }}]\n\
         [[container]]\nname = \"web\"\nimage = \"hello\"\nready = {{ http = \":8080/healthz\" }}\n\
         {container}\n"
    )
}

/// Writes the images and specs into the operator's home.
pub(super) fn prepare(dir: &Path) -> Result<()> {
    output(Command::new("sh").args(["-c", POSTGRES_ROOT, "sh", "pg"]).current_dir(dir))?;
    output(Command::new("sh").args(["-ec", IMAGES]).current_dir(dir))?;
    for (app, spec) in [("web", &*web("")), ("cache", CACHE), ("db", DATABASE), ("report", REPORT)]
    {
        fs::write(dir.join(format!("{app}.toml")), spec)?;
    }
    Ok(())
}

pub(super) fn deploy(servers: &Servers) -> Result<()> {
    servers.local(&format!("quelea up {}", ALL.map(login).join(" ")))?;
    servers.local("for image in hello redis pg; do quelea image import $image.oci; done")?;
    servers.local("for app in web cache db; do quelea run --detach $app.toml; done")?;
    wait_for_replicas(servers)?;
    let tables = "create table if not exists orders (id bigint); \
                  create table if not exists reports (orders bigint)";
    pace::eventually(Duration::from_secs(60), "the tables are created", || {
        clients::sql(servers.home(), 0, tables).map_err(anyhow::Error::msg)
    })?;
    servers.local("quelea run --detach report.toml").map(drop)
}

/// Waits until every replica is ready and every node serves. Returns the database's node.
pub(super) fn healthy(servers: &Servers) -> Result<String> {
    let database = wait_for_replicas(servers)?;
    pace::eventually(Duration::from_secs(120), "every node serves", || {
        for (n, service) in ALL.into_iter().flat_map(|n| Service::ALL.map(|service| (n, service))) {
            clients::check(servers.home(), n, service).map_err(anyhow::Error::msg)?;
        }
        Ok(())
    })?;
    Ok(database)
}

fn wait_for_replicas(servers: &Servers) -> Result<String> {
    pace::eventually(Duration::from_secs(300), "the stack is ready", || {
        // Polling is expensive for emulated machines.
        std::thread::sleep(Duration::from_secs(1));
        let nodes = servers.local("quelea nodes")?;
        ensure!(nodes.matches("alive").count() == ALL.len(), "{nodes}");
        let volume = servers.local("quelea volume inspect data")?;
        ensure!(volume.contains("replication  healthy"), "{volume}");
        let ps: Value = serde_json::from_str(&servers.local("quelea ps -o json")?)?;
        let pods = ps["pods"].as_array().context("no pods")?;
        let ready = |app| pods.iter().filter(move |pod| pod["app"] == app && pod["ready"] == true);
        for (app, count) in REPLICAS {
            ensure!(ready(app).count() == count, "{}", servers.local("quelea ps")?);
        }
        let node = ready("db").find_map(|pod| pod["node"].as_str());
        Ok(node.context("the database has no node")?.to_owned())
    })
}
