//! The git commit of a build.
//!
//! A build script would make cargo compile its whole package again after each commit. A macro
//! affects only the crate that calls it, so call it in `main.rs` alone.

use std::path::Path;
use std::process::Command;

use proc_macro::TokenStream;

const DIGITS: usize = 7;

/// Expands to the abbreviated commit: that of `$QUELEA_COMMIT`, or else the clone's, or else `""`.
#[proc_macro]
pub fn short(_: TokenStream) -> TokenStream {
    let commit = std::env::var("QUELEA_COMMIT").ok().or_else(|| rev_parse(&["HEAD"]));
    let commit = String::from_iter(commit.unwrap_or_default().chars().take(DIGITS));
    // Cargo watches the variables and files that a crate reads. Unused constants are not linked.
    let mut code = String::from(r#"const _: Option<&str> = option_env!("QUELEA_COMMIT");"#);
    let branch = rev_parse(&["--symbolic-full-name", "HEAD"]).unwrap_or_default();
    for name in ["HEAD", "logs/HEAD", &branch] {
        if let Some(path) = rev_parse(&["--git-path", name]).filter(|it| Path::new(it).is_file()) {
            code += &format!("const _: &[u8] = include_bytes!({path:?});");
        }
    }
    format!("{{ {code} {commit:?} }}").parse().expect("the strings are escaped")
}

/// Naming the directory keeps git from finding a repository around an unpacked source archive.
fn rev_parse(args: &[&str]) -> Option<String> {
    let dir = concat!(env!("CARGO_MANIFEST_DIR"), "/../../.git");
    let output =
        Command::new("git").args(["--git-dir", dir, "rev-parse"]).args(args).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
