//! `secrets` and `configs` of a container.

use super::container::{signal, too_many};
use super::{name, path, required};
use crate::spec::bounds::{Bounds, is_value_name};
use crate::spec::fields::{Cx, Table};
use crate::spec::{VALUES_MAX, ValueError, ValueMount, keys};

pub(super) fn value_mounts(
    cx: &mut Cx<'_>,
    table: &Table<'_, '_>,
    key: &'static str,
) -> Vec<ValueMount> {
    let section = if key == "secrets" { &keys::SECRETS } else { &keys::CONFIGS };
    let tables = table.tables(cx, key, section).unwrap_or_default();
    too_many(cx, key, &tables, VALUES_MAX);
    let mut list: Vec<ValueMount> = Vec::new();
    for at in &tables {
        let mode = at.read(cx, "mode", |text| {
            let mode = u32::from_str_radix(text, 8).ok().filter(|mode| *mode <= 0o777);
            mode.ok_or_else(|| ValueError::Mode {
                text: text.to_owned(),
                examples: "`0400` or `0444`",
            })
        });
        let mount = ValueMount {
            name: match required(cx, at, "name") {
                Some(named) if name(&named.value) => named.value,
                Some(named) if cx.level > 0 && is_value_name(&named.value) => named.value,
                Some(named) => {
                    let (letters, hint) = match cx.level {
                        0 => ("a-z, 0-9, -", Bounds::hint(0)),
                        _ => ("letters, digits, `-`, `_` and `.`, at most 63", ""),
                    };
                    let message = format!(
                        "`{}` is not a valid secret or config name: use {letters}{hint}",
                        named.value
                    );
                    cx.error(named.span, message);
                    continue;
                }
                None => continue,
            },
            path: at.read(cx, "path", path),
            env: at.read(cx, "env", variable),
            mode: mode.unwrap_or(0o444),
            owner: at.read(cx, "owner", owner).unwrap_or_default(),
            reload: at.read(cx, "reload", signal),
            writable: at.boolean(cx, "writable").unwrap_or(false),
        };
        if mount.writable && at.get("path").is_none() {
            cx.error(at.span.clone(), format!("`writable` needs a `path` for `{}`", mount.name));
        }
        if list.iter().any(|other| other.name == mount.name && other.path == mount.path) {
            cx.error(at.span.clone(), format!("`{key}` names `{}` twice", mount.name));
        }
        list.push(mount);
    }
    list
}

fn variable(text: &str) -> Result<String, ValueError> {
    let fine = !text.is_empty() && !text.contains(['=', '\0']) && !text.contains(' ');
    fine.then(|| text.to_owned()).ok_or_else(|| ValueError::Variable(text.to_owned()))
}

/// Only numbers pass: the files are created before the image's user names are known.
fn owner(text: &str) -> Result<(u32, u32), ValueError> {
    let (user, group) = text.split_once(':').unwrap_or((text, "0"));
    let id = |text: &str| text.parse::<u32>().ok().filter(|id| *id < 65_536);
    let both = id(user).zip(id(group));
    both.ok_or_else(|| ValueError::Owner(text.to_owned()))
}
