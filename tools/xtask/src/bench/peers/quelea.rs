//! Quelea as `quelea dev` runs it.

use std::time::{Duration, Instant};

use anyhow::Result;
use serde_json::Value;
use testkit::Flock;

use super::{Cluster, NODES, Setup, curl, items, json, node_index};

struct Quelea {
    flock: Flock,
    inits: Vec<u32>,
}

pub(super) fn start(setup: &Setup) -> Result<(Box<dyn Cluster>, Duration)> {
    let began = Instant::now();
    let flock = Flock::start(&setup.built, 3)?;
    let took = began.elapsed();
    flock.import_hello()?;
    let init = |node: &str| {
        let pid = std::fs::read_to_string(flock.run_dir().join(format!("nodes/{node}/pid")))?;
        Ok(pid.trim().parse()?)
    };
    let inits = NODES.into_iter().map(init).collect::<Result<_>>()?;
    Ok((Box::new(Quelea { flock, inits }), took))
}

impl Quelea {
    fn get(&self, via: usize, path: &str) -> Result<Value> {
        let socket = self.flock.run_dir().join(format!("nodes/{}/run/api.sock", NODES[via]));
        let mut curl = curl(self.inits[via]);
        json(curl.arg("--unix-socket").arg(socket).arg(format!("http://node/v1/{path}")))
    }
}

impl Cluster for Quelea {
    fn submit(&self, app: &str, replicas: usize) -> Result<()> {
        let spec = format!(
            "app = \"{app}\"\nreplicas = {replicas}\n[[container]]\nname = \"c\"\n\
             image = \"hello\"\ncpu = 0.02\nmemory = \"32Mi\"\n\
             ready = {{ http = \":8080/healthz\", every = \"1s\" }}\n"
        );
        let path = self.flock.path("app.toml");
        std::fs::write(&path, spec)?;
        self.flock.quelea(&["run", "--detach", &path]).map(drop)
    }

    fn delete(&self, app: &str) -> Result<()> {
        self.flock.quelea(&["rm", app]).map(drop)
    }

    fn replicas(&self, app: &str, via: usize) -> Result<Vec<(usize, String)>> {
        let pods = self.get(via, &format!("pods?namespace=default&app={app}"))?;
        let replica = |pod: &Value| {
            Some((node_index(&pod["node"])?, format!("{}:8080", pod["ip"].as_str()?)))
        };
        Ok(items(&pods).filter(|pod| pod["ready"] == true).filter_map(replica).collect())
    }

    fn leader(&self, app: &str) -> Result<Option<usize>> {
        Ok(node_index(
            &self.get(0, &format!("apps?namespace=default&app={app}"))?[0]["coordinator"],
        ))
    }

    fn cut_power(&self, node: usize) -> Result<()> {
        self.flock.quelea(&["dev", "kill", NODES[node]]).map(drop)
    }

    fn inits(&self) -> &[u32] {
        &self.inits
    }
}
