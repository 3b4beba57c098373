//! `cargo xtask docs`: the manual as a site with search, made by mdBook.
//!
//! mdBook gets a copy of the pages at their paths in the clone, so that each link works in both.

pub(crate) mod links;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use serde_json::json;

use crate::run;

/// The table of contents: a heading for each part, with a list of its pages.
const CONTENTS: &str = "docs/README.md";
const USER_PARTS: [&str; 4] = ["docs/start/", "docs/guides/", "docs/concepts/", "docs/reference/"];
/// The pages that are printed from the code.
const GENERATED: [&str; 4] = ["/api.md", "/commands.md", "/events.md", "/spec.md"];

pub(crate) fn build() -> Result<()> {
    links::check()?;
    let (files, dir) = (run::text_files()?, run::root().join("target/docs"));
    let contents = files.get(CONTENTS).with_context(|| format!("{CONTENTS} is missing"))?;
    let source = dir.join("src");
    if source.exists() {
        fs::remove_dir_all(&source)?;
    }
    let pages = files.iter().filter(|(name, _)| name.ends_with(".md"));
    let linked = BTreeSet::from_iter(pages.flat_map(|(name, text)| links::of_page(name, text)));
    for (path, _) in linked.iter().filter(|(path, _)| run::root().join(path).is_file()) {
        let copy = source.join(path);
        fs::create_dir_all(copy.parent().unwrap_or(&source))?;
        fs::copy(run::root().join(path), copy)?;
    }
    fs::write(source.join("SUMMARY.md"), summary(contents))?;
    fs::copy(run::root().join("docs/book.toml"), dir.join("book.toml"))?;
    run::check(Command::new(mdbook()?).arg("build").arg(&dir))?;
    let (words, examples) = count(&files);
    let site = dir.join("site/index.html");
    println!("{}", json!({ "site": site, "words_for_users": words, "examples": examples }));
    Ok(())
}

/// The table of contents in mdBook's form.
fn summary(contents: &str) -> String {
    let entry = |line: &str| match line.strip_prefix("## ") {
        Some(part) => Some(format!("\n# {part}\n\n")),
        None => {
            let (title, rest) = line.split_once("](").filter(|_| line.trim().starts_with("- ["))?;
            Some(format!("{title}]({})\n", links::resolve(CONTENTS, rest.split_once(')')?.0)))
        }
    };
    let entries = String::from_iter(contents.lines().filter_map(entry));
    format!("# Summary\n\n[Quelea](README.md)\n[Contents]({CONTENTS})\n{entries}")
}

/// The words and the code blocks of the hand-written pages for users.
fn count(files: &BTreeMap<String, String>) -> (usize, usize) {
    let pages = files.iter().filter(|(name, _)| {
        USER_PARTS.iter().any(|part| name.starts_with(part))
            && name.ends_with(".md")
            && !GENERATED.iter().any(|page| name.ends_with(page))
    });
    let text = String::from_iter(pages.map(|(_, text)| text.as_str()));
    (text.split_whitespace().count(), text.matches("```").count() / 2)
}

/// The host's mdBook, or else that of conda-forge. Debian 12 has none.
fn mdbook() -> Result<PathBuf> {
    if run::is_there("mdbook") {
        return Ok("mdbook".into());
    }
    let prefix = run::root().join("target/mdbook");
    let program = prefix.join("bin/mdbook");
    if !program.exists() {
        ensure!(run::is_there("micromamba"), "mdBook is missing; run `cargo install mdbook`");
        let mut install = Command::new("micromamba");
        install.args(["create", "--yes", "--quiet", "-c", "conda-forge", "mdbook=0.5", "-p"]);
        run::output(install.arg(prefix))?;
    }
    Ok(program)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_summary_has_the_parts_and_their_pages_but_no_prose() {
        let contents = "# Manual\nSee [a](a.md).\n## Part\n- [A](x/a.md): why\n  - [B](../B.md)\n";
        let expected = "README.md)\n\n# Part\n\n- [A](docs/x/a.md)\n  - [B](B.md)\n";
        assert!(summary(contents).ends_with(expected), "{}", summary(contents));
    }
}
