//! `quelea node inventory`.

use anyhow::Result;
use client::types::MachineDetail;
use compact::BTreeMap;
use sched::spec::Selector;

use crate::ops::context::Context;
use crate::ops::machine::inventory::{self, Entry};
use crate::output::{self, Column, Format, column, wide};

const COLUMNS: &[Column<Entry>] = &[
    column("NODE", |it| it.node.clone()),
    column("MODEL", |it| of(it, |it| format!("{} {}", it.vendor, it.model).trim().into())),
    column("SERIAL", |it| of(it, |it| it.serial.clone())),
    column("BMC", |it| of(it, |it| it.bmc.clone())),
    column("THREADS", |it| of(it, |it| it.cpu_threads.to_string())),
    column("MEMORY", |it| of(it, |it| output::bytes(it.memory_bytes))),
    column("DISKS", |it| of(it, |it| counted(it.disks.iter().map(|it| output::bytes(it.bytes))))),
    column("PORTS", |it| of(it, |it| counted(it.ports.iter().map(|it| it.driver.clone())))),
    column("SWITCH PORTS", |it| of(it, switch_ports)),
    wide("CPU", |it| of(it, |it| it.cpu.clone())),
    wide("FIRMWARE", |it| of(it, firmware)),
    wide("CARDS", |it| of(it, |it| counted(it.cards.values().cloned()))),
];

fn of(entry: &Entry, cell: fn(&MachineDetail) -> String) -> String {
    entry.machine.as_ref().map(cell).unwrap_or_default()
}

/// Such as `2 x igb, mlx5_core`.
fn counted(items: impl Iterator<Item = String>) -> String {
    let mut counts = BTreeMap::<String, usize>::new();
    items.for_each(|item| *counts.entry(item).or_default() += 1);
    let text = |(item, count)| if count == 1 { item } else { format!("{count} x {item}") };
    Vec::from_iter(counts.into_iter().map(text)).join(", ")
}

fn switch_ports(machine: &MachineDetail) -> String {
    let cabled = machine.ports.iter().filter(|it| !it.switch.is_empty());
    counted(cabled.map(|it| format!("{} {}", it.switch, it.switch_port)))
}

pub(super) fn firmware(machine: &MachineDetail) -> String {
    counted(machine.firmware.iter().map(|(part, version)| format!("{part} {version}")))
}

pub(super) async fn run(context: &Context, format: Format, only: Option<&Selector>) -> Result<()> {
    output::list(format, &inventory::list(context, only).await?, COLUMNS, |it| it.node.clone())
}
