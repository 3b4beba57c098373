//! Node settings from `quelea node set` and `rack.toml`, laid over `node.toml`. No IO.
//!
//! A setting is a dotted key of `node.toml` with a TOML value, `sysctl.NAME` or `sysfs.PATH`.

use compact::BTreeMap;
use toml::{Table, Value};

use crate::config::{ConfigError, NodeFile};

/// TOML values by dotted key.
pub type Values = BTreeMap<String, String>;

/// What a key takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    /// A number, a size or a truth value.
    Scalar,
    Text,
    List,
    /// A list to which each source adds.
    Union,
}

/// The keys, without those of grants and sysctls.
const KEYS: [(&str, Shape); 17] = [
    ("auto_rebalance", Shape::Scalar),
    ("bgp.asn", Shape::Scalar),
    ("bgp.peer_asn", Shape::Scalar),
    ("bgp.peers", Shape::List),
    ("capacity.cpu", Shape::Scalar),
    ("capacity.memory_mib", Shape::Scalar),
    ("capacity.pods", Shape::Scalar),
    ("capacity.disk_class", Shape::Text),
    ("images.unused_hours", Shape::Scalar),
    ("images.max_mib", Shape::Scalar),
    ("images.second_copies", Shape::Scalar),
    ("log_level", Shape::Text),
    ("pod_mtu", Shape::Scalar),
    ("power_button_seconds", Shape::Scalar),
    ("registry.proxy", Shape::Text),
    ("registry.no_proxy", Shape::List),
    ("tiebreakers", Shape::List),
];
/// The prefix of the keys of files in `/sys`.
pub const SYSFS: &str = "sysfs.";
/// The kernel does not let these change back.
const ONE_WAY_SYSCTLS: [&str; 2] = ["kernel.modules_disabled", "kernel.kexec_load_disabled"];

/// Why settings are refused.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SettingError {
    /// The key is unknown, or only `node.toml` can have it.
    #[error(
        "no node setting {0}: use {keys}, sysctl.NAME, sysfs.PATH (below block, bus, class, devices, \
         kernel.mm or module), or grants[.namespace.NAME] followed by \
         .host_access, .host_paths, .host_tools, .devices.NAME, .interfaces.NAME or .seccomp.NAME",
        keys = KEYS.map(|(key, _)| key).join(", ")
    )]
    Key(String),
    /// The value does not fit the key.
    #[error("invalid value of {key}: {reason}")]
    Value { key: String, reason: String },
    /// A grant that stays must not look revoked.
    #[error("{0} is not set for this target; see `quelea node settings`, and the node's node.toml")]
    NotSet(String),
    /// The settings contradict each other or `node.toml`.
    #[error(transparent)]
    Combination(#[from] ConfigError),
}

/// What a key takes, if it exists.
pub fn shape(key: &str) -> Result<Shape, SettingError> {
    let of_grant = |parts: &[&str]| match parts {
        ["host_access" | "host_paths" | "host_tools"] => Some(Shape::Union),
        ["devices", name] if identity::name_is_valid(name) => Some(Shape::List),
        ["interfaces" | "seccomp", name] if !name.is_empty() => Some(Shape::Text),
        _ => None,
    };
    // As in sysctl(8), a slash stands for the dot in the name of an interface.
    let is_sysctl_part = |part: &&str| {
        part.starts_with(|c: char| c.is_ascii_alphanumeric())
            && part.chars().all(|c| c.is_ascii_alphanumeric() || "_-/".contains(c))
    };
    let shape = match Vec::from_iter(key.split('.')).as_slice() {
        ["grants", "namespace", _, rest @ ..] | ["grants", rest @ ..] => of_grant(rest),
        ["sysctl", rest @ ..] => {
            (rest.len() > 1 && rest.iter().all(is_sysctl_part)).then_some(Shape::Text)
        }
        // Elsewhere a write suspends the machine, or changes its firmware or its cgroups.
        ["sysfs", "kernel", "mm", rest @ ..]
        | ["sysfs", "block" | "bus" | "class" | "devices" | "module", rest @ ..] => {
            let is_part = |part: &&str| is_sysctl_part(&&*part.replace(['*', ':'], "a"));
            (!rest.is_empty() && rest.iter().all(is_part)).then_some(Shape::Text)
        }
        _ => KEYS.iter().find(|(own, _)| *own == key).map(|(_, shape)| *shape),
    };
    shape.ok_or_else(|| SettingError::Key(key.into()))
}

/// The settings in a table of `rack.toml`.
#[must_use]
pub fn flatten(table: &Table) -> Values {
    let mut values = Values::new();
    for (key, value) in table {
        match value {
            Value::Table(inner) => {
                for (rest, value) in flatten(inner) {
                    values.insert(format!("{key}.{rest}"), value);
                }
            }
            value => drop(values.insert(key.clone(), value.to_string())),
        }
    }
    values
}

/// Applies `KEY=VALUE`, `KEY-`, or for lists `KEY+=ITEMS` and `KEY-=ITEMS`. Items are separated by
/// commas, or are a TOML array.
pub fn change(values: &mut Values, argument: &str) -> Result<(), SettingError> {
    let (left, text) = argument.split_once('=').map_or((argument, None), |(a, b)| (a, Some(b)));
    let (key, operator) = left.split_at(left.trim_end_matches(['+', '-']).len());
    let invalid = |reason: &str| SettingError::Value { key: key.into(), reason: reason.into() };
    if (operator, text) == ("-", None) && values.remove(key).is_some() {
        return Ok(());
    }
    let items = |text: &str| match text.parse() {
        Ok(Value::Array(items)) => items,
        _ => text.split(',').filter(|it| !it.is_empty()).map(Value::from).collect(),
    };
    let value: Value = match (shape(key)?, operator, text) {
        (_, "-", None) => return Err(SettingError::NotSet(key.into())),
        (Shape::Scalar, "", Some(text)) => text.parse().unwrap_or_else(|_| text.into()),
        (Shape::Text, "", Some(text)) => {
            text.parse().ok().filter(Value::is_str).unwrap_or(text.into())
        }
        (Shape::List | Shape::Union, "", Some(text)) => items(text).into(),
        (Shape::List | Shape::Union, "+" | "-", Some(text)) => {
            let (mut all, given) = (items(values.get(key).map_or("", String::as_str)), items(text));
            if operator == "-" && !given.iter().all(|it| all.contains(it)) {
                return Err(SettingError::NotSet(format!("{text} in {key}")));
            }
            all.retain(|it| !given.contains(it));
            all.extend(given.into_iter().filter(|_| operator == "+"));
            if all.is_empty() {
                values.remove(key);
                return Ok(());
            }
            all.into()
        }
        _ => return Err(invalid("expected KEY=VALUE or KEY-, and for a list also += or -=")),
    };
    values.insert(key.into(), value.to_string());
    Ok(())
}

/// Checks settings without a node.
pub fn check(values: &Values) -> Result<(), SettingError> {
    for (key, value) in values {
        shape(key)?;
        match Settings::merge(&NodeFile::default(), &[(key, value)]) {
            Err(SettingError::Combination(error)) => {
                return Err(SettingError::Value { key: key.clone(), reason: error.to_string() });
            }
            other => drop(other?),
        }
    }
    Settings::merge(&NodeFile::default(), &Vec::from_iter(values)).map(drop)
}

/// All that applies to one node.
#[derive(Clone, Debug)]
pub struct Settings {
    /// `node.toml` with the settings in it.
    pub file: NodeFile,
    /// By name, such as `vm.swappiness`. The values of sysfs are among them, by their whole keys.
    pub sysctls: BTreeMap<String, String>,
}

impl Settings {
    /// Applies keys and values in their order. Keys of later builds are passed over.
    pub fn merge(file: &NodeFile, values: &[(&String, &String)]) -> Result<Self, SettingError> {
        let mut table = Table::try_from(file).map_err(ConfigError::Encode)?;
        let mut sysctls = BTreeMap::new();
        for (key, text) in values {
            let Ok(shape) = shape(key) else { continue };
            let invalid =
                |reason: &str| SettingError::Value { key: (*key).clone(), reason: reason.into() };
            let value: Value = text.parse().map_err(|_| invalid("it is not TOML"))?;
            let of_sysfs = key.starts_with(SYSFS).then_some(key.as_str());
            let Some(name) = key.strip_prefix("sysctl.").or(of_sysfs) else {
                insert(&mut table, key, value, shape);
                continue;
            };
            let text = match value {
                _ if ONE_WAY_SYSCTLS.contains(&name) => {
                    return Err(invalid("it could not be reverted, and would prevent upgrades"));
                }
                Value::Integer(number) => number.to_string(),
                Value::String(text) if !text.contains('\n') => text,
                _ => return Err(invalid("expected a number or one line of text")),
            };
            sysctls.insert(name.to_owned(), text);
        }
        let text = table.to_string();
        // The lines of this text would mean nothing to an operator.
        toml::from_str::<NodeFile>(&text)
            .map_err(|error| ConfigError::Toml { report: error.message().into() })?;
        Ok(Self { file: NodeFile::parse(&text)?, sysctls })
    }
}

fn insert(table: &mut Table, key: &str, value: Value, shape: Shape) {
    if let Some((first, rest)) = key.split_once('.') {
        if let Value::Table(inner) = table.entry(first).or_insert_with(|| Table::new().into()) {
            insert(inner, rest, value, shape);
        }
        return;
    }
    match (table.get_mut(key), value) {
        (Some(Value::Array(all)), Value::Array(more)) if shape == Shape::Union => {
            all.retain(|it| !more.contains(it));
            all.extend(more);
        }
        (_, value) => drop(table.insert(key.into(), value)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn values(text: &str) -> Values {
        flatten(&text.parse().unwrap())
    }

    #[test]
    fn later_values_win_and_host_paths_add_up() {
        let own = "capacity = { pods = 5, cpu = 2 }\ngrants.host_paths = ['/a']";
        let first = values("capacity.pods = 6\ngrants.host_paths = ['/b']\nlater.key = 1");
        let second = values("capacity.pods = 7\nsysctl = { 'vm.swappiness' = 1 }");
        let all = Vec::from_iter(first.iter().chain(&second));
        let Settings { file, sysctls } =
            Settings::merge(&NodeFile::parse(own).unwrap(), &all).unwrap();
        assert_eq!((file.capacity.pods, file.capacity.cpu), (Some(7), Some(2.0)));
        assert_eq!(file.grants.host_paths, ["/a", "/b"].map(std::path::PathBuf::from));
        assert_eq!(sysctls, [("vm.swappiness".into(), "1".into())].into());
    }

    #[test]
    fn arguments_change_values() {
        let mut all = Values::new();
        let line = "capacity.pods=3 capacity.memory_mib=2Gi capacity.disk_class=7200 tiebreakers= \
                    grants.host_paths+=/a,/b grants.host_paths+=['/c,d'] grants.host_paths-=/a \
                    capacity.pods-";
        line.split(' ').for_each(|argument| change(&mut all, argument).unwrap());
        let expected = "capacity = { memory_mib = '2Gi', disk_class = '7200' }\n\
                        tiebreakers = []\ngrants.host_paths = ['/b', '/c,d']";
        assert_eq!(all, values(expected));
        check(&all).unwrap();
        for wrong in
            ["capacity.pods-", "capacity.pods", "capacity.pods+=1", "grants.host_paths-=/a"]
        {
            assert!(change(&mut all, wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_mistake_names_its_key() {
        for (text, expected) in [
            ("state = '/tmp'", "no node setting state"),
            ("remote_settings = true", "no node setting"),
            ("sysctl = { 'vm.//.x' = 1 }", "no node setting"),
            ("log_level = 'loud'", "expected one of `error`, `warn`, `info`, `debug`"),
            ("power_button_seconds = 0", "leave the key out for no limit"),
            ("pod_mtu = 1399", "from 1400 to 9900"),
            ("pod_mtu = 70000", "from 1400 to 9900"),
            ("auto_rebalance = 'often'", "expected true or false"),
            ("capacity.cpu = 'many'", "invalid value of capacity.cpu"),
            ("registry.proxy = 'socks5://a:1'", "invalid value of registry.proxy"),
            ("grants.devices.kvm = ['/etc/shadow']", "not a path below /dev"),
            ("sysctl.kernel.modules_disabled = 1", "could not be reverted"),
            ("grants = { host_paths = ['/a'], namespace.b.host_paths = ['/a/b'] }", "includes"),
        ] {
            let error = check(&values(text)).unwrap_err().to_string();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }

    #[test]
    fn sysfs_keys_stay_among_the_settings_of_devices() {
        for key in
            ["sysfs.block.sd*.queue.scheduler", "sysfs.bus.pci.devices.0000:3b:00/1.sriov_numvfs"]
        {
            assert_eq!(shape(key).unwrap(), Shape::Text, "{key}");
        }
        for key in ["sysfs.power.state", "sysfs.block.//.//.etc", "sysfs.kernel.x", "sysfs.block"] {
            assert!(shape(key).is_err(), "{key}");
        }
    }
}
