//! Random sequences of commands: nothing panics, no volume has two writers, and everything can be
//! stopped in the end. Time is real, so two runs of one seed may differ.

use std::os::fd::OwnedFd;

use client::types::{Adopt, Change, CreateVolume, LocalVolume, Pool};
use compact::{BTreeMap, BTreeSet};
use containers::shim::{ExecId, PodPhase};
use events::Event;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use records::Submission;
use storage::volumes::Owner;
use storage::volumes::mark::Mark;
use storage::volumes::retention::LastCopy;
use storage::volumes::slots::{Action, Copy};
use tokio::sync::oneshot;

use crate::node::command::*;
use crate::node::{CreationResult, ExecRequest, TransferError, Volumes};
use crate::rig::{FakePod, Rig, image, kv, spec};

const APPS: [&str; 2] = ["web", "kv"];
const NODES: [&str; 3] = ["n1", "n2", "n9"];
const STEPS: usize = 150;

/// The state of moves, so that their commands come in the order of the move threads.
#[derive(Default)]
struct Moves {
    /// Moves that the node has ordered.
    ordered: BTreeSet<Owner>,
    ended: BTreeMap<Owner, oneshot::Receiver<()>>,
    still: BTreeSet<Owner>,
}

impl Moves {
    /// Checks that no pod writes once the node reports it stopped.
    fn look(&mut self, rig: &Rig) {
        for (owner, _) in self.ended.extract_if(.., |_, ended| ended.try_recv().is_ok()) {
            let writes = |(claim, pod): (&String, &FakePod)| {
                let record = rig.node.pods.get(claim).unwrap().record();
                pod.phase == PodPhase::Running && Owner::of(record) == owner
            };
            assert!(!rig.machine.pods.iter().any(writes), "{owner} is moved while its pod writes");
            self.still.insert(owner);
        }
    }
}

fn pool(state: &str) -> Pool {
    let [id, class, state, path] = ["0123abcd", "ssd", state, "/absent"].map(String::from);
    Pool { id, class, state, path, ..Pool::default() }
}

fn document(rng: &mut StdRng, app: &str) -> String {
    let replicas = rng.random_range(0..3);
    let more = format!("replicas = {replicas}\n");
    let env = format!("env = {{ V = \"{}\" }}\n", rng.random_range(0..3));
    if app == "web" {
        return spec(app, &more) + &env;
    }
    kv(&more) + &env
}

fn null() -> OwnedFd {
    std::fs::File::open("/dev/null").unwrap().into()
}

/// Runs the command of this name with random arguments, which may be invalid.
fn run_random(name: &str, rig: &mut Rig, rng: &mut StdRng, moving: &mut Moves) {
    let app = *APPS.choose(rng).unwrap();
    let (slot, node) = (rng.random_range(0..2), *NODES.choose(rng).unwrap());
    let (pod, namespace) = (format!("{app}.{slot}"), "default".to_owned());
    let owner = Owner { namespace: namespace.clone(), app: "kv".into(), slot };
    let claim = rig.claim(&namespace, &pod).unwrap_or_else(|_| "gone".into());
    let (to, epoch) = (node.to_owned(), rng.random_range(0..4));
    match name {
        "Submit" => {
            let key = format!("s/default/{app}");
            let last = rig.cluster().signed_record(&key);
            let stopped = rng.random_ratio(1, 4);
            let submission = rig.submission(&document(rng, app));
            let body = Submission { stopped, ..submission }.encode();
            let body = rng.random_ratio(7, 8).then_some(body);
            let record = rig.operator.record(&key, last.as_ref(), body);
            let _ = rig.command(Submit { record, is_restored: false, from: String::new() });
        }
        "Plan" => {
            let body = rig.submission(&document(rng, app)).encode();
            rig.command(Plan { body }).unwrap();
        }
        "AddImage" => drop(rig.command(AddImage { image: image("tool:1") })),
        "MakeRoom" => rig.command(MakeRoom { bytes: 1 << 30 }),
        "RelayImage" => {
            let digest = image("web:1").manifest_digest.to_string();
            let _ = rig.command(RelayImage { digest });
        }
        "InstallKeys" => {
            let ring = identity::rotation::Ring::first(rig.cluster().credentials.derive("gossip"));
            rig.command(InstallKeys { ring }).unwrap();
        }
        "SetAvailability" => {
            let wish = ["", "", "", "cordon", "drain", "sleep"].choose(rng).unwrap().to_string();
            let _ = rig.command(SetAvailability::of(&wish));
        }
        "RequestPower" => {
            assert!(rig.command(RequestPower { power: "off".into(), is_forced: false }).is_err())
        }
        "Admit" => assert!(rig.command(Admit { ticket: "none".into() }).is_err()),
        "EndMaintenance" => assert!(rig.command(EndMaintenance {}).is_err()),
        "AdoptMachine" => {
            let (labels, join, files) = Default::default();
            let given = Adopt { name: to, labels, join, files };
            assert!(rig.command(AdoptMachine { given }).is_err());
        }

        "Watch" => drop(rig.command(Watch {})),
        "Exec" => {
            let request = ExecRequest {
                pod,
                namespace,
                container: None,
                argv: vec!["ls".into()],
                env: Vec::new(),
                stdio: Some([null(), null(), null()]),
                size: None,
                user: String::new(),
                workdir: String::new(),
            };
            let _ = rig.command(Exec { request });
        }
        "ExecKill" => rig.command(ExecKill { claim, exec: ExecId(epoch) }),
        "LeasePod" => drop(rig.command(LeasePod { namespace, pod })),
        "Attach" => drop(rig.command(Attach { namespace, pod, container: None })),
        "CloseStdin" => rig.command(CloseStdin { claim, container: "main".into() }),
        "Connect" => drop(rig.command(Connect { namespace, pod, port: 80 })),
        "ConnectToClaim" => drop(rig.command(ConnectToClaim { claim, pod, port: 80 })),
        "RefreshPod" => drop(rig.command(RefreshPod { namespace, pod })),
        "ExpectFiles" => {
            let copy = rng.random();
            let _ = rig.command(ExpectFiles { owner, from: to, epoch, copy });
        }
        // Only what has arrived is taken.
        "TakeFiles" => {
            if rig
                .part::<Volumes>()
                .arriving_from(&owner, "n2", rig.cluster())
                .is_some_and(|(_, there)| there == epoch)
            {
                rig.command(TakeFiles { owner, mark: Mark { epoch, ..Mark::default() } });
            }
        }
        "MoveFiles" => {
            let to = rng.random::<bool>().then_some(to);
            let _ =
                rig.command(MoveFiles { owner, to, is_forced: false, grants: Default::default() });
        }
        "CopyFiles" => {
            let (run, whole, by_hand) = (Vec::new(), rng.random(), true);
            let copy = Copy { to, volume: None, run, whole, keep: 1, by_hand };
            let _ = rig.command(CopyFiles { owner, copy });
        }
        "BeginCopy" => drop(rig.command(BeginCopy { owner, to })),
        "BeginExport" | "UnlockFiles" => {
            if rig.command(BeginExport { owner: owner.clone(), to }).is_ok() {
                rig.command(UnlockFiles { owner, new: None });
            }
        }
        "FailExport" => rig.command(FailExport { owner, cause: "the disk fails".into() }),
        "LockFiles" => {
            if rig.command(LockFiles { owner: owner.clone(), status: "being restored" }).is_ok() {
                rig.settle();
                rig.command(UnlockFiles { owner, new: None });
            }
        }
        "ReleaseFiles" => {
            if rig.command(ReleaseFiles { owner: owner.clone() }).is_ok() {
                rig.command(UnlockFiles { owner, new: None });
            }
        }
        "BeginCreation" | "EndCreation" => {
            let adopt = LocalVolume { app: "kv".into(), slot, volume: "data".into() };
            let adopt = rng.random::<bool>().then_some(adopt);
            let source = adopt.as_ref().map(|_| (owner, None));
            let (owner, request) =
                (Owner::named("default", "new"), CreateVolume { adopt, ..Default::default() });
            if rig.command(BeginCreation { owner: owner.clone(), request }).is_ok() {
                let result = CreationResult { source, ..Default::default() };
                rig.command(EndCreation { owner, result });
            }
        }
        "EndResize" => {
            let owner = Owner::named("default", "new");
            rig.command(EndResize { owner, result: Ok(Mark::default()) });
        }
        "BeginMove" => drop(rig.command(BeginMove { owner, to: "n2".into() })),
        "PermitMove" => drop(rig.command(PermitMove { owner })),
        "MoveProgress" => rig.command(MoveProgress { owner, progress: "half of it".into() }),
        "StopForMove" => {
            moving.ordered.extend(rig.moves.try_iter().filter_map(|order| match order.what {
                Action::Move { .. } => Some(order.owner),
                _ => None,
            }));
            if let Some(owner) = moving.ordered.pop_first() {
                if let Err(reason) =
                    rig.command(BeginMove { owner: owner.clone(), to: "n2".into() })
                {
                    moving.still.remove(&owner);
                    return rig.command(EndMove { owner, result: Err(reason.into()) });
                }
                let ended = rig.command(StopForMove { owner: owner.clone() });
                moving.ended.extend(ended.ok().map(|ended| (owner, ended)));
            }
        }
        "HandOver" => {
            let Some(owner) = moving.still.pop_first() else { return };
            let begun = rig.command(BeginMove { owner: owner.clone(), to: "n2".into() });
            let result = begun.map(|begun| {
                rig.command(HandOver { owner: owner.clone(), plan: begun.plan });
                Vec::new()
            });
            rig.command(EndMove { owner, result: result.map_err(Into::into) });
        }
        "EndMove" => {
            moving.still.remove(&owner);
            moving.ended.remove(&owner);
            rig.command(EndMove { owner, result: Err(TransferError::Cancelled) });
        }
        "MoveRejected" => rig.command(MoveRejected { owner, to }),
        "PublishAlerts" => {
            let (name, subject) = ("NodeDown".into(), to);
            let sent = telemetry::alerts::Notification { name, subject, ..Default::default() };
            let key = format!("w/n1/{}", sent.subject);
            rig.command(PublishAlerts { records: [(key, sent.encode())].into() });
            assert_eq!(
                crate::node::metrics::published_alerts(rig.cluster()),
                [("n1".into(), sent)]
            );
        }
        "Report" => rig
            .command(Report { about: "monitor", event: Event::MonitorTaskRecovered { task: to } }),
        "ReportChange" => {
            rig.command(ReportChange { change: Change { what: to, ..Change::default() } })
        }
        "ReportReplica" => {
            let report = sched::volume::ReplicaReport { epoch, primary: to, ..Default::default() };
            rig.command(ReportReplica {
                set: epoch,
                owner,
                report: rng.random::<bool>().then_some(report),
            });
        }
        "ReportComparison" => rig.command(ReportComparison { set: epoch, at_ms: epoch }),
        "BeginConversion" => {
            rig.command(BeginConversion { owner, epoch, replicates: rng.random() });
        }
        "ReportRetained" => rig.command(ReportRetained { bytes: [(owner.namespace, 1)].into() }),
        "AttachPool" => {
            drop(rig.command(AttachPool { pool: pool(Pool::ONLINE), contents: Default::default() }))
        }
        "ReportPool" => rig.command(ReportPool { pool: pool(Pool::OFFLINE) }),
        "ForgetPool" => drop(rig.command(ForgetPool { id: pool("").id, force: rng.random() })),
        "OldCopiesFound" => rig.command(OldCopiesFound { owners: vec![owner] }),
        "RunBeforeCopy" => {
            let (volume, argv, stdio) =
                ("data".into(), vec!["dump".into()], [null(), null(), null()]);
            let _ = rig.command(RunBeforeCopy { owner, volume, argv, stdio });
        }
        "EndCopy" => {
            let event = Event::VolumeCopied { pod, to: to.clone(), bytes: 1, paused_ms: None };
            let copied = LastCopy { at_ms: epoch, to, ..LastCopy::default() };
            let result =
                if rng.random() { Ok((copied, event)) } else { Err(TransferError::Cancelled) };
            rig.command(EndCopy { owner, volume: "data".into(), result });
        }
        "ReportVolume" => {
            rig.command(ReportVolume { owner, usage: Some(Default::default()), event: None })
        }
        "SetBackupTask" => {
            assert!(
                rig.command(SetBackupTask { mounts: rng.random::<bool>().then(Default::default) })
            );
        }
        "WriteBackupStatus" => {
            let key = records::backup::status_key("n1", app);
            rig.command(WriteBackupStatus { key, status: Some(Default::default()) });
        }
        "ForecastFailover" => drop(rig.command(ForecastFailover {})),
        "ForecastRacks" => drop(rig.command(ForecastRacks { forecast: Default::default() })),
        "PlanRebalance" => drop(rig.command(PlanRebalance { with_volumes: true })),
        "MovePod" => drop(rig.command(MovePod { claim, to })),
        "ReportLoad" => {
            let load = sched::autoscale::Load { cpu_milli: rng.random(), ..Default::default() };
            rig.command(ReportLoad { app: (namespace, app.into()), load });
        }
        "ContactSeeds" => rig.command(ContactSeeds { seeds: vec![([127, 0, 0, 1], 9).into()] }),
        "TiebreakerReplied" => rig.command(TiebreakerReplied {}),
        "Configure" => {
            rig.command(Configure { file: Default::default(), granted: Default::default() })
        }
        "ReportClock" => rig.command(ReportClock { skew: None }),
        // They need the real worker: see tools/tests/flock/diagnosis.rs.
        "FetchTool" | "CallWorker" => {}
        "SetDevices" => rig.command(SetDevices { inventory: Default::default() }),
        // It needs Quelea's PID 1 and a signed boot image.
        "StartUpgrade" | "ReportBoot" | "SetConditions" => {}
        other => panic!("{other} is not tried here"),
    }
    for _ in 0..rng.random_range(1..20) {
        moving.look(rig);
        rig.turn();
    }
}

fn check(rig: &Rig) {
    let kept: Vec<_> = rig.node.pods.iter().map(|(_, pod)| &pod.checkpoint).collect();
    let addresses: BTreeSet<_> = kept.iter().map(|kept| kept.addr.ip4).collect();
    assert_eq!(addresses.len(), kept.len(), "two pods have one address");
    let mut writers = BTreeSet::new();
    for (claim, pod) in &rig.machine.pods {
        let local = rig.node.pods.get(claim).expect("a pod that the node has forgotten");
        let record = local.record();
        if record.app == "kv" && pod.phase == PodPhase::Running {
            assert!(writers.insert(record.slot), "two pods write the files of kv.{}", record.slot);
        }
    }
    for claim in rig.peers["n2"].pods.values().filter(|claim| claim.spec.app == "kv") {
        let slot = claim.record.slot;
        assert!(writers.insert(slot), "here and on n2 a pod writes the files of kv.{slot}");
    }
}

#[test]
fn a_cancelled_move_does_not_report_a_running_pod_as_stopped() {
    let mut rig = Rig::new();
    rig.run(&kv("")).unwrap();
    rig.until("it runs", |rig| rig.pods().iter().any(|pod| pod.ready));
    let owner = Owner { namespace: "default".into(), app: "kv".into(), slot: 0 };
    let refused = rig.command(StopForMove { owner }).unwrap_err();
    assert_eq!(refused.to_string(), "the move of the volumes of kv.0 was cancelled");
    rig.settle();
    assert!(rig.pod("kv.0").asked.is_empty());
}

#[test]
fn any_commands_in_any_order() {
    for seed in 0..4 {
        println!("seed {seed}");
        let mut rng = StdRng::seed_from_u64(seed);
        let mut rig = Rig::new();
        rig.peer("n2", &[]);
        for app in APPS {
            rig.run(&document(&mut rng, app).replace("replicas = 0", "replicas = 1")).unwrap();
        }
        rig.until("something runs", |rig| rig.pods().iter().any(|pod| pod.ready));
        let mut moving = Moves::default();
        for _ in 0..STEPS {
            let moves = ["MoveFiles", "StopForMove", "HandOver"];
            let names = if rng.random_ratio(1, 3) { &moves[..] } else { ALL };
            let name = *names.choose(&mut rng).unwrap();
            println!("  {name}");
            run_random(name, &mut rig, &mut rng, &mut moving);
            check(&rig);
        }
        for slot in 0..2 {
            let owner = Owner { namespace: "default".into(), app: "kv".into(), slot };
            rig.command(EndMove { owner, result: Err(TransferError::AgentStopping) });
        }
        rig.command(SetAvailability::of("")).unwrap();
        for app in APPS {
            let _ = rig.put(&format!("s/default/{app}"), None);
        }
        rig.until("all has ended", |rig| {
            check(rig);
            rig.pods().is_empty() && rig.machine.pods.is_empty() && rig.peers["n2"].pods.is_empty()
        });
    }
}
