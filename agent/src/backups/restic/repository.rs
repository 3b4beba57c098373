//! What the pod needs to reach a repository: its credentials, and the mount of a directory.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use client::types::RepositoryAccess;
use compact::BTreeMap;
use containers::pod::Bind;
use records::Key;
use records::backup::{self, BackupSettings};
use sched::spec::Demand;

use super::{CACHE_DIR, OPEN_TIMEOUT, POLL};
use crate::backups::pod::bind;
use crate::backups::{BackupError, blocking};
use crate::node::tenancy::host_paths::HostDirectory;
use crate::node::{Cluster, LocalPods};
use crate::state::ServerState;

/// How much later than the settings their secrets may arrive.
const GOSSIP_TIMEOUT: Duration = Duration::from_secs(10);
/// Where the pod sees a repository in a host directory.
const REPOSITORY_DIR: &str = "/repository";
/// File systems that cannot be idmapped, by statfs(2): NFS, CIFS, SMB2, FUSE, 9p and ramfs.
const UNMAPPED: [u32; 6] =
    [0x6969, 0xff53_4d42, 0xfe53_4d42, 0x6573_5546, 0x0102_1997, 0x8584_58f6];

/// A repository's address and credentials.
pub(crate) struct Repository(pub(crate) RepositoryAccess);

impl Repository {
    /// The repository of the settings, with the secrets that they name.
    pub(crate) async fn of_flock(
        shared: &ServerState,
        settings: &BackupSettings,
    ) -> Result<Self, BackupError> {
        if settings.repository.is_empty() {
            return Err(BackupError::NotConfigured);
        }
        let (began, mut credentials) = (Instant::now(), BTreeMap::new());
        for (name, &rev) in &settings.credentials {
            let (record, pages, holders) = loop {
                let key = Key::Sealed(backup::NAMESPACE, name).to_string();
                let read = move |cluster: &Cluster| {
                    let record = cluster.gossip().get(&key).filter(|record| record.rev >= rev)?;
                    let record = cluster.assemble(&record)?;
                    Some((record, cluster.key_pages(&key), cluster.nearest_peers()))
                };
                match shared.core.read(read).await? {
                    Some(found) => break found,
                    None if began.elapsed() < GOSSIP_TIMEOUT => tokio::time::sleep(POLL).await,
                    None => {
                        let (name, node) = (name.clone(), shared.name.to_string());
                        return Err(BackupError::CredentialMissing { name, node });
                    }
                }
            };
            let opener = shared.opener.clone();
            let value = blocking(move || opener.open_record(&record, &pages, &holders)).await??;
            credentials.insert(name.clone(), String::from_utf8_lossy(&value).into_owned());
        }
        Ok(Self(RepositoryAccess {
            repository: settings.repository.clone(),
            credentials,
            former_password: None,
        }))
    }

    pub(super) fn is_directory(&self) -> bool {
        self.0.repository.starts_with('/')
    }

    pub(super) fn environment(&self) -> Vec<(String, String)> {
        let address = if self.is_directory() { REPOSITORY_DIR } else { &self.0.repository };
        let given = backup::CREDENTIALS.iter().filter_map(|(name, variable)| {
            Some((*variable, self.0.credentials.get(*name)?.as_str()))
        });
        let fixed =
            [("RESTIC_REPOSITORY", address), ("RESTIC_CACHE_DIR", CACHE_DIR), ("TZ", "UTC")];
        given.chain(fixed).map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    }

    /// The mount of a repository in a host directory. `create` makes a missing directory.
    pub(super) async fn mount(
        &self,
        shared: &ServerState,
        create: bool,
    ) -> Result<Bind, BackupError> {
        let (node, path) = (shared.name.to_string(), self.0.repository.clone());
        let dir = path.clone();
        let dir = shared.core.read(move |cluster: &Cluster, pods: &LocalPods| {
            HostDirectory::new(&dir, backup::NAMESPACE, cluster, pods)
        });
        let Ok(dir) = dir.await? else {
            let fix = Demand::HostPath(path.clone()).fix(Some(backup::NAMESPACE));
            return Err(BackupError::NotGranted { node, path, fix });
        };
        // The directory may be a network mount whose server is gone.
        let opened = blocking(move || {
            let dir = dir.open(create).map_err(io::Error::other)?;
            prepare(&containers::beneath::path_of(&dir), create)
        });
        let failed = |detail: String| {
            let advice = "check that the directory is mounted on every node";
            BackupError::Storage { repository: path.clone(), detail, advice }
        };
        let opened = tokio::time::timeout(OPEN_TIMEOUT, opened).await;
        let opened = opened.map_err(|_| failed(format!("it does not answer on node {node}")))??;
        let idmap = opened.map_err(|error| failed(format!("node {node}: {error}")))?;
        Ok(Bind { idmap, ..bind(path.into(), REPOSITORY_DIR.into(), false) })
    }
}

/// Lets the pod write to a directory, and returns whether its mount is to be idmapped. A file
/// server sees the pod's host ids, so an empty directory is given to those.
fn prepare(dir: &Path, create: bool) -> io::Result<bool> {
    let is_unmapped = UNMAPPED.contains(&(rustix::fs::statfs(dir)?.f_type as u32));
    if create && is_unmapped && dir.read_dir().is_ok_and(|mut all| all.next().is_none()) {
        let id = Some(mounter::ID_OFFSET);
        // A server may refuse both. What restic creates there is private in any case.
        let _ = std::os::unix::fs::chown(dir, id, id)
            .or_else(|_| rustix::fs::chmod(dir, rustix::fs::Mode::from_raw_mode(0o1777)));
    }
    // The server of such a repository may itself be a node.
    Ok(!dir.join("config").metadata().is_ok_and(|it| it.uid() == mounter::ID_OFFSET))
}
