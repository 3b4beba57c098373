//! What a named volume implies for an app's `[update]` and `[place]`.

use toml::Spanned;
use toml::de::DeValue;

use crate::spec::fields::{Cx, Table};
use crate::spec::{Amount, Kind, Spec};

/// The value of `key` in a top-level table that has been read already.
fn value<'a, 'i>(top: &Table<'a, 'i>, table: &str, key: &str) -> Option<&'a Spanned<DeValue<'i>>> {
    let entries = top.get(table)?.get_ref().as_table()?;
    entries.iter().find(|(name, _)| name.get_ref() == key).map(|(_, value)| value)
}

/// Lets an old and a new pod write to one named volume only if the spec sets `max_surge`: two
/// database servers on one directory destroy it.
pub(super) fn limit_surge(cx: &mut Cx<'_>, top: &Table<'_, '_>, spec: &mut Spec) {
    if value(top, "update", "max_surge").is_some() {
        return;
    }
    let Some((owner, _)) = spec.named_volumes().find(|(_, volume)| spec.writes(volume)) else {
        return;
    };
    spec.update.max_surge = Amount::Count(0);
    if let Some(value) = value(top, "update", "max_unavailable")
        && spec.update.max_unavailable.of(1) == 0
    {
        let message = format!(
            "with `max_unavailable = 0`, an old and a new pod would write to volume {owner} at \
             the same time"
        );
        let help = "if that is safe for this app, add max_surge = 1; otherwise remove \
                    `max_unavailable`, so that the old pod stops first";
        cx.error_help(value.span(), message, help);
    }
}

/// Reports constraints that keep replicas apart: all of them run on the volume's node.
pub(super) fn check_placement(cx: &mut Cx<'_>, top: &Table<'_, '_>, spec: &Spec) {
    // The others may be on network storage.
    let on_disk = spec.named_volumes().find(|(_, entry)| entry.class.is_none() && !entry.external);
    let Some((owner, _)) = on_disk.filter(|_| spec.kind == Kind::Service) else { return };
    let replicas = spec.scale.as_ref().map_or(spec.replicas, |scale| scale.max);
    let place = &spec.place;
    let avoids_itself = place.apart.iter().any(|entry| entry.selects(&spec.namespace, spec));
    let exceeds_skew = place.spread.iter().any(|spread| spread.hard && replicas > spread.max_skew);
    for (key, separates, remedy) in [
        ("unique", place.unique_host, "remove `unique`"),
        ("apart", avoids_itself, "remove the entry that selects this app"),
        ("spread", exceeds_skew, "set mode = \"soft\""),
    ] {
        if let Some(value) = value(top, "place", key).filter(|_| separates && replicas > 1) {
            let message = format!(
                "`{key}` in [place] cannot be met: all {replicas} replicas must run on the node \
                 that has volume {owner}"
            );
            let help = format!(
                "{remedy}, or give each replica its own volume: kind = \"local\". For a volume on \
                 network storage, name its `class`"
            );
            cx.refuse(value.span(), message, help);
        }
    }
}
