//! The Compose project `shop`, which the operator edits.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// The host name of the project's route.
pub const HOST: &str = "shop.internal";
/// In place of a volume's name: each replica has a volume of its own.
pub const LOCAL: &str = "local";
/// The name of the job that services without a volume wait for.
pub const MIGRATION: &str = "migrate";
/// A port mapping that an app outside the project has.
pub const TAKEN_PORT: &str = "9000:80";

/// One state of the project's files.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Project {
    pub file: String,
    pub services: BTreeMap<String, Service>,
    /// The value of the secret `pw`, which services with a named volume mount.
    pub secret: u32,
    /// The content of the config file, which services without a volume mount.
    pub config: u32,
    /// The version of the job [`MIGRATION`].
    pub migration: Option<u32>,
    /// A mistake, and the service that has it.
    pub defect: Option<(Defect, String)>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Service {
    pub version: u32,
    /// A named volume's name in the flock, or [`LOCAL`].
    pub volume: Option<String>,
    /// Where the volume is mounted.
    pub directory: String,
    pub has_route: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum Defect {
    MissingImage,
    /// The image exists, but lacks the program.
    BadImage,
    Crash,
    FailingMigration,
    TakenPort,
    /// The route gets a Traefik middleware that cannot be converted.
    UnknownMiddleware,
}

impl Service {
    pub fn named_volume(&self) -> Option<&str> {
        self.volume.as_deref().filter(|name| *name != LOCAL)
    }
}

impl Project {
    /// A database on a named volume, a queue on a local one, and a web server.
    pub fn first() -> Self {
        let services = [("db", Some("data")), ("queue", Some(LOCAL)), ("web", None)];
        let services = services.map(|(name, volume)| {
            let (has_route, volume) = (volume.is_none(), volume.map(String::from));
            (name.into(), Service { version: 1, volume, directory: format!("/{name}"), has_route })
        });
        let file = "compose.yaml".into();
        Self { file, services: services.into(), secret: 1, config: 1, ..Self::default() }
    }

    /// What a pod of this service reports as its version.
    pub fn stamp(&self, service: &Service) -> String {
        match &service.volume {
            Some(volume) => format!("{}/{volume}/0", service.version),
            None => format!("{}/-/{}", service.version, self.config),
        }
    }

    pub fn has_route(&self) -> bool {
        self.services.values().any(|service| service.has_route)
    }

    pub fn has_secret(&self) -> bool {
        self.services.values().any(|service| service.named_volume().is_some())
    }

    /// The names and contents of the files. `$WITNESS` is the directory of the drill's socket.
    pub fn files(&self) -> [(&str, String); 3] {
        let mut text = String::from("name: shop\nservices:\n");
        let host_path = json!({"type": "none", "o": "bind", "device": "${WITNESS}"});
        let mut volumes = json!({"witness": {"driver_opts": host_path}});
        for (name, service) in &self.services {
            text += &format!("  {name}: {}\n", self.service(name, service));
            if let Some(volume) = service.named_volume() {
                volumes[compose_name(volume)] = json!({});
            }
        }
        if let Some(version) = self.migration {
            let fails = matches!(self.defect, Some((Defect::FailingMigration, _)));
            let mode = if fails { "fail" } else { "succeed" };
            let command = json!(["/workload", mode, version.to_string()]);
            let job = json!({"image": "workload", "command": command, "restart": "no"});
            text += &format!("  {MIGRATION}: {job}\n");
        }
        text += &format!("volumes: {volumes}\n");
        text += "secrets: {pw: {file: ./pw}}\nconfigs: {settings: {file: ./settings}}\n";
        let [secret, config] = [self.secret, self.config].map(|value| format!("{value}\n"));
        [(&self.file, text), ("pw", secret), ("settings", config)]
    }

    fn service(&self, name: &str, service: &Service) -> Value {
        let on_failure = if service.version.is_multiple_of(5) { "pause" } else { "rollback" };
        let mut keys = json!({
            "image": "workload",
            "command": "/workload serve",
            "init": true,
            "environment": {"VERSION": service.version},
            "deploy": {"update_config": {"monitor": "300ms", "failure_action": on_failure}},
        });
        let mut mounts = vec!["witness:/witness:ro".to_owned()];
        if let Some(volume) = &service.volume {
            keys["environment"]["VOLUME"] = json!(volume);
            keys["environment"]["DIRECTORY"] = json!(service.directory);
            if volume == LOCAL {
                mounts.push(service.directory.clone());
            } else {
                mounts.push(format!("{}:{}", compose_name(volume), service.directory));
                keys["secrets"] = json!(["pw"]);
            }
        } else {
            keys["configs"] = json!(["settings"]);
            if self.migration.is_some() {
                keys["depends_on"][MIGRATION]["condition"] =
                    json!("service_completed_successfully");
            }
        }
        keys["volumes"] = json!(mounts);
        if service.has_route {
            keys["labels"] = json!({
                "traefik.http.routers.shop.rule": format!("Host(`{HOST}`)"),
                "traefik.http.services.shop.loadbalancer.server.port": "8080",
            });
        }
        match self.defect.as_ref().filter(|(_, of)| of == name).map(|(defect, _)| defect) {
            Some(Defect::MissingImage) => keys["image"] = json!("missing"),
            Some(Defect::BadImage) => keys["image"] = json!("bad"),
            Some(Defect::Crash) => {
                keys["command"] = json!("/workload fail");
                // Even on a busy machine, the program must crash while the update is watched.
                keys["deploy"]["update_config"]["monitor"] = json!("60s");
            }
            Some(Defect::TakenPort) => keys["ports"] = json!([TAKEN_PORT]),
            Some(Defect::UnknownMiddleware) if service.has_route => {
                keys["labels"]["traefik.http.routers.shop.middlewares"] = json!("login@file");
            }
            _ => {}
        }
        keys
    }
}

fn compose_name(volume: &str) -> String {
    volume.replace("--", "_")
}
