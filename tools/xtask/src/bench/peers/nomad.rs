//! Nomad, with a server and a client on each node. Tasks run by `raw_exec`, without an image or
//! isolation, and the agents speak without TLS: both favour Nomad.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::Result;
use serde_json::{Value, json};

use super::rack::{Rack, address, text};
use super::{Cluster, NODES, Setup, beside, curl, items, until};
use crate::run;

struct Nomad {
    rack: Rack,
    program: PathBuf,
    workload: PathBuf,
}

/// With short heartbeats alone, clients hang on their connection to a dead leader and are declared
/// down too, so `tuned` also shortens the RPC keep-alive.
fn config(rack: &Rack, node: usize, tuned: bool) -> Value {
    let join = json!({ "retry_join": (0..NODES.len()).map(address).collect::<Vec<_>>() });
    let own = address(node);
    let mut config = json!({
        "name": NODES[node],
        "data_dir": rack.dir.join(node.to_string()),
        "disable_update_check": true,
        "advertise": { "http": own, "rpc": own, "serf": own },
        "server": { "enabled": true, "bootstrap_expect": NODES.len(), "server_join": join },
        "client": {
            "enabled": true,
            "network_interface": "eth0",
            "cgroup_parent": format!("/{}-{node}", rack.name),
            "server_join": join,
            "options": {
                "driver.allowlist": "raw_exec",
                "fingerprint.denylist": "env_aws,env_azure,env_digitalocean,env_gce",
            },
        },
        "plugin": [{ "raw_exec": [{ "config": [{ "enabled": true }] }] }],
    });
    if tuned {
        config["server"]["min_heartbeat_ttl"] = "1s".into();
        config["server"]["heartbeat_grace"] = "1s".into();
        config["server"]["failover_heartbeat_ttl"] = "5s".into();
        config["server"]["server_join"]["retry_interval"] = "1s".into();
        config["client"]["server_join"]["retry_interval"] = "1s".into();
        config["rpc"] = json!({ "keep_alive_interval": "1s", "connection_write_timeout": "1s" });
    }
    config
}

pub(super) fn start(setup: &Setup, tuned: bool) -> Result<(Box<dyn Cluster>, Duration)> {
    let program = setup.conda("nomad", &["nomad"])?.join("nomad");
    let mut rack = Rack::new(NODES.len())?;
    let began = Instant::now();
    for node in 0..NODES.len() {
        let config = rack.write(&format!("{node}.json"), config(&rack, node, tuned))?;
        let env = [("NOMAD", text(&program)?), ("CONFIG", text(&config)?)];
        rack.power_on(r#""$NOMAD" agent -config="$CONFIG" & wait"#, &env)?;
    }
    let nomad = Nomad { rack, program, workload: setup.built.join("hello") };
    until("Nomad's clients are ready", || {
        let nodes = nomad.get(0, "nodes")?;
        Ok(items(&nodes).filter(|node| node["Status"] == "ready").count() == NODES.len())
    })?;
    Ok((Box::new(nomad), began.elapsed()))
}

impl Nomad {
    fn get(&self, via: usize, path: &str) -> Result<Value> {
        super::json(
            curl(self.rack.inits[via]).arg(format!("http://127.0.0.1:4646/v1/{path}?stale")),
        )
    }

    fn job(&self, args: &[&str]) -> Result<()> {
        run::output(beside(self.rack.inits[0], &self.program).arg("job").args(args)).map(drop)
    }
}

fn node_at(ip: &str) -> Option<usize> {
    (0..NODES.len()).find(|node| address(*node) == ip)
}

impl Cluster for Nomad {
    fn submit(&self, app: &str, replicas: usize) -> Result<()> {
        let second_ns = 1_000_000_000;
        let check = json!({
            "Type": "http", "Path": "/healthz", "Interval": second_ns, "Timeout": second_ns,
        });
        let group = json!({
            "Name": app,
            "Count": replicas,
            "Spreads": [{ "Attribute": "${node.unique.name}", "Weight": 100 }],
            "Networks": [{ "DynamicPorts": [{ "Label": "http" }] }],
            "Services": [{ "Name": app, "Provider": "nomad", "PortLabel": "http", "Checks": [check] }],
            "Tasks": [{
                "Name": "c",
                "Driver": "raw_exec",
                "Config": { "command": self.workload },
                "Env": { "PORT": "${NOMAD_PORT_http}" },
                "Resources": { "CPU": 20, "MemoryMB": 32 },
            }],
        });
        let job = json!({ "Job": { "ID": app, "TaskGroups": [group] } });
        self.job(&["run", "-detach", "-json", text(&self.rack.write("job.json", job)?)?])
    }

    fn delete(&self, app: &str) -> Result<()> {
        self.job(&["stop", "-detach", "-purge", app])
    }

    fn replicas(&self, app: &str, via: usize) -> Result<Vec<(usize, String)>> {
        let replica = |service: &Value| {
            let ip = service["Address"].as_str()?;
            Some((node_at(ip)?, format!("{ip}:{}", service["Port"])))
        };
        Ok(items(&self.get(via, &format!("service/{app}"))?).filter_map(replica).collect())
    }

    fn leader(&self, _: &str) -> Result<Option<usize>> {
        let leader = self.get(0, "status/leader")?;
        Ok(leader.as_str().and_then(|at| node_at(at.split(':').next()?)))
    }

    fn cut_power(&self, node: usize) -> Result<()> {
        self.rack.cut_power(node)
    }

    fn inits(&self) -> &[u32] {
        &self.rack.inits
    }
}
