//! Gives network cards their settings, and puts back those that are no longer wanted.

use abi::network::{CARDS_DIR, CardSetting};

use super::super::console::log;
use super::ethtool::{self, Field, Refusal};
use super::layout::Device;
use super::links::Link;
use super::{replace, settings};

/// The private flags that keep Intel's firmware from consuming LLDP frames: of i40e, and of ice.
const PASS_LLDP: [(&str, u32); 2] = [("disable-fw-lldp", 1), ("fw-lldp-agent", 0)];

#[derive(Debug, thiserror::Error)]
#[error("cannot set {setting} of {port}: {refusal}")]
pub(super) struct CardError {
    port: String,
    setting: String,
    refusal: Refusal,
}

/// Leaves exactly the settings of `devices` changed. After a failure it goes on, and returns the
/// first.
pub(super) fn apply(ports: &[Link], devices: &[Device]) -> Result<(), CardError> {
    let mut result = Ok(());
    for Link { name, .. } in ports {
        let device = devices.iter().find(|it| it.name == *name);
        let outcome = apply_to(name, device.map_or(&[], |it| &it.interface.card));
        result = result.and(outcome);
    }
    result
}

fn apply_to(port: &str, settings: &[CardSetting]) -> Result<(), CardError> {
    let mut first_error = None;
    let mut fail = |CardSetting { group, name, .. }: &CardSetting, refusal| {
        let setting = format!("{group}.{name}");
        first_error.get_or_insert(CardError { port: port.into(), setting, refusal });
    };
    let defaults = PASS_LLDP.map(|(name, value)| CardSetting::new("private-flags", name, value));
    let mut wanted: Vec<(Field, &CardSetting)> = Vec::new();
    for (at, setting) in defaults.iter().chain(settings).enumerate() {
        match ethtool::fields(port, setting) {
            Ok(fields) => wanted.extend(fields.into_iter().map(|field| (field, setting))),
            Err(_) if at < defaults.len() => {}
            Err(refusal) => fail(setting, refusal),
        }
    }
    // They are in a file, because this process may be restarted.
    let path = settings::run(CARDS_DIR).join(port);
    let mut originals = parse(&std::fs::read_to_string(&path).unwrap_or_default());
    for (field, _) in &wanted {
        if !originals.iter().any(|it| it.is_at(field)) {
            originals.extend(ethtool::read(port, *field));
        }
    }
    // A later field overrides an earlier one.
    let all = Vec::from_iter(originals.iter().copied().chain(wanted.iter().map(|it| it.0)));
    let mut commands = Vec::new();
    for Field { command, .. } in &all {
        if commands.contains(command) {
            continue;
        }
        commands.push(*command);
        let Err(errno) = ethtool::write(port, *command, &all) else { continue };
        match wanted.iter().rfind(|it| it.0.command == *command && !defaults.contains(it.1)) {
            Some((_, setting)) => fail(setting, errno.into()),
            None => log!("net: {port} has refused a default setting: {errno}"),
        }
    }
    for setting in settings {
        let mut own = wanted.iter().filter(|it| it.1 == setting).peekable();
        if own.peek().is_some() && own.all(|it| ethtool::is_inactive(port, &it.0)) {
            fail(setting, Refusal::Fixed);
        }
    }
    originals.retain(|old| wanted.iter().any(|it| it.0.is_at(old)));
    if !all.is_empty() {
        let line = |it: &Field| format!("{} {} {} {}\n", it.command, it.word, it.mask, it.value);
        let _ = replace(&path, &String::from_iter(originals.iter().map(line)));
    }
    first_error.map_or(Ok(()), Err)
}

fn parse(text: &str) -> Vec<Field> {
    let field = |line: &str| {
        let mut numbers = line.split(' ').map(|word| word.parse().ok());
        let mut next = || numbers.next().flatten();
        Some(Field { command: next()?, word: next()?, mask: next()?, value: next()? })
    };
    text.lines().filter_map(field).collect()
}
