//! `quelea ls`.

use anyhow::Result;

use crate::ops::app::stack::{self, Stack};
use crate::ops::context::Context;
use crate::output::{self, Column, Format, column};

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
];

pub(crate) async fn ls(context: &Context, format: Format) -> Result<()> {
    output::list(format, &stack::list(context).await?, COLUMNS, |stack| stack.name.clone())
}
