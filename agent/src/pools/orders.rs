//! Adds, imports, repairs and removes pools: by an operator's order, or as `rack.toml` says.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use client::ErrorCode;
use client::types::{Disk, OrderResponse, Pool};
use events::Event;
use installer::pool::PoolDisks;
use installer::{Fsck, disks};
use netboot::serve::rack;
use setup::order::{PoolAction, PoolPlace};
use storage::pools::{self, Marker, Record};

use super::{STALL_TIME, Turn};
use crate::boxed::blocking;
use crate::error::ApiError;
use crate::machine;
use crate::node::Cluster;
use crate::node::command::{ForgetPool, Report};
use crate::state::ServerState;

/// Each is in the node's record, and has a thread while it is checked.
const POOLS_MAX: usize = 32;

pub(crate) async fn run(
    shared: ServerState,
    _turn: machine::Turn,
    action: PoolAction,
) -> Result<OrderResponse, ApiError> {
    let fsck = match action {
        PoolAction::Repair { .. } => Some(machine::orders::fsck_in_turn(&shared).await?),
        _ => None,
    };
    let credentials = shared.core.read(|it: &Cluster| it.config.credentials.clone()).await?;
    let job = Job { shared: shared.clone(), credentials, fsck };
    let done = blocking(move || job.run(action)).await?;
    shared.machine.pools.added.fire();
    let (pool, message) = done.map_err(|it| ApiError(ErrorCode::Conflict, format!("{it:#}")))?;
    let result = message.lines().last().unwrap_or_default().to_owned();
    shared.core.command(Report { about: "machine", event: Event::DisksChanged { result } }).await?;
    Ok(OrderResponse { message, pool, ..OrderResponse::default() })
}

/// Makes a pool of `rack.toml`, unless one of its disks has a pool of this node.
pub(crate) async fn ensure(
    shared: &ServerState,
    turn: machine::Turn,
    wanted: &rack::Pool,
) -> Result<(), ApiError> {
    let (state, serials) = (shared.state.clone(), wanted.disks.clone());
    let exists = blocking(move || {
        let all = disks::list("");
        let mut found =
            serials.iter().filter_map(|it| disks::find(&all, it).and_then(PoolDisks::on).ok());
        found.any(|pool| Record::read(&state, &pool.id).is_some())
    });
    if !exists.await? {
        let (class, place) = (wanted.class.clone(), PoolPlace::Disks(wanted.disks.clone()));
        run(shared.clone(), turn, PoolAction::Add { class, place, wipe: false }).await?;
    }
    Ok(())
}

struct Job {
    shared: ServerState,
    credentials: PathBuf,
    fsck: Option<Fsck>,
}

impl Job {
    /// Returns the pool's id, and a message.
    fn run(&self, action: PoolAction) -> Result<(String, String)> {
        let state = &self.shared.state;
        let (turn, what) = match action {
            PoolAction::Add { class, place, wipe } => {
                (self.add(&class, &place, wipe)?, format!("takes the volumes of class {class}"))
            }
            PoolAction::Import { place, key, in_use } => {
                (self.import(&place, key.as_ref().map(|it| &*it.0), &in_use)?, "is imported".into())
            }
            PoolAction::Remove { pool, force } => {
                let (turn, record) = self.find(&pool)?;
                turn.command(ForgetPool { id: turn.disks.id.clone(), force })??;
                if record.is_on_disks {
                    turn.disks.close(&record.root);
                }
                (turn, "is removed from the node, and keeps its data".into())
            }
            PoolAction::Replace { pool, disk, wipe } => {
                let (turn, _) = self.find(&pool)?;
                turn.disks.replace(&self.disks(std::slice::from_ref(&disk))?[0], wipe)?;
                (turn, format!("is being rebuilt on {disk}"))
            }
            PoolAction::Repair { pool } => {
                let (turn, record) = self.find(&pool)?;
                let id = turn.disks.id.clone();
                let fsck = self.fsck.as_ref().filter(|_| record.is_on_disks);
                let fsck =
                    fsck.context("the host mounts this pool; repair it with the host's tools")?;
                ensure!(
                    !pools::is_online(state, &id),
                    "pool {id} is online, and has no known errors"
                );
                let output = turn.disks.repair(fsck, record.only_current)?;
                let message = format!("{output}\npool {id} is repaired");
                // One that could not be imported has yet to get this node's marker.
                return turn.update(record).context(message.clone()).map(|()| (id, message));
            }
        };
        Ok((turn.disks.id.clone(), format!("pool {} {what}", turn.disks.id)))
    }

    fn turn(&self, id: &str) -> Result<Turn> {
        loop {
            match Turn::take(&self.shared, id) {
                Ok(turn) => return Ok(turn),
                Err(since) if since.elapsed() < STALL_TIME => {
                    std::thread::sleep(Duration::from_millis(50))
                }
                Err(_) => {
                    bail!("the disk of pool {id} does not answer; pull it, or reboot the node")
                }
            }
        }
    }

    fn find(&self, name: &str) -> Result<(Turn, Record)> {
        let mut all = pools::list(&self.shared.state);
        all.retain(|(id, record)| id == name || record.class == name);
        ensure!(
            all.len() < 2,
            "several pools have the class {name}; give the id from `quelea node pool ls`"
        );
        let (id, record) = all
            .pop()
            .with_context(|| format!("there is no pool {name}; see `quelea node pool ls`"))?;
        Ok((self.turn(&id)?, record))
    }

    fn disks(&self, serials: &[String]) -> Result<Vec<Disk>> {
        let boot = self.shared.machine.boot();
        ensure!(
            !boot.state.is_empty(),
            "another operating system manages this node's disks; mount one there, and give --path"
        );
        let all = disks::list(&boot.state_device);
        serials.iter().map(|serial| Ok(disks::find(&all, serial)?.clone())).collect()
    }

    /// Two pools on one file system would promise its space twice.
    fn directory(&self, path: &str, own: &str) -> Result<Record> {
        ensure!(path.starts_with('/'), "{path} is not an absolute path");
        let root =
            fs::canonicalize(path).with_context(|| format!("cannot open {path} on the node"))?;
        let shares =
            |other: &Path| Some(other.metadata().ok()?.dev() == root.metadata().ok()?.dev());
        for (id, other) in pools::responsive(&self.shared.state) {
            ensure!(
                id == own || shares(&other) != Some(true),
                "{path} is on the file system of pool {id}"
            );
        }
        ensure!(
            shares(&self.shared.state) != Some(true),
            "{path} is on the node's state disk; mount the data disk there first"
        );
        Ok(Record { root, ..Record::default() })
    }

    fn on_disks(&self, id: &str) -> Record {
        Record {
            root: self.shared.machine.run.join("pools").join(id),
            is_on_disks: true,
            ..Record::default()
        }
    }

    fn check_node(&self) -> Result<()> {
        ensure!(
            self.shared.machine.boot().state != "memory",
            "a node without a state disk would forget its pools; install it first"
        );
        ensure!(
            pools::list(&self.shared.state).len() < POOLS_MAX,
            "the node has the maximum of {POOLS_MAX} pools"
        );
        Ok(())
    }

    fn marker(&self, id: &str, class: &str) -> Result<Marker> {
        let flock = identity::Credentials::open(&self.credentials)?.info.id;
        Ok(Marker { id: id.into(), class: class.into(), flock, node: self.shared.name.to_string() })
    }

    fn adopt(&self, turn: &Turn, marker: Marker, record: Record) -> Result<()> {
        marker
            .write(&record.root)
            .with_context(|| format!("cannot write to {}", record.root.display()))?;
        let record = Record { class: marker.class, ..record };
        record.write(&self.shared.state, &marker.id)?;
        turn.update(record)
    }

    fn add(&self, class: &str, place: &PoolPlace, wipe: bool) -> Result<Turn> {
        const HAS_POOL: &str = "holds a pool; `quelea node pool import` uses it with its volumes";
        ensure!(
            identity::name_is_valid(class),
            "{class:?} is not a valid class: use a-z, 0-9 and `-`"
        );
        self.check_node()?;
        let (id, record) = match place {
            PoolPlace::Disks(serials) => {
                let chosen = self.disks(serials)?;
                for disk in &chosen {
                    disks::check_spare(disk)?;
                    ensure!(wipe || PoolDisks::on(disk).is_err(), "disk {} {HAS_POOL}", disk.name);
                }
                let pool = PoolDisks::create(&Vec::from_iter(&chosen), wipe)?;
                let record = self.on_disks(&pool.id);
                pool.mount(&record.root, None).inspect_err(|_| pool.close(&record.root))?;
                (pool.id, record)
            }
            PoolPlace::Directory(path) => {
                let record = self.directory(path, "")?;
                ensure!(Marker::read(&record.root).is_err(), "{path} {HAS_POOL}");
                let entries =
                    fs::read_dir(&record.root).with_context(|| format!("cannot list {path}"))?;
                let is_empty = entries.flatten().all(|it| it.file_name() == "lost+found");
                ensure!(is_empty, "{path} is not empty; give an empty directory in it");
                (identity::hex::encode(&rand::random::<[u8; 4]>()), record)
            }
        };
        let turn = self.turn(&id)?;
        self.adopt(&turn, self.marker(&id, class)?, record).map(|()| turn)
    }

    fn import(&self, place: &PoolPlace, key: Option<&str>, in_use: &[String]) -> Result<Turn> {
        self.check_node()?;
        let (record, id) = match place {
            PoolPlace::Disks(serials) => {
                let id = PoolDisks::on(self.disks(serials)?.first().context("name a disk")?)?.id;
                (self.on_disks(&id), id)
            }
            PoolPlace::Directory(path) => {
                let id = Marker::read(path.as_ref())
                    .with_context(|| format!("{path} holds no pool"))?
                    .id;
                (self.directory(path, &id)?, id)
            }
        };
        ensure!(
            !in_use.contains(&id),
            "another node uses pool {id}; run `quelea node pool rm` there first"
        );
        let (state, turn) = (&self.shared.state, self.turn(&id)?);
        if pools::is_online(state, &id) {
            return Ok(turn);
        }
        let take_over = || {
            if record.is_on_disks {
                turn.disks.take_over(key)?;
                let mounted = turn.disks.mount(&record.root, None);
                if matches!(mounted, Err(installer::Error::PoolDamaged)) {
                    // So that it can be repaired here.
                    Record { class: "unknown".into(), ..record.clone() }.write(state, &id)?;
                }
                mounted?;
            }
            let old = Marker::read(&record.root)?;
            let new = self.marker(&id, &old.class)?;
            // Whether its volumes are still current is for the operator's command to sign.
            let reason = match old.flock == new.flock {
                true => format!("{} {id}", Pool::IMPORTED),
                false => format!("from node {} of another flock", old.node),
            };
            for data in pools::prepare(state, &mut record.clone())?.homes {
                pools::set_aside(state, &record.root, &data.owner, &reason)?;
            }
            self.adopt(&turn, new, record.clone())
        };
        let result = take_over().with_context(|| format!("cannot import pool {id}"));
        if result.is_err() && record.is_on_disks {
            turn.disks.close(&record.root);
        }
        result.map(|()| turn)
    }
}
