//! `quelea namespace ls`.

use anyhow::Result;
use compact::BTreeSet;

use crate::ops::app::stack::{self, Stack};
use crate::ops::context::Context;
use crate::output::{self, Column, Format, column, wide};

const COLUMNS: &[Column<Stack>] = &[
    column("STACK", |stack| stack.name.clone()),
    column("READY", |stack| format!("{}/{}", stack.ready, stack.desired)),
    column("STATUS", |stack| {
        let phases = stack.phases.iter().map(|(phase, count)| format!("{phase}({count})"));
        phases.collect::<Vec<_>>().join(", ")
    }),
    column("APPS", |stack| match stack.apps.len() {
        ..=6 => stack.apps.join(","),
        count => format!("{} and {} more", stack.apps[..5].join(","), count - 5),
    }),
    wide("VOLUMES", |stack| list(&stack.volumes)),
    wide("CONFIGS", |stack| list(&stack.configs)),
    wide("SECRETS", |stack| list(&stack.secrets)),
];

fn list(names: &BTreeSet<String>) -> String {
    Vec::from_iter(names.iter().map(String::as_str)).join(",")
}

pub(crate) async fn ls(context: &Context, format: Format) -> Result<()> {
    let mut stacks = stack::list(context).await?;
    stacks.retain(|stack| context.lists(&stack.name));
    if matches!(format, Format::Wide | Format::Json) && context.has_bundle() {
        stack::add_contents(context, &mut stacks).await?;
    }
    output::list(format, &stacks, COLUMNS, |stack| stack.name.clone())
}
