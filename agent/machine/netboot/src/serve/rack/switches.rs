//! The table `[switches]` of `rack.toml`: the label `rack` by the name that LLDP reports.

use compact::BTreeMap;
use serde::{Deserialize, Deserializer, de::Error as _};

use super::WORD_BYTES_MAX;

/// In a rack's name, it stands for the switch's.
const SWITCH: &str = "{switch}";

/// Racks by the name of a switch, or by its start and `*`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Switches(BTreeMap<String, String>);

impl<'de> Deserialize<'de> for Switches {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let all = BTreeMap::<String, String>::deserialize(deserializer)?;
        for (switch, rack) in &all {
            if switch.trim_end_matches('*').contains('*') {
                return Err(D::Error::custom(format!("{switch:?} may have a * only at its end")));
            }
            records::check_named("rack", &rack.replace(SWITCH, "s")).map_err(D::Error::custom)?;
        }
        Ok(Self(all))
    }
}

impl Switches {
    /// By the switch's own entry, else by the longest start of its name.
    #[must_use]
    pub fn rack_of(&self, switch: &str) -> Option<String> {
        let starts = |(name, _): &(&String, _)| {
            name.strip_suffix('*').is_some_and(|it| switch.starts_with(it))
        };
        let by_start =
            || self.0.iter().filter(starts).max_by_key(|(name, _)| name.len()).map(|it| it.1);
        let plain = switch.replace(|c: char| !c.is_ascii_alphanumeric() && !"._".contains(c), "-");
        let mut rack = self.0.get(switch).or_else(by_start)?.replace(SWITCH, &plain);
        rack.truncate(rack.floor_char_boundary(WORD_BYTES_MAX));
        Some(rack).filter(|it| !it.is_empty())
    }
}
