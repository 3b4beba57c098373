//! The progress bar of an upload.

use indicatif::{ProgressBar, ProgressStyle};

/// Returns a function that advances a bar by some bytes, and clears it for 0. The bar is hidden
/// unless standard error is a terminal.
pub fn bar(total_bytes: u64) -> Box<dyn FnMut(u64) + Send + Sync> {
    if !super::fancy() {
        return Box::new(|_| {});
    }
    let style =
        ProgressStyle::with_template("{bar:30} {bytes}/{total_bytes} {bytes_per_sec}, {eta} left");
    let style = style.unwrap_or_else(|_| ProgressStyle::default_bar());
    let bar = ProgressBar::new(total_bytes).with_style(style);
    Box::new(move |read| match read {
        0 => bar.finish_and_clear(),
        n => bar.inc(n),
    })
}
