//! A container's user, groups, capabilities, sysctls and seccomp filter.

use compact::Sort as _;
use toml::Spanned;
use toml::de::DeValue;

use super::name;
use crate::spec::fields::{Cx, Table};
use crate::spec::{Profile, ValueError};

/// The capabilities that a spec may give a container, without `CAP_`: all of them act inside the
/// pod's own user namespace only.
const CAPS: [&str; 15] = [
    "CHOWN",
    "DAC_OVERRIDE",
    "DAC_READ_SEARCH",
    "FOWNER",
    "FSETID",
    "KILL",
    "NET_ADMIN",
    "NET_BIND_SERVICE",
    "NET_RAW",
    "SETFCAP",
    "SETGID",
    "SETPCAP",
    "SETUID",
    "SYS_CHROOT",
    "SYS_PTRACE",
];

/// Capabilities that the kernel checks in the initial user namespace, so they have no effect in a
/// pod; each with its alternative.
const CAPS_WITHOUT_EFFECT: [(&str, &str); 7] = [
    ("AUDIT_WRITE", "remove the capability: programs that write to the audit log work without it"),
    ("IPC_LOCK", "use rlimits = { memlock = \"unlimited\" }"),
    ("IPC_OWNER", "remove the capability, and set the IPC object's permissions instead"),
    ("LEASE", "remove the capability: a process can take leases on its own files without it"),
    ("LINUX_IMMUTABLE", "use read_only = true on the container or on a mount"),
    ("MKNOD", "use devices = [\"NAME\"], with a device that the nodes grant in node.toml"),
    (
        "SYS_NICE",
        "use `cpu` for the container's CPU share, and rlimits = { nice = 30 } to let it raise the \
         priority of its processes",
    ),
];

/// Capabilities that affect the whole machine. Only `host_access` gives them.
const HOST_CAPS: [&str; 19] = [
    "AUDIT_CONTROL",
    "AUDIT_READ",
    "BLOCK_SUSPEND",
    "BPF",
    "CHECKPOINT_RESTORE",
    "MAC_ADMIN",
    "MAC_OVERRIDE",
    "NET_BROADCAST",
    "PERFMON",
    "SYSLOG",
    "SYS_ADMIN",
    "SYS_BOOT",
    "SYS_MODULE",
    "SYS_PACCT",
    "SYS_RAWIO",
    "SYS_RESOURCE",
    "SYS_TIME",
    "SYS_TTY_CONFIG",
    "WAKE_ALARM",
];

/// Whether a capability (without `CAP_`) is refused only because it does nothing in a pod.
#[must_use]
pub fn is_cap_without_effect(cap: &str) -> bool {
    CAPS_WITHOUT_EFFECT.iter().any(|(name, _)| *name == cap)
}

/// Whether Linux has a capability of this name (without `CAP_`).
#[must_use]
pub fn is_capability(cap: &str) -> bool {
    CAPS.contains(&cap) || is_cap_without_effect(cap) || is_host_capability(cap)
}

pub(in crate::spec) fn is_host_capability(cap: &str) -> bool {
    HOST_CAPS.contains(&cap) || is_cap_without_effect(cap)
}

pub(super) fn caps(cx: &mut Cx<'_>, table: &Table<'_, '_>) -> Option<Vec<String>> {
    let mut caps = Vec::new();
    for at in table.strings(cx, "caps")? {
        let upper = at.value.to_uppercase();
        let bare = upper.strip_prefix("CAP_").unwrap_or(&upper);
        // A stored spec keeps running as it was.
        let without_effect = CAPS_WITHOUT_EFFECT.iter().find(|(name, _)| *name == bare);
        let stored = cx.stored && (HOST_CAPS.contains(&bare) || without_effect.is_some());
        if CAPS.contains(&bare) || stored {
            caps.push(bare.to_owned());
            continue;
        }
        if let Some((_, help)) = without_effect {
            cx.error_help(at.span, format!("capability `{bare}` has no effect in a pod"), *help);
            continue;
        }
        if HOST_CAPS.contains(&bare) {
            let message = format!("capability `{bare}` is not allowed: it affects the whole node");
            cx.error_help(
                at.span,
                message,
                format!(
                    "use host_access = [\"{bare}\"], which needs a grant; allowed capabilities: {}",
                    CAPS.join(", ")
                ),
            );
            continue;
        }
        let message = format!("`{}` is not a valid capability", at.value);
        match near_cap(bare) {
            Some(near) => cx.error_help(at.span, message, format!("did you mean `{near}`?")),
            None => cx.error(at.span, message),
        }
    }
    caps.stable_sort();
    caps.dedup();
    Some(caps)
}

fn near_cap(bare: &str) -> Option<String> {
    let all = CAPS.iter().chain(&HOST_CAPS).chain(CAPS_WITHOUT_EFFECT.iter().map(|(name, _)| name));
    let lower: Vec<String> = all.map(|c| c.to_lowercase()).collect();
    let refs: Vec<&str> = lower.iter().map(String::as_str).collect();
    crate::spec::diag::nearest(bare, &refs).map(str::to_uppercase)
}

pub(super) fn user(cx: &mut Cx<'_>, table: &Table<'_, '_>) -> Option<String> {
    table.read(cx, "user", |text| {
        let (user, group) = text.split_once(':').unwrap_or((text, "0"));
        if is_word(user) && is_word(group) {
            Ok(text.to_owned())
        } else {
            Err(ValueError::User(text.to_owned()))
        }
    })
}

fn is_word(text: &str) -> bool {
    let fine = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    !text.is_empty() && text.len() <= 64 && text.chars().all(fine)
}

pub(super) fn groups(cx: &mut Cx<'_>, table: &Table<'_, '_>) -> Vec<String> {
    let groups = table.strings(cx, "groups").unwrap_or_default();
    for group in groups.iter().filter(|group| !is_word(&group.value)) {
        let message = format!("`{}` is not a valid group; write `video` or `44`", group.value);
        cx.error(group.span.clone(), message);
    }
    groups.into_iter().map(|group| group.value).collect()
}

/// One entry of `sysctls`. The shim writes it as root, so only namespaced parameters pass.
pub(super) fn sysctl(cx: &mut Cx<'_>, name: &str, value: &Spanned<DeValue<'_>>) -> Option<String> {
    const NAMESPACED: [&str; 8] = [
        "net.core.",
        "net.ipv4.",
        "net.ipv6.",
        "net.unix.",
        "kernel.shm",
        "kernel.msg",
        "kernel.sem",
        "fs.mqueue.",
    ];
    let text = match value.get_ref() {
        DeValue::String(text) if text.len() <= 256 && !text.trim().is_empty() => text.to_string(),
        DeValue::Integer(number) if number.radix() == 10 => number.as_str().replace('_', ""),
        _ => {
            let message = format!("the sysctl `{name}` expects a number or a string");
            let help = "quote sysctl names: sysctls = { \"net.core.somaxconn\" = 4096 }";
            cx.error_help(value.span(), message, help);
            return None;
        }
    };
    if !is_word(name) || !NAMESPACED.iter().any(|prefix| name.starts_with(prefix)) {
        let help = format!(
            "run `quelea node set all sysctl.NAME=VALUE`; a pod can set {}*",
            NAMESPACED.join("*, ")
        );
        cx.error_help(
            value.span(),
            format!("sysctl `{name}` is not namespaced, so a pod cannot set it"),
            help,
        );
        return None;
    }
    Some(text)
}

pub(super) fn profile(cx: &mut Cx<'_>, table: &Table<'_, '_>) -> Profile {
    let words = [("strict", Profile::Strict), ("compat", Profile::Compat)];
    table.word(cx, "profile", &words, &[]).unwrap_or_default()
}

pub(super) fn seccomp(cx: &mut Cx<'_>, table: &Table<'_, '_>) -> Option<String> {
    table.read(cx, "seccomp", |text| match text {
        "unconfined" | "none" => Err(ValueError::Unconfined),
        _ if name(text) => Ok(text.to_owned()),
        _ => Err(ValueError::Seccomp(text.to_owned())),
    })
}
