//! The agent's background tasks (ADR 032): which a node has, and how their health is reported.

mod alerts;
pub(crate) mod courier;
mod devices;
mod event_copies;
pub(crate) mod health;
mod heartbeat;
mod history;
mod housekeeping;
mod load;
mod logs;
mod peers;
mod settings;
mod tiebreaker;

use std::sync::Arc;
use std::time::Duration;

use rustls::ClientConfig;
use tasks::Driver;
use tokio::runtime::Handle;

use self::courier::Courier;
use crate::features::{Storage, has};
use crate::node::backups::Backups;
use crate::node::{Cluster, Limits, Machine, Node, Outbox, Part as _, Volumes};
use crate::state::ServerState;
use crate::{backups, machine};

const TICK: Duration = Duration::from_secs(telemetry::ring::STEP_S);

/// Starts the node's tasks. Their first runs wait for the core thread's loop.
pub(crate) fn start(runtime: Handle, node: &Node, shared: &ServerState, tls: &Arc<ClientConfig>) {
    let shared = &ServerState { core: shared.core.patient(), ..shared.clone() };
    let driver = Driver::new(runtime, shared.monitor.tasks.clone(), health::observer(shared));
    let cluster = Cluster::of(node);
    let (config, http) = (&cluster.config, Arc::new(courier::http_client(cluster)));
    let settings = || cluster.triggers.monitor_settings.subscribe();
    let courier = || Courier::new(shared, http.clone(), tls.clone());

    driver.add(Box::new(alerts::AlertSender::new(shared, courier(), settings())));
    driver.add(Box::new(heartbeat::Heartbeat::new(shared, courier(), settings())));
    driver.add(Box::new(housekeeping::HeapTrimmer));
    driver.add(Box::new(peers::PeerCheck::new(shared, tls.clone())));
    // The other tasks need pods, or a state disk that works.
    if Machine::of(node).in_maintenance() {
        return;
    }
    let events = Outbox::of(node).events().subscribe();
    driver.add(Box::new(devices::DeviceScanner::new(shared)));
    driver.add(Box::new(event_copies::EventCopier::new(shared, tls.clone(), events)));
    driver.add(Box::new(history::Recorder::new(shared)));
    driver.add(Box::new(housekeeping::LogRetention::new(config, Limits::of(node))));
    driver.add(Box::new(load::LoadMeter::new(shared, cluster.triggers.autoscaled_app.subscribe())));
    driver.add(Box::new(logs::LogForwarder::new(shared, http.clone(), settings())));
    if has(Storage) {
        driver
            .add(Box::new(backups::Scheduler::new(shared, Backups::of(node).changed.subscribe())));
        driver.add(Box::new(crate::pools::PoolCheck(shared.clone())));
        let mounts = Volumes::of(node).mounts_changed.subscribe();
        driver.add(Box::new(crate::volume::usage::UsageMeter::new(shared.core.clone(), mounts)));
    }
    // The first pull may come before the first run of the next task.
    shared.puller.set_proxy(config.registry.proxy());
    let changes = cluster.triggers.node_settings.subscribe();
    driver.add(Box::new(settings::SettingsTask::new(shared, http, changes)));
    driver.add(Box::new(tiebreaker::Prober::new(shared, cluster)));
    let boot = shared.machine.boot();
    // Only a machine that Quelea boots has these facts.
    if !boot.state.is_empty() {
        driver.add(Box::new(machine::health::HardwareCheck::new(shared, &boot)));
        if boot.state == "disk" {
            driver.add(Box::new(machine::disk_upkeep::DiskUpkeep::new(shared)));
        }
        driver.add(Box::new(machine::watch::MachineCheck::new(shared, boot)));
    }
}
