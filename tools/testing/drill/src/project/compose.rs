//! The project as a Compose file.

use serde_json::{Value, json};

use super::{Defect, HOST, LOCAL, MIGRATION, Project, Service, Settings, StagingCopy, TAKEN_PORT};

impl Project {
    pub(super) fn compose_files(&self) -> Vec<(String, String)> {
        let mut text = String::from("name: shop\nservices:\n");
        let host_path = json!({"type": "none", "o": "bind", "device": "${WITNESS}"});
        let mut volumes = json!({"witness": {"driver_opts": host_path}});
        for (name, service) in &self.services {
            text += &format!("  {name}: {}\n", self.service(name, service));
            if let Some(volume) = service.named_volume() {
                volumes[compose_name(volume)] = match self.staging {
                    Some(StagingCopy::SameVolumes) => {
                        json!({"external": true, "name": format!("shop_{}", compose_name(volume))})
                    }
                    _ => json!({}),
                };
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
        let files = [
            (&self.file[..], text),
            ("pw", secret),
            ("site/pages/settings", config.clone()),
            ("settings", config),
        ];
        files.map(|(name, text)| (name.into(), text)).into()
    }

    fn service(&self, name: &str, service: &Service) -> Value {
        let on_failure = if service.version.is_multiple_of(5) { "pause" } else { "rollback" };
        let mut keys = json!({
            "image": self.image(name),
            "command": "/workload serve",
            "init": true,
            "environment": self.environment(service),
            "deploy": {"update_config": {"monitor": "300ms", "failure_action": on_failure}},
        });
        let mut mounts = vec!["witness:/witness:ro".to_owned()];
        if let Some(volume) = &service.volume {
            if volume == LOCAL {
                mounts.push(service.directory.clone());
            } else {
                mounts.push(format!("{}:{}", compose_name(volume), service.directory));
                keys["secrets"] = json!(["pw"]);
            }
        } else {
            match self.settings {
                Settings::Config => keys["configs"] = json!(["settings"]),
                Settings::WritableFile => mounts.push("./settings:/settings".into()),
                Settings::ReadOnlyDirectory => mounts.push("./site:/site:ro".into()),
            }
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
