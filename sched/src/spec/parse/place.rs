//! `[place]`, `[update]`, `[disruption]` and `[partition]`.

use compact::BTreeMap;
use toml::de::{DeTable, DeValue};

use super::{DAY_MS, duration, label, name, required, selector_lint};
use crate::spec::fields::{At, Cx, Table};
use crate::spec::shape::ValueType;
use crate::spec::{
    AFFINITIES_MAX, Affinity, Amount, Canary, Disruption, Expr, Kind, OnFailure, Order,
    PRIORITY_MAX, Partition, PeerSelector, Place, REPLICAS_MAX, Spread, TAINT_PREFIX, Update,
    ValueError, keys, units,
};

pub(super) fn place(cx: &mut Cx<'_>, top: &Table<'_, '_>, kind: Kind) -> Place {
    let table = top.table(cx, "place", &keys::PLACE);
    let default_spread =
        || ["row", "rack"].map(|by| Spread { by: by.into(), max_skew: 1, hard: false });
    let Some(table) = table else {
        return Place { spread: default_spread().into(), ..Place::default() };
    };
    let mut require = Vec::new();
    for at in table.strings(cx, "require").unwrap_or_default() {
        match Expr::parse(&at.value) {
            Ok(expr) => {
                selector_lint::nodes(cx, &at, &expr);
                require.push(expr);
            }
            Err(error) => cx.error(at.span, error.to_string()),
        }
    }
    let spread = match table.tables(cx, "spread", &keys::SPREAD) {
        None => default_spread().into(),
        Some(tables) => tables.iter().filter_map(|t| spread(cx, t)).collect(),
    };
    let unique_host = unique_host(cx, &table);
    if kind == Kind::Daemon {
        for key in ["spread", "unique", "with", "apart"] {
            if let Some(value) = table.get(key) {
                cx.error(
                    value.span(),
                    format!("a daemon cannot have `{key}`: it runs once on every node"),
                );
            }
        }
    }
    Place {
        no_image_for: None,
        require,
        spread,
        unique_host,
        with: affinities(cx, &table, "with"),
        apart: affinities(cx, &table, "apart"),
        tolerate: tolerations(cx, &table),
        priority: table.number(cx, "priority", -PRIORITY_MAX, PRIORITY_MAX).unwrap_or(0),
    }
}

fn unique_host(cx: &mut Cx<'_>, table: &Table<'_, '_>) -> bool {
    if let Some(value) = table.get("unique")
        && let Some(by @ ("rack" | "row")) = value.get_ref().as_str()
    {
        let help = format!(
            "use anti-affinity to the app itself: apart = [{{ apps = \"NAME\", by = \"{by}\" }}]"
        );
        cx.error_help(value.span(), format!("`unique` in [place] cannot be `{by}`"), help);
        return false;
    }
    table.word(cx, "unique", &[("host", true), ("none", false)], &[]).unwrap_or(false)
}

/// `with` or `apart`: a list of selectors, each a string or `{ apps, by }`.
fn affinities(cx: &mut Cx<'_>, table: &Table<'_, '_>, key: &str) -> Vec<Affinity> {
    let Some(value) = table.get(key) else { return Vec::new() };
    let Some(items) = value.get_ref().as_array() else {
        table.wrong(cx, key, value, ValueType::MixedList);
        return Vec::new();
    };
    if items.len() > AFFINITIES_MAX {
        let message = format!("`{key}` in [place] has more than {AFFINITIES_MAX} entries");
        cx.error_help(
            value.span(),
            message,
            "give the apps a label and select by it: `tier == db`",
        );
        return Vec::new();
    }
    let section = if key == "with" { &keys::WITH } else { &keys::APART };
    let mut list = Vec::new();
    for item in items.iter() {
        let (apps, by) = match item.get_ref() {
            DeValue::String(text) => {
                (Some(At { value: text.to_string(), span: item.span() }), None)
            }
            DeValue::Table(entries) => {
                let entry = Table::new(cx, section, item.span(), entries);
                let by = entry.read(cx, "by", |text| {
                    let error = || ValueError::NodeLabel(text.to_owned());
                    label(text).then(|| text.to_owned()).ok_or_else(error)
                });
                (required(cx, &entry, "apps"), by.filter(|by| by != "host"))
            }
            _ => {
                table.wrong(cx, key, item, ValueType::MixedItem);
                continue;
            }
        };
        let apps = apps.and_then(|at| app_selector(cx, key, &at));
        list.extend(apps.map(|apps| Affinity { apps, by }));
    }
    list
}

/// A selector as in `[allow]`, except that `NAME` and `NAMESPACE/NAME` mean that app.
fn app_selector(cx: &mut Cx<'_>, key: &str, at: &At<String>) -> Option<PeerSelector> {
    let text = at.value.trim();
    let selector = match text.split_once('/') {
        None if name(text) => PeerSelector::parse(&format!("app == {text}")),
        Some((namespace, app)) if name(namespace) && name(app) => {
            PeerSelector::parse(&format!("app == {app} and namespace == {namespace}"))
        }
        _ => PeerSelector::parse(text),
    };
    match selector {
        Ok(selector @ PeerSelector::Apps(_)) => {
            selector_lint::apps(cx, at, &selector, &BTreeMap::new());
            return Some(selector);
        }
        Ok(_) => {
            let message = format!("`{key}` in [place] selects apps, not addresses or ports");
            cx.error_help(at.span.clone(), message, "write `cache`, `shop/cache` or `tier == db`");
        }
        Err(error) => cx.error(at.span.clone(), error.to_string()),
    }
    None
}

fn tolerations(cx: &mut Cx<'_>, table: &Table<'_, '_>) -> Vec<String> {
    let mut list = Vec::new();
    for at in table.strings(cx, "tolerate").unwrap_or_default() {
        let parts: Vec<&str> = at.value.splitn(2, '=').map(str::trim).collect();
        if let Some(bare) = at.value.strip_prefix(TAINT_PREFIX) {
            let message = format!(
                "`tolerate` in [place] expects taint names without the prefix `{TAINT_PREFIX}`"
            );
            cx.error_help(at.span, message, format!("write \"{bare}\""));
        } else if parts == ["*"] || parts.iter().all(|part| label(part)) {
            list.push(parts.join("="));
        } else {
            let help = "write `KEY`, `KEY=VALUE`, or `*` for every taint";
            cx.error_help(at.span, format!("`{}` is not a toleration", at.value), help);
        }
    }
    list
}

fn spread(cx: &mut Cx<'_>, table: &Table<'_, '_>) -> Option<Spread> {
    let by = required(cx, table, "by")?;
    if !label(&by.value) {
        cx.error(by.span, format!("`{}` is not a valid label", by.value));
        return None;
    }
    let max_skew = table.number(cx, "max_skew", 1, 1000).unwrap_or(1);
    let hard = table.word(cx, "mode", &[("hard", true), ("soft", false)], &[]).unwrap_or(false);
    Some(Spread { by: by.value, max_skew, hard })
}

/// Whether a container writes to a host directory or has a device. An old and a new pod could lock
/// each other out of those.
fn uses_host_exclusively(top: &Table<'_, '_>) -> bool {
    let text = |table: &DeTable<'_>, key: &str, wanted: &str| {
        entry(table, key).is_some_and(|value| value.as_str() == Some(wanted))
    };
    let volumes = top.get("volume").map(|value| tables(value.get_ref())).unwrap_or_default();
    let names = volumes.iter().filter(|volume| text(volume, "kind", "host"));
    let names: Vec<&str> = names.filter_map(|volume| entry(volume, "name")?.as_str()).collect();
    let containers = top.get("container").map(|value| tables(value.get_ref())).unwrap_or_default();
    containers.iter().any(|container| {
        let mounts = entry(container, "mounts").map(tables).unwrap_or_default();
        let writes = |mount: &&DeTable<'_>| {
            names.iter().any(|name| text(mount, "volume", name))
                && entry(mount, "read_only").and_then(DeValue::as_bool) != Some(true)
        };
        let devices = entry(container, "devices").and_then(DeValue::as_array);
        devices.is_some_and(|devices| !devices.is_empty()) || mounts.iter().any(writes)
    })
}

fn entry<'a, 'i>(table: &'a DeTable<'i>, key: &str) -> Option<&'a DeValue<'i>> {
    table.iter().find(|(name, _)| name.get_ref() == key).map(|(_, value)| value.get_ref())
}

fn tables<'a, 'i>(value: &'a DeValue<'i>) -> Vec<&'a DeTable<'i>> {
    let list = value.as_array().into_iter().flat_map(|list| list.iter());
    list.filter_map(|value| value.get_ref().as_table()).collect()
}

pub(super) fn update(cx: &mut Cx<'_>, top: &Table<'_, '_>, place: &Place) -> Update {
    let table = top.table(cx, "update", &keys::UPDATE);
    let none = |a: Amount| matches!(a, Amount::Count(0) | Amount::Percent(0));
    let default = Update {
        max_unavailable: Amount::Percent(10),
        max_surge: if uses_host_exclusively(top) { Amount::Count(0) } else { Amount::Percent(10) },
        watch_ms: 10_000,
        ready_within_ms: 5 * 60_000,
        on_failure: OnFailure::Undo,
        canary: None,
        paused: false,
    };
    let Some(table) = table else { return default };
    let words = [("undo", OnFailure::Undo), ("pause", OnFailure::Pause)];
    let within = duration(cx, &table, "ready_within", 100, DAY_MS);
    let watch_ms = duration(cx, &table, "watch", 0, DAY_MS).unwrap_or(default.watch_ms);
    let canary = table.table(cx, "canary", &keys::CANARY).map(|canary| Canary {
        replicas: canary.number(cx, "replicas", 1, REPLICAS_MAX).unwrap_or(1),
        bake_ms: duration(cx, &canary, "bake", 0, DAY_MS).unwrap_or(watch_ms),
    });
    let max_unavailable = amount(cx, &table, "max_unavailable").unwrap_or(default.max_unavailable);
    // `max_unavailable = 0` implies that two pods may run at once.
    let surge = if none(max_unavailable) { Amount::Percent(10) } else { default.max_surge };
    let update = Update {
        max_unavailable,
        max_surge: amount(cx, &table, "max_surge").unwrap_or(surge),
        watch_ms,
        ready_within_ms: within.unwrap_or(default.ready_within_ms),
        on_failure: table.word(cx, "on_failure", &words, &[]).unwrap_or_default(),
        canary,
        paused: false,
    };
    if none(update.max_unavailable) && none(update.max_surge) {
        let message = "`max_unavailable` and `max_surge` cannot both be 0: no pod could be updated";
        cx.error(table.span.clone(), message);
    }
    if none(update.max_unavailable) && place.unique_host {
        let message = "`unique = \"host\"` with `max_unavailable = 0` blocks updates unless a \
             node without a pod of the app is available";
        cx.error_help(table.span.clone(), message, "set max_unavailable = 1");
    }
    update
}

pub(super) fn ordered(cx: &mut Cx<'_>, top: &Table<'_, '_>, kind: Kind) -> Order {
    let words = [("never", Order::Never), ("updates", Order::Updates), ("always", Order::Always)];
    if let Some(value) = top.get("ordered").filter(|_| kind != Kind::Service) {
        cx.error_help(value.span(), "only a service can be `ordered`", "remove `ordered`");
    }
    top.word(cx, "ordered", &words, &[]).unwrap_or_default()
}

pub(super) fn disruption(cx: &mut Cx<'_>, top: &Table<'_, '_>, kind: Kind) -> Option<Disruption> {
    let table = top.table(cx, "disruption", &keys::DISRUPTION)?;
    let (message, help) = match (table.get("max_unavailable"), table.get("min_available")) {
        _ if kind != Kind::Service => {
            ("only a service can have [disruption]", "remove the [disruption] table")
        }
        (Some(_), None) => {
            return amount(cx, &table, "max_unavailable").map(Disruption::MaxUnavailable);
        }
        (None, Some(_)) => {
            return amount(cx, &table, "min_available").map(Disruption::MinAvailable);
        }
        _ => (
            "[disruption] needs exactly one of `max_unavailable` and `min_available`",
            "for example: max_unavailable = 1",
        ),
    };
    cx.error_help(table.span.clone(), message, help);
    None
}

fn amount(cx: &mut Cx<'_>, table: &Table<'_, '_>, key: &str) -> Option<Amount> {
    if table.get(key).is_some_and(|v| v.get_ref().as_integer().is_some()) {
        let n = table.number(cx, key, 0, REPLICAS_MAX)?;
        return Some(Amount::Count(n));
    }
    table.read(cx, key, units::amount)
}

pub(super) fn partition(cx: &mut Cx<'_>, top: &Table<'_, '_>, kind: Kind) -> Partition {
    /// What cannot be taken back waits this long. Spanning tree takes up to 50 s to repair a link.
    const GRACE_MS: u64 = 60_000;

    let replace_after_ms = if matches!(kind, Kind::Job | Kind::Cron) { GRACE_MS } else { 0 };
    let Some(table) = top.table(cx, "partition", &keys::PARTITION) else {
        return Partition { replace_after_ms, reset_after_ms: GRACE_MS, duplicates: true };
    };
    let replace_after_ms =
        duration(cx, &table, "replace_after", 0, DAY_MS).unwrap_or(replace_after_ms);
    let reset_after_ms = duration(cx, &table, "reset_after", 0, DAY_MS).unwrap_or(GRACE_MS);
    let duplicates = table.boolean(cx, "duplicates").unwrap_or(true);
    table.word(cx, "minority", &[("keep", ())], &["stop"]);
    table.word(cx, "reconcile", &[("oldest", ())], &["newest"]);
    Partition { replace_after_ms, reset_after_ms, duplicates }
}

#[cfg(test)]
mod tests {
    use super::Amount;
    use crate::spec::Spec;

    fn surge(volume: &str, container: &str, update: &str) -> Amount {
        let text = format!(
            "app = \"db\"\n[[volume]]\nname = \"data\"\n{volume}\n[update]\n{update}\n[[container]]\nname = \"c\"\nimage = \"db\"\n{container}"
        );
        let spec = Spec::parse(&text, "db.toml").unwrap_or_else(|d| panic!("{}", d[0]));
        spec.update.max_surge
    }

    #[test]
    fn host_directory_or_device_disables_surge() {
        let share = Amount::Percent(10);
        let host = "kind = \"host\"\npath = \"/srv/db\"";
        let writes = "mounts = [{ volume = \"data\", path = \"/data\" }]";
        let reads = "[[container.mounts]]\nvolume = \"data\"\npath = \"/data\"\nread_only = true";
        assert_eq!(surge(host, writes, ""), Amount::Count(0));
        assert_eq!(surge(host, reads, ""), share);
        assert_eq!(surge("size = \"1Mi\"", writes, ""), share);
        assert_eq!(surge("size = \"1Mi\"", "devices = [\"tty\"]", ""), Amount::Count(0));
        // An explicit budget overrides the default.
        assert_eq!(surge(host, writes, "max_surge = 1"), Amount::Count(1));
        assert_eq!(surge(host, writes, "max_unavailable = 0"), share);
    }
}
