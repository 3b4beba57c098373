//! The project `shop`, which the operator edits.

mod compose;
mod manifests;
mod specs;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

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
#[serde(default)]
pub struct Project {
    pub format: Format,
    /// The name of the Compose file.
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
    pub settings: Settings,
    /// The files are in a second checkout, with other times.
    pub is_on_laptop: bool,
    /// Of the manifests, the command names only the file with the workloads.
    pub is_partial: bool,
    /// The command has `--project staging`.
    pub staging: Option<StagingCopy>,
    /// Each service of the specs has a replica for each rack, and a hard spread.
    pub is_on_racks: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub enum Format {
    #[default]
    Compose,
    Specs,
    Manifests,
}

/// How a Compose service gets the config file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub enum Settings {
    #[default]
    Config,
    WritableFile,
    ReadOnlyDirectory,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum StagingCopy {
    OwnVolumes,
    /// The Compose file has the full names of production's volumes.
    SameVolumes,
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

    /// A database whose replicas have local volumes, and a web server.
    pub fn on_racks() -> Self {
        let services = [("db", Some(LOCAL)), ("web", None)].map(|(name, volume)| {
            let (volume, directory) = (volume.map(String::from), format!("/{name}"));
            (name.into(), Service { version: 1, volume, directory, has_route: false })
        });
        Self {
            format: Format::Specs,
            services: services.into(),
            is_on_racks: true,
            ..Self::first()
        }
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

    /// Whether the files set `shop/pw`. A manifest's secret has its key in its name.
    pub fn has_secret(&self) -> bool {
        self.format == Format::Compose
            && self.services.values().any(|service| service.named_volume().is_some())
    }

    /// The directory of the files, for an operator who works in `dir`.
    pub fn checkout(&self, dir: &str) -> String {
        if self.is_on_laptop { format!("laptop/{dir}") } else { dir.into() }
    }

    /// The names and contents of the files. `${WITNESS}` is the directory of the drill's socket.
    pub fn files(&self) -> Vec<(String, String)> {
        match self.format {
            Format::Compose => self.compose_files(),
            Format::Specs => self.specs(),
            Format::Manifests => self.manifests(),
        }
    }

    /// The arguments by which a command reads the files.
    pub fn arguments(&self, dir: &str) -> String {
        let dir = self.checkout(dir);
        let files = match self.format {
            Format::Compose => format!("{dir}/{}", self.file),
            Format::Specs => format!("{dir}/specs"),
            Format::Manifests if self.is_partial => format!("{dir}/apps.yaml"),
            Format::Manifests => format!("{dir}/apps.yaml {dir}/network.yaml {dir}/values.yaml"),
        };
        files + if self.staging.is_some() { " --project staging" } else { "" }
    }

    fn image(&self, name: &str) -> &'static str {
        match &self.defect {
            Some((Defect::MissingImage, of)) if of == name => "missing",
            Some((Defect::BadImage, of)) if of == name => "bad",
            _ => "workload",
        }
    }

    fn environment(&self, service: &Service) -> BTreeMap<&'static str, String> {
        let mut variables = BTreeMap::from([("VERSION", service.version.to_string())]);
        if let Some(volume) = &service.volume {
            variables
                .extend([("VOLUME", volume.clone()), ("DIRECTORY", service.directory.clone())]);
        }
        variables.extend(self.staging.map(|_| ("STAGING", "yes".into())));
        variables
    }
}
