//! `devices`: names that nodes grant, and counts of CDI (Container Device Interface) kinds.

use compact::Sort as _;
use toml::Spanned;

use super::name;
use crate::spec::fields::{Cx, Table};
use crate::spec::{Container, DEVICE_KINDS_MAX, DEVICE_NAMES_MAX, DEVICES_MAX, Spec};

/// The entries, sorted. A counted one is always `KIND=N`, so both spellings give one template.
pub(super) fn devices(cx: &mut Cx<'_>, table: &Table<'_, '_>) -> Vec<String> {
    let mut list: Vec<String> = Vec::new();
    for at in table.strings(cx, "devices").unwrap_or_default() {
        let (kind, count) = at.value.split_once('=').unwrap_or((&at.value, "1"));
        if name(&at.value) {
            list.push(at.value);
        } else if !is_cdi_kind(kind) {
            let message = format!("`{}` is not a valid device name: use a-z, 0-9 and -", at.value);
            let help = "use a name from [grants] devices in the nodes' node.toml, or a CDI kind \
                        and count: \"nvidia.com/gpu=1\"";
            cx.error_help(at.span, message, help);
        } else if list.iter().any(|entry| entry.split('=').next() == Some(kind)) {
            let help = format!("request several devices in one entry: \"{kind}=2\"");
            cx.error_help(at.span, format!("`devices` names `{kind}` twice"), help);
        } else if let Ok(count @ 1..=DEVICES_MAX) = count.parse() {
            list.push(format!("{kind}={count}"));
        } else {
            let message = format!("`{count}` is not a count of devices from 1 to {DEVICES_MAX}");
            let help = format!(
                "give a count, and the node picks free devices: \"{kind}=1\"; to choose the node, \
                 use `require` in [place]"
            );
            cx.error_help(at.span, message, help);
        }
    }
    list.stable_sort();
    list.dedup();
    if list.len() > DEVICE_NAMES_MAX {
        cx.error(table.span.clone(), format!("`devices` has more than {DEVICE_NAMES_MAX} entries"));
    }
    list
}

/// `vendor.com/class`. Both parts start with a letter and end with a letter or digit.
pub(in crate::spec) fn is_cdi_kind(text: &str) -> bool {
    let is_part = |part: &str| {
        part.len() <= 63
            && part.starts_with(|c: char| c.is_ascii_alphabetic())
            && part.ends_with(|c: char| c.is_ascii_alphanumeric())
            && part.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.'))
    };
    // Without the dot, `dev/kvm` would pass as a kind.
    let is_kind =
        |(vendor, class): (&str, &str)| vendor.contains('.') && is_part(vendor) && is_part(class);
    text.split_once('/').is_some_and(is_kind)
}

/// CDI adds files to an image's root file system, which a program of the host does not have.
pub(super) fn check_container(cx: &mut Cx<'_>, table: &Table<'_, '_>, container: &Container) {
    if container.exec.is_some()
        && let Some((kind, _)) = container.counted_devices().next()
    {
        let span = table.get("devices").map_or(table.span.clone(), Spanned::span);
        let message = format!(
            "a container with `exec` cannot request CDI devices such as GPUs \
                 (`{kind}`)"
        );
        let help = "run an image, or use a name that nodes grant in node.toml: [grants] devices";
        cx.error_help(span, message, help);
    }
}

/// Checks the bounds on the sum over all containers.
pub(super) fn check_pod(cx: &mut Cx<'_>, top: &Table<'_, '_>, spec: &Spec) {
    let devices = spec.devices();
    let (kinds, total) = (devices.len(), devices.values().sum::<u32>());
    if kinds > DEVICE_KINDS_MAX || total > DEVICES_MAX {
        let span = top.get("container").map_or(0..0, Spanned::span);
        let message = format!(
            "a pod has at most {DEVICES_MAX} CDI devices (such as GPUs) of {DEVICE_KINDS_MAX} \
             kinds; its containers ask for {total} of {kinds} kinds"
        );
        cx.error_help(span, message, "spread the work over more replicas or apps");
    }
}
