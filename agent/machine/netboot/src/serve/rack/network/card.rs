//! The table `ethtool` of a port in `rack.toml`.

use abi::network::CardSetting;
use compact::BTreeMap;
use serde::Deserialize;
use toml::{Spanned, Value};

use super::{Mistake, Text, mistake};

/// ethtool's own names of features, short and long, each with a pattern of the kernel's names.
const FEATURES: [(&str, &str, &str); 11] = [
    ("rx", "rx-checksumming", "rx-checksum"),
    ("tx", "tx-checksumming", "tx-checksum-*"),
    ("sg", "scatter-gather", "tx-scatter-gather*"),
    ("tso", "tcp-segmentation-offload", "tx-tcp*-segmentation"),
    ("gso", "generic-segmentation-offload", "tx-generic-segmentation"),
    ("gro", "generic-receive-offload", "rx-gro"),
    ("lro", "large-receive-offload", "rx-lro"),
    ("rxvlan", "rx-vlan-offload", "rx-vlan-hw-parse"),
    ("txvlan", "tx-vlan-offload", "tx-vlan-hw-insert"),
    ("ntuple", "ntuple-filters", "rx-ntuple-filter"),
    ("rxhash", "receive-hashing", "rx-hashing"),
];
/// In the order of their bits, from the second on.
const FEC_MODES: [&str; 5] = ["auto", "off", "rs", "baser", "llrs"];
const EXPECTED: &str = "`ethtool` takes features.NAME and private-flags.NAME (true or false), \
    rings.rx and .tx, channels.combined, .rx, .tx and .other (numbers), speed (Mbit/s), and fec \
    (auto, off, rs, baser or llrs)";

#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
pub(super) struct Ethtool(BTreeMap<Text, Value>);

/// A value with a float is refused, so equality is total where it matters.
impl Eq for Ethtool {}

impl Ethtool {
    /// These settings, with those of `under` where they say nothing.
    pub(super) fn over(self, mut under: Self) -> Self {
        for (key, mut value) in self.0 {
            if let (Value::Table(own), Some(Value::Table(mut all))) =
                (&mut value, under.0.remove(&key))
            {
                all.extend(std::mem::take(own));
                *own = all;
            }
            under.0.insert(key, value);
        }
        under
    }

    pub(super) fn settings(&self) -> Result<Vec<CardSetting>, Mistake> {
        let mut all = Vec::new();
        for (group, value) in &self.0 {
            match value.as_table() {
                Some(table) => {
                    for (name, value) in table {
                        all.push(setting(group, name, value)?);
                    }
                }
                None => all.push(setting(group, "", value)?),
            }
        }
        Ok(all)
    }
}

fn setting(key: &Spanned<String>, name: &str, value: &Value) -> Result<CardSetting, Mistake> {
    let group = key.get_ref().as_str();
    let number = value.as_integer().and_then(|it| u32::try_from(it).ok());
    let is_name = !name.is_empty() && !name.contains(char::is_control);
    let (group, own, number) = match (group, name) {
        ("features" | "private-flags", _) if is_name => {
            let alias =
                FEATURES.iter().find(|it| group == "features" && [it.0, it.1].contains(&name));
            (group, alias.map_or(name, |it| it.2), value.as_bool().map(u32::from))
        }
        ("rings", "rx" | "tx") => (group, name, number.filter(|it| *it > 0)),
        ("channels", "rx" | "tx" | "other" | "combined") => (group, name, number),
        ("speed", "") => ("link", "speed", number.filter(|it| (10..=10_000_000).contains(it))),
        ("fec", "") => {
            let mode = FEC_MODES.iter().position(|it| value.as_str() == Some(it));
            (group, "mode", mode.map(|at| 2 << at))
        }
        _ => (group, name, None),
    };
    let dot = if name.is_empty() { "" } else { "." };
    let wrong = || mistake(key, format!("invalid {key}{dot}{name} = {value}: {EXPECTED}"));
    number.map(|number| CardSetting::new(group, own, number)).ok_or_else(wrong)
}
