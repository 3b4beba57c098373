//! `--watch`: prints a list again whenever it has changed.

use std::io::IsTerminal as _;
use std::time::{Duration, Instant};

use anyhow::Result;

use super::Format;
use super::capture::{Capture, capture};

/// The list is read at most this often, and for at most a quarter of the time.
const EVERY: Duration = Duration::from_secs(1);

/// Runs a command that prints a list: once, or with `is_watched` until it is interrupted.
///
/// # Errors
/// Those of the first run. Later ones are printed, and the list is read again.
pub async fn repeat<F>(is_watched: bool, format: Format, print: impl Fn() -> F) -> Result<()>
where
    F: Future<Output = Result<()>>,
{
    if !is_watched {
        return print().await;
    }
    let mut last = None;
    loop {
        let began = Instant::now();
        let (result, mut now) = capture(print()).await;
        match result {
            Err(error) if last.is_none() => return Err(error),
            Err(error) => now = [String::new(), format!("quelea: {error:#}; trying again\n")],
            Ok(()) => {}
        }
        if last.as_ref() != Some(&now) {
            show(format, &now)?;
            last = Some(now);
        }
        tokio::time::sleep(EVERY.max(3 * began.elapsed())).await;
    }
}

fn show(format: Format, [list, notes]: &Capture) -> Result<()> {
    match format {
        _ if list.is_empty() => {}
        // One value per line, because the stream has no end.
        Format::Json => println!("{}", serde_json::from_str::<serde_json::Value>(list)?),
        _ => {
            if std::io::stdout().is_terminal() {
                super::clear();
            }
            println!("{list}");
        }
    }
    eprint!("{notes}");
    Ok(())
}
