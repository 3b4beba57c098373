//! `quelea logs`.

use std::io::{IsTerminal as _, Write as _};

use anyhow::Result;
use regex_lite::Regex;

use crate::cli;
use crate::cli::spellings::moment;
use crate::ops::context::Context;
use crate::ops::pod::logs::{self, Query};
use crate::ops::project::Project;

pub(crate) async fn logs(context: &Context, args: &cli::Logs) -> Result<()> {
    let since = args.since.as_deref().map(|text| moment(text, setup::host::wall_ms()));
    let mut apps = Vec::new();
    for name in &args.names {
        let project = Project::find(context, name).await?.map(|project| project.apps());
        apps.extend(project.filter(|apps| !apps.is_empty()).unwrap_or_else(|| vec![name.clone()]));
    }
    let mut apps = apps.into_iter();
    let query = Query {
        pod: apps.next().unwrap_or_default(),
        more: apps.collect(),
        container: args.container.clone(),
        follow: args.follow,
        tail: args.tail,
        since: since.transpose()?,
        grep: args.grep.clone(),
        timestamps: args.timestamps,
        previous: args.previous,
        streams: None,
    };
    let mut out = std::io::stdout();
    // A partial line has no newline to flush it.
    let mut write = |line| out.write_all(&for_stdout(line)).and_then(|()| out.flush());
    logs::logs(context, &query, &mut write).await
}

/// A terminal gets text without escape sequences; a pipe gets the bytes.
fn for_stdout(line: Vec<u8>) -> Vec<u8> {
    static COLOURS: std::sync::LazyLock<Option<Regex>> = std::sync::LazyLock::new(|| {
        std::io::stdout()
            .is_terminal()
            .then(|| Regex::new(r"\x1b\[[0-9;]*m|\r").expect("internal error: invalid regex"))
    });
    let Some(colours) = &*COLOURS else { return line };
    client::printable::printable(&colours.replace_all(&String::from_utf8_lossy(&line), ""))
        .as_bytes()
        .to_vec()
}
