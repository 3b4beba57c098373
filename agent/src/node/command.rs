//! The closed list of changes that other threads can ask of the node, through
//! [`Core::command`](crate::calls::Core::command).
//!
//! A command runs on the core thread, does not block, and answers at once. If the work takes
//! longer, the answer holds a channel for its result. The effects of one command are dispatched
//! before the next begins.

use std::os::fd::OwnedFd;
use std::path::PathBuf;

use client::invited::Admission;
use client::types::{Adopt, Change, CreateVolume, Image, Pool, SubmitResponse};
use compact::BTreeMap;
use containers::shim::ExecId;
use events::{Condition, ConditionReason, Event};
use fetch::registry::known::RegistryAccess;
use identity::rotation::{KeyStatus, Ring};
use imagefs::ImageRecord;
use pods::cdi::Inventory;
use sched::Input;
use sched::autoscale::Load;
use sched::rebalance::Move;
use sched::spec::Volume;
use sched::volume::ReplicaReport;
use setup::upgrade::Order;
use storage::disk::VolumeUsage;
use storage::volumes::Owner;
use storage::volumes::mark::Mark;
use storage::volumes::retention::LastCopy;
use storage::volumes::slots::{Copy, MovePlan};
use tokio::sync::{oneshot, watch};

use super::cluster::AppKey;
use super::pods::one_off::{self, Lease};
use super::pods::sessions::Answer;
use super::volumes::pool_changes::{attach_pool, forget_pool, report_pool};
use super::volumes::{PoolError, hook_request};
use super::{
    AttachSession, BootReport, CopyTarget, CreationResult, Error, ExecRequest, ExecSession,
    MoveTarget, Node, TransferError, admission,
};
use crate::audit::AuditAction;

pub(crate) trait Command: Send + 'static {
    const NAME: &'static str;
    type Answer: Send + 'static;

    fn run(self, node: &mut Node) -> Self::Answer;
}

macro_rules! commands {
    ($node:ident: $(
        $(#[$doc:meta])*
        $name:ident { $($field:ident: $type:ty),* } -> $answer:ty = $run:expr;
    )*) => {
        $(
            $(#[$doc])*
            pub(crate) struct $name {
                $(pub(crate) $field: $type),*
            }

            impl Command for $name {
                const NAME: &'static str = stringify!($name);
                type Answer = $answer;

                fn run(self, $node: &mut Node) -> $answer {
                    let Self { $($field),* } = self;
                    let answer = $run;
                    $node.apply_effects();
                    answer
                }
            }
        )*

        /// The names of all commands.
        #[cfg(test)]
        pub(crate) const ALL: &[&str] = &[$(stringify!($name)),*];
    };
}

/// The channel fires when the record is on disk.
type SubmitResult = Result<(SubmitResponse, oneshot::Receiver<()>), Error>;
/// The channel carries PID 1's refusal, if there is one.
type InitError = oneshot::Receiver<String>;

commands! { n:
    /// Stores a record that an operator has signed, and describes the change for the audit log.
    Submit { record: gossip::Record, is_restored: bool, from: String } -> (Option<AuditAction>, SubmitResult) = {
        let (action, key) = (admission::audit_action(&record, &n.cluster), record.key.clone());
        let result =
            admission::submit(record, is_restored, &mut n.cluster, &n.images, &n.network, &mut n.out);
        n.releases.set_caller(n.cluster.clock.now_us() / 1000, &key, from, n.cluster.gossip());
        (action, result)
    };
    /// Admits a machine that presents an invite.
    Admit { ticket: String } -> Result<(Admission, oneshot::Receiver<()>), Error>
        = admission::admit(&ticket, &mut n.cluster, &n.images, &n.network, &mut n.out);
    /// Reports what a submission would change.
    Plan { body: Vec<u8> } -> Result<sched::Plan, Error> = admission::plan(&body, &mut n.cluster);
    ForecastFailover {} -> Vec<sched::Failover> = n.cluster.sched.failover_forecast();
    ForecastRacks { forecast: sched::RackForecast } -> sched::RackForecast
        = n.cluster.sched.forecast_racks(forecast);
    PlanRebalance { with_volumes: bool } -> Vec<Move> = n.cluster.sched.rebalance_plan(with_volumes);
    MovePod { claim: String, to: String } -> Result<(), Error>
        = n.cluster.move_pod(&claim, &to, &mut n.out);
    /// Passes a measurement on to the app's autoscaler.
    ReportLoad { app: AppKey, load: Load } -> ()
        = n.cluster.step_sched(Input::Load { namespace: &app.0, app: &app.1, load }, &mut n.out);
    /// Greets these gossip addresses, now and until a member has one.
    ContactSeeds { seeds: Vec<std::net::SocketAddr> } -> ()
        = n.cluster.step_gossip(gossip::Input::Join(seeds), &mut n.out);
    TiebreakerReplied {} -> () = n.cluster.step_sched(Input::TiebreakerReplied, &mut n.out);
    /// The CDI specs have changed.
    SetDevices { inventory: Inventory } -> () = n.pods.host.set_devices(inventory, &mut n.out);
    /// Applies node settings, with the granted resources that exist. Running pods keep theirs.
    Configure { file: setup::config::NodeFile, granted: ::pods::grants::HostGrants } -> () = {
        n.cluster.config.update(file);
        crate::logging::set_level(n.cluster.config.log_level);
        n.services.ingress_changed();
        n.network.settings_changed(&n.cluster.config);
        n.pods.host.set_grants(&n.cluster.config, granted, &mut n.out);
        n.pump();
    };
    /// Takes the result of a comparison of clocks.
    ReportClock { skew: Option<Condition> } -> () = {
        n.out.has_compared_clocks = true;
        n.backups.changed.fire();
        n.out.replace_conditions(&[ConditionReason::ClockSkew], Vec::from_iter(skew));
        n.pump();
    };
    /// Gets a tool image, for a pod of that namespace or for the node. Returns its digest.
    FetchTool { image: ImageRecord, namespace: Option<String> }
        -> Result<(String, super::images::Arrival), Error>
        = n.images.fetch_tool(&image, namespace.as_deref(), &n.cluster, &mut n.out);
    /// Runs something on the worker thread.
    CallWorker { call: ::pods::worker::Call } -> Result<(), Error>
        = n.out.submit_job(::pods::worker::Job::Call(call));
    /// Starts using gossip keys that are already on disk.
    InstallKeys { ring: Ring } -> Result<KeyStatus, Error>
        = n.cluster.install_keys(ring, &mut n.out).inspect(|_| n.services.ingress_changed());
    /// Starts tracking changes of apps for a watch request.
    Watch {} -> (String, watch::Receiver<u64>) = n.cluster.watch();
    /// Replaces this node's records of the alerts that it has sent.
    PublishAlerts { records: BTreeMap<String, Vec<u8>> } -> ()
        = super::metrics::publish_alerts(records, &mut n.cluster, &mut n.out);
    /// Announces a membership in a replicated volume, or its end.
    ReportReplica { set: u64, owner: Owner, report: Option<ReplicaReport> } -> ()
        = n.replicas.report(set, &owner, report, &n.cluster, &mut n.out);
    /// Announces when the copies of a replica set were last compared.
    ReportComparison { set: u64, at_ms: u64 } -> () = n.replicas.compared(set, at_ms, &mut n.out);
    /// Adds an event.
    Report { about: &'static str, event: Event } -> () = n.out.event(about, event);
    /// Adds an event for an entry of the audit log.
    ReportChange { change: Change } -> () = super::releases::report_change(change, &mut n.out);

    /// Registers an image that was imported into the store.
    AddImage { image: ImageRecord } -> Result<Image, Error> = {
        let (reference, digest) = (image.reference.clone(), image.manifest_digest.to_string());
        n.images.imported(image, &mut n.out)?;
        n.pump();
        Ok(n.images.view_with_record(&reference, &digest, &n.cluster))
    };
    /// Frees disk space for a request that was refused.
    MakeRoom { bytes: u64 } -> () = n.images.make_room(bytes, &n.cluster, &mut n.out);
    /// Looks up an image that another node pulls through this one.
    RelayImage { digest: String } -> Option<(ImageRecord, RegistryAccess)>
        = n.images.relay(&digest, &n.cluster);

    /// Cordons, drains or uncordons the node.
    SetAvailability { wanted: client::types::Availability } -> Result<bool, Error>
        = n.machine.set_availability(&wanted, &n.cluster, &mut n.out).inspect(|_| n.pump());
    /// Powers off, reboots or halts the machine, once the disruption gate has cleared it.
    RequestPower { power: String, is_forced: bool } -> Result<Option<InitError>, Error> = {
        n.machine.order_power(&power, is_forced, &n.cluster, &mut n.out)?;
        n.pump();
        Ok(n.machine.power_if_cleared(&n.cluster, &mut n.out))
    };
    EndMaintenance {} -> Result<(), Error> = n.machine.retry(&n.cluster, &mut n.out);
    /// Gives a machine in maintenance its own name and credentials.
    AdoptMachine { given: Adopt } -> Result<String, Error>
        = n.machine.adopt(&given, &n.cluster, &mut n.out);
    ReportBoot { report: BootReport } -> () = {
        n.machine.report = report;
        n.out.republish()
    };
    /// Replaces all conditions that have one of these reasons.
    SetConditions { reasons: &'static [ConditionReason], conditions: Vec<Condition> } -> ()
        = n.out.replace_conditions(reasons, conditions);
    /// Boots an image that is staged and verified.
    StartUpgrade { dir: PathBuf, order: Order, by: String } -> Result<(u64, InitError), Error>
        = n.machine.start_upgrade(dir, &order, &by, &n.cluster, &mut n.out);

    /// Runs a program in a container.
    Exec { request: ExecRequest } -> Result<ExecSession, Error> = n.pods.exec(request);
    ExecKill { claim: String, exec: ExecId } -> () = n.pods.exec_kill(&claim, exec);
    /// Ties a one-off pod to its client.
    LeasePod { namespace: String, pod: String } -> Result<Lease, Error>
        = one_off::lease(&mut n.pods, &namespace, &pod);
    /// Requests the streams of a container.
    Attach { namespace: String, pod: String, container: Option<String> }
        -> Result<(String, String, Answer<AttachSession>), Error>
        = n.pods.attach(&namespace, &pod, container.as_deref());
    CloseStdin { claim: String, container: String } -> () = n.pods.close_stdin(&claim, &container);
    /// Requests a connection to a port of a pod.
    Connect { namespace: String, pod: String, port: u16 } -> Result<Answer<OwnedFd>, Error>
        = n.pods.find(&namespace, &pod).and_then(|claim| n.pods.connect(&claim, &pod, port));
    /// The same for one claim: during an update, two pods share a name.
    ConnectToClaim { claim: String, pod: String, port: u16 } -> Result<Answer<OwnedFd>, Error>
        = n.pods.connect(&claim, &pod, port);
    /// Requests a fresh status from a pod's shim.
    RefreshPod { namespace: String, pod: String } -> Result<Option<Answer<()>>, Error>
        = n.pods.refresh(&namespace, &pod);

    /// Prepares to receive volumes, or a copy of them, from another node.
    ExpectFiles { owner: Owner, from: String, epoch: u64, copy: bool } -> Result<Vec<Volume>, Error>
        = n.volumes.expect(&owner, (&from, epoch), copy, &n.cluster, &n.pods, &mut n.out);
    /// Takes ownership of volumes that have arrived.
    TakeFiles { owner: Owner, mark: Mark } -> () = if n.volumes.received(&owner, mark, &mut n.out) {
        n.pump();
    };
    /// Moves volumes for an operator with these grants.
    MoveFiles { owner: Owner, to: Option<String>, is_forced: bool, grants: records::Grants }
        -> Result<(String, Vec<Owner>), Error> = {
        n.volumes.check_move(&owner, &grants, &n.cluster, &n.pods)?;
        let ordered = n.volumes.order_move(&owner, to.as_deref(), &n.cluster, &n.pods)?;
        if is_forced {
            n.volumes.slots().force_move(&owner);
        }
        Ok(ordered)
    };
    CopyFiles { owner: Owner, copy: Copy } -> Result<(), Error>
        = n.volumes.order_copy(&owner, copy, &n.cluster, &n.pods);
    /// A move thread takes up a copy.
    BeginCopy { owner: Owner, to: String } -> Result<CopyTarget, Error>
        = n.volumes.begin_copy(&owner, &to, &n.cluster, &n.pods, &mut n.out);
    /// Keeps volumes here while a client reads them, until [`UnlockFiles`].
    BeginExport { owner: Owner, to: String } -> Result<CopyTarget, Error>
        = n.volumes.begin_export(&owner, &to, &n.cluster, &n.pods, &mut n.out);
    /// Shows why an export broke off, as the volumes' `fault`.
    FailExport { owner: Owner, cause: String } -> ()
        = n.volumes.fail_export(&owner, cause, &n.cluster);
    /// Keeps pods away from volumes until [`UnlockFiles`], and returns the epoch for new files.
    LockFiles { owner: Owner, status: &'static str } -> Result<u64, Error>
        = n.volumes.disks(&n.cluster).assign_again(&owner).map_err(Error::from)
            .and_then(|()| n.volumes.lock(&owner, status, &n.cluster, &n.pods, &mut n.out))
            .inspect(|_| n.cluster.conversions.forget(&owner));
    /// From now on, the start of one of its apps voids the copy of a volume.
    BeginConversion { owner: Owner, epoch: u64, replicates: bool } -> ()
        = n.cluster.conversions.begin(owner, epoch, replicates);
    /// Puts a pool online. Returns the owners whose volumes there are outdated.
    AttachPool { pool: Pool, contents: storage::pools::Contents } -> Result<Vec<Owner>, PoolError>
        = attach_pool(&mut n.volumes, pool, contents, &n.cluster, &mut n.out);
    /// The result of a pool's check.
    ReportPool { pool: Pool } -> ()
        = report_pool(&mut n.volumes, pool, &n.cluster, &mut n.pods, &mut n.out);
    /// Takes a pool off this node.
    ForgetPool { id: String, force: bool } -> Result<(), PoolError>
        = forget_pool(&mut n.volumes, &id, force, &n.cluster, &mut n.pods, &mut n.out);
    /// Forgets volumes and locks them for deletion, until [`UnlockFiles`]. True if they were lost.
    ReleaseFiles { owner: Owner } -> Result<bool, Error>
        = n.volumes.release(&owner, &n.cluster, &n.pods, &mut n.out);
    /// Ends a lock or an export, with the files that were put in place meanwhile and their event.
    UnlockFiles { owner: Owner, new: Option<(Mark, Event)> } -> () = {
        n.volumes.unlock(&owner, new, &mut n.out);
        n.pump();
    };
    /// Records the usage of a replicated or network volume, and an event about it.
    ReportVolume { owner: Owner, usage: Option<VolumeUsage>, event: Option<Event> } -> ()
        = n.volumes.report_mounted(&owner, (usage, event), &n.cluster, &mut n.out);

    /// Has the pod with restic started with these mounts, or stopped. False while the last remains.
    SetBackupTask { mounts: Option<::pods::plan::TaskMounts> } -> bool = {
        let is_set = n.backups.set_task(mounts, &n.pods, &mut n.out);
        // The scheduler must see the label go before the next task sets it again.
        n.pump();
        is_set
    };
    /// Writes or deletes one of this node's records of backups.
    WriteBackupStatus { key: String, status: Option<records::backup::BackupStatus> } -> ()
        = n.cluster.write(&key, status.map(|status| status.encode()), &mut n.out);

    /// Starts the poll for a named volume. [`EndCreation`] must follow.
    BeginCreation { owner: Owner, request: CreateVolume } -> Result<(), Error> = {
        let Node { volumes, machine, cluster, pods, out, .. } = n;
        volumes.begin_creation(&owner, &request, machine, cluster, pods, out)
            .inspect(|()| cluster.conversions.forget(&owner))
    };
    EndCreation { owner: Owner, result: CreationResult } -> () = {
        n.volumes.end_creation(&owner, result, &mut n.cluster, &mut n.out);
        n.pump();
    };
    EndResize { owner: Owner, result: Result<Mark, storage::volumes::Error> } -> ()
        = n.volumes.end_resize(&owner, result, &n.cluster, &mut n.out);

    BeginMove { owner: Owner, to: String } -> Result<MoveTarget, Error>
        = n.volumes.begin_move(&owner, &to, &n.cluster, &n.pods, &mut n.out);
    MoveProgress { owner: Owner, progress: String } -> ()
        = n.volumes.slots().set_status(&owner, &progress);
    /// Asks the disruption gate whether the pods of a moving group may stop.
    PermitMove { owner: Owner } -> Result<Option<String>, Error>
        = n.volumes.permit_move(&owner, &mut n.cluster, &n.pods, &mut n.out);
    /// Stops the pods of a moving group, so that its volumes no longer change.
    StopForMove { owner: Owner } -> Result<oneshot::Receiver<()>, Error> = {
        let stopped = n.volumes.stop_for_move(&owner, &n.cluster, &n.pods, &mut n.out);
        // Coordinators must learn that the volumes are frozen before they miss the pods.
        n.publish_record();
        stopped
    };
    /// The mark of one owner of the plan now names the target.
    HandOver { owner: Owner, plan: MovePlan } -> ()
        = n.volumes.handed_over(&owner, &plan, &mut n.out);
    /// Ends a move, with an event for each owner if it succeeded.
    EndMove { owner: Owner, result: Result<Vec<(Owner, Event)>, TransferError> } -> () = {
        n.volumes.end_move(&owner, result, &n.cluster, &n.pods, &mut n.out);
        // Coordinators must know where the volumes are before they replace the pods.
        n.publish_record();
    };
    /// The target of a move reports that it does not have the volumes.
    MoveRejected { owner: Owner, to: String } -> ()
        = n.volumes.move_rejected(&owner, &to, &n.cluster, &n.pods, &mut n.out);
    /// Reports the slots of which this node keeps old copies.
    OldCopiesFound { owners: Vec<Owner> } -> () = n.volumes.old_copies_found(owners);
    /// Reports the retained data on this node, by namespace.
    ReportRetained { bytes: BTreeMap<String, u64> } -> () = {
        n.volumes.retained.measured(bytes);
        n.publish_record();
        n.pump();
    };
    /// Runs the hook that prepares a volume for a copy.
    RunBeforeCopy { owner: Owner, volume: String, argv: Vec<String>, stdio: [OwnedFd; 3] }
        -> Result<ExecSession, Error>
        = n.pods.exec(hook_request(&owner, &volume, argv, stdio, &n.cluster, &n.pods)?);
    /// Ends a copy, with its event if it succeeded. An empty `volume` means all of them.
    EndCopy { owner: Owner, volume: String, result: Result<(LastCopy, Event), TransferError> } -> ()
        = n.volumes.end_copy(&owner, &volume, result, &n.cluster, &n.pods, &mut n.out);
}
