//! `quelea history`.

use anyhow::Result;

use crate::ops::app::history::{self, Version};
use crate::ops::context::Context;
use crate::output::{self, Column, Format, column, wide};

const COLUMNS: &[Column<Version>] = &[
    column("GENERATION", |v| output::generation(v.generation)),
    column("TIME", |v| output::time(v.at_ms)),
    column("BY", |v| match v.verified {
        Some(false) => format!("{} (former operator)", v.operator),
        _ => v.operator.clone(),
    }),
    column("ENDED", |v| if v.ended.is_empty() { "-".into() } else { v.ended.clone() }),
    column("WHAT CHANGED", |v| v.description.clone()),
    wide("AGE", |v| output::age(v.at_ms)),
    wide("WHAT FAILED", |v| v.fault.clone()),
];

pub(crate) async fn history(context: &Context, format: Format, app: &str) -> Result<()> {
    let versions = history::history(context, app).await?;
    output::list(format, &versions, COLUMNS, |v| v.generation.to_string())
}
