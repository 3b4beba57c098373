//! `quelea secret` and `quelea config`.

use std::io::Write as _;

use anyhow::{Context as _, Result};
use records::CONFIG_BYTES_MAX;
use records::sealed::VALUE_BYTES_MAX;
use serde_json::json;
use zeroize::Zeroizing;

use crate::cli::{self, Config, Secret};
use crate::ops::context::Context;
use crate::ops::values::source::{self, Source};
use crate::ops::values::{self, Kind, View};
use crate::output::watch::repeat;
use crate::output::{self, Column, Format, column, print_result};
use crate::terminal;

const CONFIGS: &[Column<View>] = &[
    column("NAME", |v| v.name.clone()),
    column("BYTES", |v| v.bytes.to_string()),
    column("SINCE", |v| output::time(v.since_ms)),
    column("BY", |v| v.by.clone()),
];

const SECRETS: &[Column<View>] = &[
    column("NAME", |v| v.name.clone()),
    column("SINCE", |v| output::time(v.since_ms)),
    column("BY", |v| v.by.clone()),
    column("READABLE ON", |v| match v.readers.as_deref().unwrap_or_default() {
        readers if readers.len() > 5 => format!("{} nodes", readers.len()),
        readers => readers.join(" "),
    }),
];

/// `quelea secret`.
pub(crate) async fn secret(context: &Context, format: Format, action: &Secret) -> Result<()> {
    match action {
        Secret::Ls(it) => repeat(it.watch, format, || list(context, format, Kind::Secret)).await,
        Secret::Set { name, source, to } => {
            let value = read(source, VALUE_BYTES_MAX)?;
            let nodes = values::set_secret(context, name, &value, to).await?;
            let answer = json!({ "name": name, "readers": nodes });
            let message = format!("secret {name} is encrypted for the nodes {}", nodes.join(", "));
            print_result(format, name, &message, &answer)
        }
        Secret::Get { name } => get(context, Kind::Secret, name).await,
        Secret::Rm { name } => remove(context, format, Kind::Secret, name).await,
    }
}

/// `quelea config`.
pub(crate) async fn config(context: &Context, format: Format, action: &Config) -> Result<()> {
    match action {
        Config::Ls(it) => repeat(it.watch, format, || list(context, format, Kind::Config)).await,
        Config::Set { name, source } => {
            let value = read(source, CONFIG_BYTES_MAX)?;
            values::set_config(context, name, &value).await?;
            let message = format!("config {name} is saved ({} bytes)", value.len());
            print_result(format, name, &message, &json!({ "name": name, "bytes": value.len() }))
        }
        Config::Get { name } => get(context, Kind::Config, name).await,
        Config::Rm { name } => remove(context, format, Kind::Config, name).await,
    }
}

async fn list(context: &Context, format: Format, kind: Kind) -> Result<()> {
    let (mut values, columns) = match kind {
        Kind::Secret => (values::secrets(context).await?, SECRETS),
        Kind::Config => (values::configs(context).await?, CONFIGS),
    };
    values.retain(|it| context.lists_name(&it.name));
    output::list(format, &values, columns, |v| v.name.clone())
}

fn read(source: &cli::Source, bytes_max: usize) -> Result<Zeroizing<Vec<u8>>> {
    let source = Source::from(source);
    let value = source::read(&source, bytes_max)?;
    if source == Source::Stdin && terminal::is_interactive() {
        terminal::check_typed(&value)?;
    }
    Ok(value)
}

async fn get(context: &Context, kind: Kind, name: &str) -> Result<()> {
    let value = values::get(context, kind, name).await?;
    std::io::stdout().write_all(&value).context("cannot write the value to standard output")
}

async fn remove(context: &Context, format: Format, kind: Kind, name: &str) -> Result<()> {
    values::remove(context, kind, name).await?;
    print_result(format, name, &format!("{name} is deleted"), &json!({ "name": name }))
}

impl From<&cli::Source> for Source {
    fn from(source: &cli::Source) -> Self {
        match (&source.from_file, &source.from_command) {
            (Some(path), _) => Self::File(path.clone()),
            (None, Some(command)) => Self::Command(command.clone()),
            (None, None) => Self::Stdin,
        }
    }
}
