//! Settings that operators give to nodes by `quelea node set`.

use compact::BTreeMap;

sched::tagged! {
    /// The body of `g/node_settings/<target>`. The target is `all`, or a label as `KEY=VALUE`.
    pub struct NodeSettings("node settings", max 15_000) {
        /// TOML values by their dotted key, such as `capacity.pods`.
        1 => values: BTreeMap<String, String>,
        _ => unknown,
    }
}

impl NodeSettings {
    /// The feature of the nodes that apply these records.
    pub const FEATURE: &str = "settings";
    /// The target that every node matches.
    pub const ALL: &str = "all";

    /// The targets that a node with these labels matches. A later one overrides an earlier one.
    #[must_use]
    pub fn targets(labels: &BTreeMap<String, String>) -> Vec<String> {
        let others = labels.iter().filter(|(key, _)| *key != "node");
        let labels = others.chain(labels.get_key_value("node"));
        let labels = labels.map(|(key, value)| format!("{key}={value}"));
        std::iter::once(Self::ALL.to_owned()).chain(labels).collect()
    }
}
