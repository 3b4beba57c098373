//! Collects the settings that apply to this node.

use std::path::PathBuf;

use client::types::SettingsSource;
use records::{Key, NodeSettings};
use setup::config::NodeFile;
use setup::settings::{SettingError, Settings};

use super::{Cluster, Machine};
use crate::sysctl;

/// A copy of the inputs, for a thread that may read files.
pub(crate) struct Inputs {
    pub(crate) file: NodeFile,
    config_dir: PathBuf,
    node: String,
    /// One for each target that this node matches, also without values.
    pub(crate) targets: Vec<SettingsSource>,
}

impl Inputs {
    pub(crate) fn of(cluster: &Cluster, machine: &Machine) -> Self {
        let mut record = cluster.own_record();
        machine.describe(&cluster.config, &mut record);
        let source = |target: String| {
            let record = cluster.gossip().get(&Key::NodeSettings(&target).to_string());
            let body = record.as_ref().and_then(|record| record.body.as_deref());
            let values =
                body.and_then(|it| NodeSettings::decode(it).ok()).unwrap_or_default().values;
            SettingsSource { target, rev: record.map_or(0, |record| record.rev), values }
        };
        Self {
            file: machine.file().clone(),
            config_dir: machine.config_path().with_file_name(""),
            node: cluster.name().into(),
            targets: NodeSettings::targets(&record.labels).into_iter().map(source).collect(),
        }
    }

    pub(crate) fn are_forbidden(&self) -> bool {
        self.file.remote_settings == Some(false)
    }

    /// Those that have values, with `rack.toml` first.
    pub(crate) fn sources(&self) -> Vec<SettingsSource> {
        let rack = super::rack_file::rack_settings(&self.config_dir, &self.node);
        let rack = rack.map(|values| SettingsSource { target: "rack.toml".into(), rev: 0, values });
        let mut all = [&rack, self.targets.as_slice()].concat();
        all.retain(|source| !source.values.is_empty() && !self.are_forbidden());
        all
    }

    /// Leaves out what does not fit, which a new label or `node.toml` can cause, and says why.
    pub(crate) fn merge(&self, sources: &[SettingsSource]) -> (Settings, Option<String>) {
        let mut settings = Settings { file: self.file.clone(), sysctls: Default::default() };
        let values = Vec::from_iter(sources.iter().flat_map(|source| &source.values));
        if let Some(Ok(all)) = values.first().map(|_| self.merge_values(&values)) {
            return (all, None);
        }
        let (mut valid, mut errors) = (Vec::new(), Vec::new());
        for (key, value) in values {
            valid.push((key, value));
            match self.merge_values(&valid) {
                Ok(more) => settings = more,
                Err(error) => {
                    valid.pop();
                    errors.push(match error {
                        SettingError::Combination(error) => format!("{key} does not fit: {error}"),
                        error => error.to_string(),
                    });
                }
            }
        }
        (settings, Some(errors.join("; ")).filter(|text| !text.is_empty()))
    }

    fn merge_values(&self, values: &[(&String, &String)]) -> Result<Settings, SettingError> {
        let settings = Settings::merge(&self.file, values)?;
        match settings.sysctls.keys().find(|name| self.file.dev && !name.starts_with("net.")) {
            Some(name) => Err(SettingError::Value {
                key: sysctl::key(name).replace(' ', "."),
                reason: "a dev node shares it with your machine; set it there".into(),
            }),
            None => Ok(settings),
        }
    }
}

/// Applies the stored settings before the node publishes anything, so that a restart withdraws no
/// grant. The task `settings` reports what fails. Returns whether there are any.
pub(super) fn restore(cluster: &mut Cluster, machine: &Machine) -> bool {
    let inputs = Inputs::of(cluster, machine);
    let sources = Some(inputs.sources()).filter(|it| !it.is_empty() && !machine.in_maintenance());
    let Some((Settings { file, mut sysctls }, _)) = sources.map(|it| inputs.merge(&it)) else {
        return false;
    };
    sysctls.retain(|name, _| !sysctl::is_for_network(name) || sysctl::is_changed(&file.run, name));
    let _ = sysctl::apply(&cluster.config.run, &sysctls);
    cluster.config.update(file);
    crate::logging::set_level(cluster.config.log_level);
    true
}
