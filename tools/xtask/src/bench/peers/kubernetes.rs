//! Kubernetes: three nodes with a kubelet and containerd, and a control plane on a fourth machine
//! that never fails. There is no kube-proxy or network policy, and in benchmarks no DNS, which
//! favours Kubernetes.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::Result;
use serde_json::{Value, json};

use super::rack::{Rack, address, shell, text};
use super::{Cluster, NODES, Setup, beside, curl, items, node_index, until};
use crate::run;

const CONTROL_PLANE: usize = NODES.len();
/// The only user's. The API server can be reached only from the rack.
const TOKEN: &str = "benchmark";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Profile {
    Default,
    /// It notices a dead node within seconds.
    Tuned,
    /// With CoreDNS, and it measures volumes often.
    Complete,
}

pub(crate) struct Kubernetes {
    pub(crate) rack: Rack,
    /// The client of containerd.
    pub(crate) ctr: PathBuf,
    kubectl: PathBuf,
}

/// Unpacks Debian's container runtime. Installing it would start a service on this machine.
fn runtime(setup: &Setup) -> Result<PathBuf> {
    let dir = setup.cache.join("containerd");
    if !dir.join("usr").exists() {
        std::fs::create_dir_all(&dir)?;
        let unpack = "apt-get -qq update; apt-get -qq download containerd runc \
                      containernetworking-plugins; for deb in *.deb; do dpkg-deb -x $deb .; done";
        run::output(Command::new("sh").args(["-ec", unpack]).current_dir(&dir))?;
    }
    Ok(dir.join("usr"))
}

/// Writes what all machines read: keys, settings and images.
fn prepare(rack: &Rack, built: &Path, profile: Profile) -> Result<()> {
    rack.write("tokens.csv", format!("{TOKEN},admin,admin,system:masters\n"))?;
    let server = json!({ "server": server(), "insecure-skip-tls-verify": true });
    let kubeconfig = json!({
        "apiVersion": "v1", "kind": "Config", "current-context": "rack",
        "clusters": [{ "name": "rack", "cluster": server }],
        "users": [{ "name": "admin", "user": { "token": TOKEN } }],
        "contexts": [{ "name": "rack", "context": { "cluster": "rack", "user": "admin" } }],
    });
    rack.write("kubeconfig", kubeconfig)?;
    let mut kubelet = json!({
        "apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration",
        "authentication": { "webhook": { "enabled": false } },
        "authorization": { "mode": "AlwaysAllow" },
        "cgroupDriver": "cgroupfs", "cgroupsPerQOS": false, "enforceNodeAllocatable": [],
        // The defaults are percentages, which a large disk falls below with room to spare.
        "evictionHard": { "nodefs.available": "1Gi" }, "imageGCHighThresholdPercent": 100,
        "failCgroupV1": false, "failSwapOn": false, "makeIPTablesUtilChains": false, "resolvConf": "",
    });
    if profile == Profile::Complete {
        kubelet["clusterDNS"] = json!([address(CONTROL_PLANE)]);
        kubelet["clusterDomain"] = "cluster.local".into();
        kubelet["volumeStatsAggPeriod"] = "5s".into();
    }
    if profile == Profile::Tuned {
        kubelet["nodeStatusUpdateFrequency"] = "1s".into();
        kubelet["nodeLeaseDurationSeconds"] = 4.into();
    }
    rack.write("kubelet.json", kubelet)?;
    let (dir, built) = (text(&rack.dir)?, text(built)?);
    shell(&format!(
        "cd '{dir}'; openssl genrsa -out accounts.key 2048; mkdir root; cp '{built}/hello' root
        pack() {{
            name=$1; shift
            '{built}/quelea' image pack root --out $name --tag $name \"$@\"
            # containerd takes the name as it is, and the kubelet asks for the full one.
            sed -i s,$name:,docker.io/library/\\&, $name/index.json
            tar -C $name -cf $name.tar blobs index.json oci-layout
        }}
        pack hello --entrypoint /hello; pack pause --entrypoint /hello --cmd flood --cmd 0"
    ))
    .map(drop)
}

fn server() -> String {
    format!("https://{}:6443", address(CONTROL_PLANE))
}

pub(super) fn start(setup: &Setup, tuned: bool) -> Result<(Box<dyn Cluster>, Duration)> {
    let profile = if tuned { Profile::Tuned } else { Profile::Default };
    boot(setup, profile).map(|(cluster, time)| (Box::new(cluster) as _, time))
}

pub(crate) fn boot(setup: &Setup, profile: Profile) -> Result<(Kubernetes, Duration)> {
    let packages = ["etcd", "kubernetes-client", "kubernetes-node", "kubernetes-server"];
    let (bin, usr) = (setup.conda("kubernetes", &packages)?, runtime(setup)?);
    let (kubectl, bin, usr) = (bin.join("kubectl"), text(&bin)?, text(&usr)?);
    let path = format!("{bin}:{usr}/bin:{usr}/sbin:/usr/sbin:/usr/bin:/sbin:/bin");
    let mut rack = Rack::new(NODES.len() + 1)?;
    prepare(&rack, &setup.built, profile)?;
    let (began, cni) = (Instant::now(), format!("{usr}/lib/cni"));
    for (n, node) in NODES.into_iter().enumerate() {
        let env = [("PATH", &*path), ("NODE", node), ("ADDRESS", &address(n)), ("CNI", &cni)];
        rack.power_on(include_str!("kubelet.sh"), &env)?;
    }
    let tuned = if profile == Profile::Tuned { "yes" } else { "" };
    let dns = match profile {
        Profile::Complete => setup.conda("coredns", &["coredns"])?.join("coredns"),
        _ => PathBuf::new(),
    };
    let own = address(CONTROL_PLANE);
    let env = [("PATH", &*path), ("ADDRESS", &own), ("TUNED", tuned), ("COREDNS", text(&dns)?)];
    rack.power_on(include_str!("control-plane.sh"), &env)?;
    let cluster = Kubernetes { rack, kubectl, ctr: format!("{usr}/bin/ctr").into() };
    until("Kubernetes' nodes are ready", || {
        let nodes = cluster.get("nodes")?;
        // No pod is admitted before its service account exists.
        cluster.get("namespaces/default/serviceaccounts/default")?;
        Ok(items(&nodes["items"]).filter(|node| is_ready(node)).count() == NODES.len())
    })?;
    Ok((cluster, began.elapsed()))
}

fn is_ready(object: &Value) -> bool {
    items(&object["status"]["conditions"]).any(|c| c["type"] == "Ready" && c["status"] == "True")
}

impl Kubernetes {
    fn get(&self, path: &str) -> Result<Value> {
        let mut curl = curl(self.rack.inits[CONTROL_PLANE]);
        curl.args(["--insecure", "--oauth2-bearer", TOKEN]);
        super::json(curl.arg(format!("{}/api/v1/{path}?pretty=false", server())))
    }

    pub(crate) fn kubectl(&self, args: &[&str]) -> Result<()> {
        let mut kubectl = beside(self.rack.inits[CONTROL_PLANE], &self.kubectl);
        kubectl.env("KUBECONFIG", self.rack.dir.join("kubeconfig")).env("HOME", &self.rack.dir);
        run::output(kubectl.args(args)).map(drop)
    }
}

impl Cluster for Kubernetes {
    fn submit(&self, app: &str, replicas: usize) -> Result<()> {
        let (labels, selector) = (json!({ "app": app }), json!({ "matchLabels": { "app": app } }));
        let pod = json!({
            "topologySpreadConstraints": [{
                "maxSkew": 1, "topologyKey": "kubernetes.io/hostname",
                "whenUnsatisfiable": "ScheduleAnyway", "labelSelector": selector,
            }],
            "containers": [{
                "name": "c", "image": "hello", "imagePullPolicy": "Never",
                "resources": { "requests": { "cpu": "20m", "memory": "32Mi" } },
                "readinessProbe": { "httpGet": { "path": "/healthz", "port": 8080 }, "periodSeconds": 1 },
            }],
            "terminationGracePeriodSeconds": 1,
        });
        let template = json!({ "metadata": { "labels": labels }, "spec": pod });
        let deployment = json!({
            "apiVersion": "apps/v1", "kind": "Deployment", "metadata": { "name": app },
            "spec": { "replicas": replicas, "selector": selector, "template": template },
        });
        self.kubectl(&["create", "-f", text(&self.rack.write("app.json", deployment)?)?])
    }

    fn delete(&self, app: &str) -> Result<()> {
        self.kubectl(&["delete", "deployment", app])
    }

    fn replicas(&self, app: &str, _: usize) -> Result<Vec<(usize, String)>> {
        let pods = self.get("namespaces/default/pods")?;
        let serves = |pod: &&Value| pod["metadata"]["labels"]["app"] == app && is_ready(pod);
        let replica = |pod: &Value| {
            let ip = pod["status"]["podIP"].as_str()?;
            Some((node_index(&pod["spec"]["nodeName"])?, format!("{ip}:8080")))
        };
        Ok(items(&pods["items"]).filter(serves).filter_map(replica).collect())
    }

    fn leader(&self, _: &str) -> Result<Option<usize>> {
        Ok(None)
    }

    fn cut_power(&self, node: usize) -> Result<()> {
        self.rack.cut_power(node)
    }

    fn inits(&self) -> &[u32] {
        &self.rack.inits
    }
}
