//! Operators' commands for a machine: requests to PID 1, upgrade, adoption.

use std::path::PathBuf;

use client::types::Adopt;
use events::Event;
use initd::init::link::ToInit;
use initd::machine::Power;
use setup::adopt;
use setup::boot_facts;
use setup::upgrade::{Order, UpgradeReceiver};
use tokio::sync::oneshot;
use wiring::shutdown;

use super::Machine;
use crate::node::outbox::Effect;
use crate::node::{Cluster, Error, Outbox};

/// Requests that wait for a refusal from PID 1; further ones do not learn of it.
const WAITERS_MAX: usize = 8;

impl Machine {
    pub(super) fn require_init(&self, cluster: &Cluster) -> Result<(), Error> {
        if self.link().is_some() {
            return Ok(());
        }
        Err(Error::ForeignInit { node: cluster.name().into() })
    }

    pub(super) fn request(
        &mut self,
        message: &ToInit,
        power: Power,
        cluster: &Cluster,
        out: &mut Outbox,
    ) -> Result<oneshot::Receiver<String>, Error> {
        self.require_init(cluster)?;
        out.event("machine", Event::PowerRequested { action: power.name() });
        self.supervisor.send(message);
        let (sender, receiver) = oneshot::channel();
        self.supervisor.waiters.retain(|waiting| !waiting.is_closed());
        if self.supervisor.waiters.len() < WAITERS_MAX {
            self.supervisor.waiters.push(sender);
        }
        Ok(receiver)
    }

    pub(crate) fn end_maintenance(
        &mut self,
        cluster: &Cluster,
        out: &mut Outbox,
    ) -> Result<(), Error> {
        if !self.in_maintenance() {
            return Err(Error::NotInMaintenance { node: cluster.name().into() });
        }
        out.event("machine", Event::MaintenanceEnded {});
        self.supervisor.send(&ToInit::Retry);
        self.ending.ends_maintenance = true;
        out.push(Effect::Shutdown(shutdown::Input::Quit));
        Ok(())
    }

    /// Ends maintenance, unless the next agent would enter it again.
    pub(crate) fn retry(&mut self, cluster: &Cluster, out: &mut Outbox) -> Result<(), Error> {
        if self.in_maintenance()
            && setup::config::NodeFile::open(&self.file_path).is_ok_and(|it| it.maintenance)
        {
            return Err(Error::MaintenanceByFile { node: cluster.name().into() });
        }
        self.end_maintenance(cluster, out)
    }

    /// Gives this machine its own name and credentials. The answer says where they were written.
    pub(crate) fn adopt(
        &mut self,
        given: &Adopt,
        cluster: &Cluster,
        out: &mut Outbox,
    ) -> Result<String, Error> {
        if !self.in_maintenance() {
            return Err(Error::AlreadyActive { node: cluster.name().into() });
        }

        let disk = self.boot.state == "disk";
        let adopted = adopt::adopt(
            given,
            &self.file,
            &self.file_path,
            Some(&cluster.credentials.info.id),
            disk,
        )
        .map_err(|error| match error {
            identity::Error::Io { .. } => Error::Credentials(error.into()),
            _ => Error::InvalidAdoption(error.into()),
        })?;
        let location = adopted.words(self.boot.state == "memory");
        out.event(
            "machine",
            Event::MachineAdopted { node: given.name.clone(), location: location.clone() },
        );
        self.end_maintenance(cluster, out)?;
        Ok(location)
    }

    /// The keys and names of the operators whose orders for disks count.
    pub(crate) fn order_signers(
        &self,
        cluster: &Cluster,
    ) -> Result<Vec<([u8; 32], String)>, Error> {
        // The PID 1 of a development node shares its disks with the host.
        if self.link().is_none() || self.boot.state.is_empty() {
            return Err(Error::ForeignInit { node: cluster.name().into() });
        }
        Ok(operators_with(records::Verb::Node, cluster))
    }

    /// Any node takes orders for pools, which may be directories.
    pub(crate) fn pool_signers(cluster: &Cluster) -> Vec<([u8; 32], String)> {
        operators_with(records::Verb::Node, cluster)
    }

    /// The receiver that stages and verifies a boot image.
    pub(crate) fn upgrade_receiver(&self, cluster: &Cluster) -> Result<UpgradeReceiver, Error> {
        self.require_init(cluster)?;
        let running = boot_facts::read("/proc/cmdline".as_ref());
        let name = &cluster.config.name;
        let operators = &operators_with(records::Verb::Node, cluster);
        let own = self.file_path.parent().unwrap_or("/etc/quelea".as_ref());
        Ok(UpgradeReceiver::new(&cluster.config.run.join("kexec"), name, operators, &running, own))
    }

    /// Boots a staged image. Returns the current boot counter and a channel for PID 1's refusal.
    pub(crate) fn start_upgrade(
        &mut self,
        dir: PathBuf,
        order: &Order,
        by: &str,
        cluster: &Cluster,
        out: &mut Outbox,
    ) -> Result<(u64, oneshot::Receiver<String>), Error> {
        let (operator, image) = (by.to_owned(), order.image().to_string());
        out.event("machine", Event::UpgradeStarted { operator, image });
        Ok((cluster.boot(), self.request(&ToInit::Kexec(dir), Power::Kexec, cluster, out)?))
    }
}

/// The public keys and names of the operators who have this right in the whole flock.
fn operators_with(verb: records::Verb, cluster: &Cluster) -> Vec<([u8; 32], String)> {
    let mut operators = cluster.trust.operators();
    operators.retain(|(_, record)| !record.has_expired(cluster.clock.wall_ms()));
    let allowed =
        operators.iter().filter(|(_, record)| records::Grants::of(record).allow(verb, None));
    let key = |record: &records::KeyRecord| record.public.as_slice().try_into().ok();
    allowed.filter_map(|(name, record)| Some((key(record)?, name.to_string()))).collect()
}
