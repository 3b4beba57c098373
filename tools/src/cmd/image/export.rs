//! `quelea image export`, `copy` and `verify`.

use std::io::IsTerminal as _;
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Result, ensure};

use crate::cli::Global;
use crate::ops::context::Context;
use crate::ops::image::export;
use crate::ops::site::destination::Destination;
use crate::output::{self, Format};

/// `quelea image export`.
pub(crate) async fn export(context: &Context, name: &str, out: Option<&Path>) -> Result<()> {
    if let Some(path) = out {
        return export::write_file(context, name, path).await;
    }
    let mut stdout = std::io::stdout();
    ensure!(
        !stdout.is_terminal(),
        "refusing to write a tar to a terminal: pass --out FILE, or use a pipe"
    );
    export::write(context, name, &mut stdout).await
}

/// `quelea image copy`.
pub(crate) async fn copy_to_site(
    context: &Context,
    typed: &Global,
    name: &str,
    to: &str,
) -> Result<()> {
    let there = Destination::connect(context, &crate::cmd::target(typed), to).await?;
    super::print_import(typed.output, &export::copy_to_site(context, name, there).await?)
}

/// `quelea image verify`.
pub(crate) async fn verify(context: &Context, format: Format, name: &str) -> Result<ExitCode> {
    let (record, nodes) = export::find(context, name).await?;
    let (mut all, mut code) = (Vec::new(), ExitCode::SUCCESS);
    for node in &nodes {
        let verified = export::verify(context, node, name).await?;
        if !verified.damaged.is_empty() {
            code = ExitCode::FAILURE;
        }
        match (format, verified.damaged.as_slice()) {
            (Format::Json, _) => {}
            (Format::Name, []) => println!("{node}"),
            (Format::Name, _) => {}
            (_, []) => println!("{node}: image is intact, {}", output::bytes(record.size_bytes())),
            (_, damaged) => println!(
                "{node}: image data is corrupt on disk ({}); the node fetches it again for the next pod that needs it, but check the disk",
                damaged.join(", ")
            ),
        }
        all.push(verified);
    }
    if format == Format::Json {
        output::json(&all)?;
    }
    Ok(code)
}
