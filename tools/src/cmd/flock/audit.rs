//! `quelea flock audit`.

use std::time::Duration;

use anyhow::Result;
use client::types::Change;
use compact::BTreeMap;

use crate::ops::context::Context;
use crate::ops::flock::audit;
use crate::ops::values::login;
use crate::output::{self, Column, Format, column};

/// The polling interval of `--follow`.
const FOLLOW_EVERY: Duration = Duration::from_secs(1);

fn what(change: &Change) -> String {
    let sealed = change.what.strip_prefix("sealed/").map(|name| format!("x/{name}"));
    if let Some((namespace, prefix)) = sealed.and_then(|key| login(&key)) {
        return format!("login/{namespace}/{prefix}");
    }
    let what = match (change.before, change.after) {
        _ if !change.detail.is_empty() => {
            format!("{} ({})", change.what, change.detail.trim_end().replace(char::is_control, " "))
        }
        (0, 0) => change.what.clone(),
        (0, after) => format!("{} (generation {after})", change.what),
        (before, 0) => format!("{} (generation {before})", change.what),
        (before, after) => format!("{} (generation {before} → {after})", change.what),
    };
    match change.host_access.join(", ") {
        access if access.is_empty() => what,
        access => format!("{what} with host access: {access}"),
    }
}

const COLUMNS: &[Column<Change>] = &[
    column("TIME", |c| output::time(c.at_ms)),
    column("WHO", |c| output::actor(&c.who, &c.person)),
    column("DID", |c| c.verb.clone()),
    column("TO", what),
    column("NODE", |c| c.node.clone()),
    column("FROM", |c| c.from.clone()),
];

/// `quelea flock audit`.
pub(crate) async fn audit(context: &Context, format: Format, follow: bool) -> Result<()> {
    // The time of the last entry seen from each node.
    let mut seen = BTreeMap::new();
    loop {
        let changes = audit::new_entries(context, &mut seen, !follow).await?;
        if !follow {
            return output::list(format, &changes, COLUMNS, |c| c.what.clone());
        }
        for change in &changes {
            match format {
                // One object per line, because `--follow` has no end.
                Format::Json => println!("{}", serde_json::to_string(change)?),
                _ => println!(
                    "{}  {} {} {}  through {} from {}",
                    output::time(change.at_ms),
                    output::actor(&change.who, &change.person),
                    change.verb,
                    what(change),
                    change.node,
                    change.from
                ),
            }
        }
        tokio::time::sleep(FOLLOW_EVERY).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn login_is_shown_with_its_registry() {
        let change = |what: &str| Change { what: what.into(), ..Change::default() };
        let told = |name: &str| what(&change(name));
        assert_eq!(told("sealed/shop/registry.ghcr.io+acme"), "login/shop/ghcr.io/acme");
        assert_eq!(told("sealed/shop/db"), "sealed/shop/db");
        assert_eq!(told("config/shop/registry.x"), "config/shop/registry.x");
    }
}
