//! `quelea node set` and `quelea node settings`.

use anyhow::Result;

use crate::ops::context::Context;
use crate::ops::node::settings::{self, Row};
use crate::output::{self, Column, Format, column};

const COLUMNS: &[Column<Row>] = &[
    column("TARGET", |row| row.target.clone()),
    column("KEY", |row| row.key.clone()),
    column("VALUE", |row| row.value.clone()),
];

pub(super) async fn set(
    context: &Context,
    format: Format,
    target: &str,
    changes: &[String],
) -> Result<()> {
    crate::sys::release_interrupt();
    let nodes = settings::set(context, target, changes).await?;
    let message = match nodes.as_slice() {
        [] => format!("the settings are saved, but no running node takes those of {target} now"),
        nodes => format!("the settings are in effect on {}", nodes.join(", ")),
    };
    output::print_result(
        format,
        &nodes.join("\n"),
        &message,
        &serde_json::json!({ "nodes": nodes }),
    )
}

pub(super) async fn list(context: &Context, format: Format, node: Option<&str>) -> Result<()> {
    let mut rows = settings::list(context, node).await?;
    rows.iter_mut().for_each(|row| row.value = crate::redact::passwords(&row.value));
    output::list(format, &rows, COLUMNS, |row| row.key.clone())
}
