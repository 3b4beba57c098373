//! The project as Kubernetes manifests, in three files.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::{HOST, LOCAL, Project, Service};

fn object(version: &str, kind: &str, name: &str, key: &str, body: &Value) -> String {
    let metadata = json!({"name": name, "namespace": "shop"});
    format!("---\napiVersion: {version}\nkind: {kind}\nmetadata: {metadata}\n{key}: {body}\n")
}

fn claim() -> Value {
    json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "64Mi"}}})
}

impl Project {
    /// The first file has the workloads.
    pub(super) fn manifests(&self) -> Vec<(String, String)> {
        let apps = self.services.iter().map(|(name, service)| self.workload(name, service));
        let mut values =
            object("v1", "Secret", "pw", "stringData", &json!({"pw": self.secret.to_string()}));
        values += &object(
            "v1",
            "ConfigMap",
            "site",
            "data",
            &json!({"settings": self.config.to_string()}),
        );
        for volume in BTreeSet::from_iter(self.services.values().filter_map(Service::named_volume))
        {
            values += &object("v1", "PersistentVolumeClaim", volume, "spec", &claim());
        }
        let mut network = String::new();
        for (name, service) in &self.services {
            let spec = json!({"selector": {"app": name}, "ports": [{"port": 8080}]});
            network += &object("v1", "Service", name, "spec", &spec);
            if service.has_route {
                let backend = json!({"service": {"name": name, "port": {"number": 8080}}});
                let path = json!({"path": "/", "pathType": "Prefix", "backend": backend});
                let spec = json!({"rules": [{"host": HOST, "http": {"paths": [path]}}]});
                network += &object("networking.k8s.io/v1", "Ingress", "shop", "spec", &spec);
            }
        }
        let files =
            [("apps.yaml", apps.collect()), ("network.yaml", network), ("values.yaml", values)];
        files.map(|(name, text)| (name.into(), text)).into()
    }

    fn workload(&self, name: &str, service: &Service) -> String {
        let (mut kind, mut spec) =
            ("Deployment", json!({"selector": {"matchLabels": {"app": name}}}));
        let mut volumes = vec![json!({"name": "witness", "hostPath": {"path": "${WITNESS}"}})];
        let mut mounts =
            vec![json!({"name": "witness", "mountPath": "/witness", "readOnly": true})];
        match service.volume.as_deref() {
            None => volumes.push(json!({"name": "own", "configMap": {"name": "site"}})),
            Some(LOCAL) => {
                kind = "StatefulSet";
                spec["volumeClaimTemplates"] =
                    json!([{"metadata": {"name": "own"}, "spec": claim()}]);
            }
            Some(volume) => {
                spec["strategy"] = json!({"type": "Recreate"});
                volumes
                    .push(json!({"name": "own", "persistentVolumeClaim": {"claimName": volume}}));
                volumes.push(json!({"name": "pw", "secret": {"secretName": "pw"}}));
                mounts.push(json!({"name": "pw", "mountPath": "/secrets"}));
            }
        }
        let path = if service.volume.is_some() { &service.directory } else { "/site/pages" };
        mounts.push(json!({"name": "own", "mountPath": path}));
        let variables = self.environment(service).into_iter();
        let container = json!({
            "name": "main",
            "image": self.image(name),
            "args": ["/workload", "serve"],
            "env": Vec::from_iter(variables.map(|(name, value)| json!({"name": name, "value": value}))),
            "volumeMounts": mounts,
        });
        let pod = json!({"terminationGracePeriodSeconds": 1, "containers": [container], "volumes": volumes});
        spec["template"] = json!({"metadata": {"labels": {"app": name}}, "spec": pod});
        object("apps/v1", kind, name, "spec", &spec)
    }
}
