//! Takes out of a backup what would reach the original flock during a drill. No IO.

use anyhow::Result;
use compact::BTreeSet;
use gossip::Record;
use records::storage_class::StorageClass;
use records::{IngressSettings, Key, Submission, backup};
use sched::Owner;
use sched::volume::{Kind, VolumeRecord};

use ops_deploy::app::spec::tables;

/// What differs from the original flock.
#[derive(Default)]
pub(super) struct Isolation {
    /// The network volumes that go to a node's disk instead.
    on_disk: BTreeSet<Owner>,
    pub(super) notes: BTreeSet<String>,
}

impl Isolation {
    /// Returns what is restored of a record. `classes` are the keys of the drill's own classes.
    pub(super) fn record(
        &mut self,
        record: Record,
        classes: &BTreeSet<String>,
    ) -> Result<Option<Record>> {
        let Some(body) = record.body.as_deref() else { return Ok(Some(record)) };
        let body = match Key::parse(&record.key) {
            // Granted paths and interfaces may lead to the original's files and network.
            Some(Key::Monitor | Key::NodeSettings(_)) => None,
            Some(Key::StorageClass(_)) if !StorageClass::decode(body)?.is_replicated() => None,
            Some(Key::Ingress) => {
                let IngressSettings {
                    proxies,
                    proxies6,
                    trusted_proxies,
                    client_timeout_ms,
                    ipv6,
                    ..
                } = IngressSettings::decode(body)?;
                Some(
                    IngressSettings {
                        proxies,
                        proxies6,
                        trusted_proxies,
                        client_timeout_ms,
                        ipv6,
                        ..IngressSettings::default()
                    }
                    .encode(),
                )
            }
            Some(Key::Volume(namespace, name)) => {
                let volume = VolumeRecord::decode(body)?;
                let class =
                    Key::StorageClass(volume.class.as_deref().unwrap_or_default()).to_string();
                if volume.kind() != Kind::Network || classes.contains(&class) {
                    return Ok(Some(record));
                }
                let owner = Owner::named(namespace, name);
                self.notes.extend((!volume.deleted).then(|| {
                    format!("volume {owner} goes to a node's disk, and not to its server")
                }));
                self.on_disk.insert(owner);
                Some(
                    VolumeRecord {
                        on_network: false,
                        single_node: false,
                        class: None,
                        size_bytes: 0,
                        ..volume
                    }
                    .encode(),
                )
            }
            _ => return Ok(Some(record)),
        };
        let Some(body) = body else { return Ok(None) };
        Ok(Some(Record { body: Some(body.into()), ..record }))
    }

    /// Adapts an app, after all records.
    pub(super) fn app(&mut self, app: &mut Submission) -> Result<()> {
        let (Ok(spec), name) = (app.spec(), format!("{}/{}", app.namespace, app.app)) else {
            return Ok(());
        };
        let before: toml::Table = app.document.parse()?;
        let mut document = before.clone();
        for (table, volume) in tables(&mut document, "volume").zip(&spec.volumes) {
            if volume.owner(&spec.namespace).is_some_and(|owner| self.on_disk.contains(&owner)) {
                app.network_volumes.remove(&volume.name);
                table.retain(|key, _| !["class", "single_node"].contains(&key));
            }
            if volume
                .copy
                .as_ref()
                .and_then(|it| it.to.as_ref())
                .is_some_and(|to| to.starts_with('/'))
            {
                table.remove("copy");
                self.notes.insert(format!("{name} makes no copies to a directory"));
            }
            if let Some(path) = volume.path.as_ref().filter(|_| spec.writes(volume)) {
                self.notes.insert(format!(
                    "{name} writes to {path} on a node that grants it, which must not be shared"
                ));
            }
        }
        if document != before {
            app.document = document.to_string();
        }
        // A follower of a Git repository has a key of the original flock.
        if !app.stopped && (spec.lan.is_some() || app.namespace == backup::NAMESPACE) {
            app.stopped = true;
            self.notes.insert(format!(
                "{name} stays stopped: it has an address or a key of the original flock"
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use sched::spec::NetworkAccess;

    use super::*;

    #[test]
    fn a_drill_has_no_way_to_the_servers_of_the_original_flock() {
        let mut drill = Isolation::default();
        let mut restored = |key: &str, body: Vec<u8>| {
            let record = Record::new(key, 1, 1, "ann".into(), 0, Some(body.into()));
            drill.record(record, &["y/own".into()].into()).unwrap()?.body.as_deref().map(Vec::from)
        };
        let nfs = StorageClass { protocol: "nfs".into(), ..StorageClass::default() };
        assert_eq!(
            [restored("y/nas", nfs.encode()), restored("g/monitor", Vec::new())],
            [None, None]
        );
        let plain = IngressSettings { ipv6: true, ..IngressSettings::default() };
        let addresses = vec![[192, 0, 2, 1].into()];
        let public = IngressSettings {
            addresses,
            dns_hook: "/dns".into(),
            eab_kid: "1".into(),
            ..plain.clone()
        };
        assert_eq!(restored("g/ingress", public.encode()), Some(plain.encode()));
        let volume = |class: &str| {
            VolumeRecord { on_network: true, class: Some(class.into()), ..VolumeRecord::default() }
                .encode()
        };
        assert_eq!(
            restored("v/default/data", volume("nas")),
            Some(VolumeRecord::default().encode())
        );
        assert_eq!(restored("v/default/other", volume("own")), Some(volume("own")));

        let document = "app = 'db'\n[[volume]]\nname = 'data'\nkind = 'named'\nclass = 'nas'\n\
            copy = { every = '1h', to = '/mnt/nas' }\n[[container]]\nname = 'c'\nimage = 'i'\n\
            mounts = [{ volume = 'data', path = '/data' }]";
        let network_volumes = [("data".into(), NetworkAccess::Shared)].into();
        let mut app =
            Submission { document: document.into(), network_volumes, ..Submission::default() };
        drill.app(&mut app).unwrap();
        let volume = &app.spec().unwrap().volumes[0];
        assert!(volume.network.is_none() && volume.class.is_none() && volume.copy.is_none());
    }
}
