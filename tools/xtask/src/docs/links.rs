//! Checks the links of all pages, and the pages that messages and comments name.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, ensure};
use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};

use super::CONTENTS;
use crate::run;

/// A path from the clone's root, and the anchor of a heading or nothing.
pub(super) type Link = (String, String);

pub(crate) fn check() -> Result<()> {
    let problems = problems(&run::text_files()?, |path| run::root().join(path).exists());
    ensure!(problems.is_empty(), "{}", problems.join("\n"));
    Ok(())
}

fn problems(files: &BTreeMap<String, String>, exists: impl Fn(&str) -> bool) -> Vec<String> {
    let pages = files.iter().filter(|(name, _)| name.ends_with(".md"));
    let pages = BTreeMap::from_iter(pages.map(|(name, text)| (name, anchors(text))));
    let (mut problems, mut listed) = (Vec::new(), BTreeSet::from([CONTENTS.to_owned()]));
    for (name, text) in files {
        let links = if pages.contains_key(name) { of_page(name, text) } else { Vec::new() };
        for (path, anchor) in links.into_iter().chain(mentions(text)) {
            let lacks_anchor = pages.get(&path).is_some_and(|all| !all.contains(&anchor));
            if !exists(&path) {
                problems.push(format!("{name}: there is no file {path}"));
            } else if !anchor.is_empty() && lacks_anchor {
                problems.push(format!("{name}: {path} has no heading #{anchor}"));
            }
            listed.extend((name == CONTENTS).then_some(path));
        }
    }
    let unlisted = pages.into_keys().filter(|it| it.starts_with("docs/") && !listed.contains(*it));
    problems.extend(unlisted.map(|name| format!("{name}: add this page to {CONTENTS}")));
    problems
}

/// The links and images of a page that stay in the clone.
pub(super) fn of_page(page: &str, text: &str) -> Vec<Link> {
    let link = |event| match event {
        Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. }) => {
            let (path, anchor) = dest_url.split_once('#').unwrap_or((&dest_url, ""));
            (!path.contains([':', '@'])).then(|| (resolve(page, path), anchor.to_owned()))
        }
        _ => None,
    };
    Parser::new_ext(text, Options::ENABLE_TABLES).filter_map(link).collect()
}

/// The pages that a text names by their paths, outside its unit tests.
fn mentions(text: &str) -> impl Iterator<Item = Link> {
    let shipped = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or(text);
    let is_in_path = |c: char| c.is_alphanumeric() || "/.-_#".contains(c);
    let lines = shipped.lines().filter(|line| line.contains("docs/"));
    lines.flat_map(move |line| line.split(move |c| !is_in_path(c))).filter_map(|word| {
        let word = word.trim_end_matches('.');
        let (path, anchor) = word.split_once('#').unwrap_or((word, ""));
        (path.starts_with("docs/") && path.ends_with(".md")).then(|| (path.into(), anchor.into()))
    })
}

/// The path from the clone's root of what a page links to.
pub(super) fn resolve(page: &str, relative: &str) -> String {
    let mut parts = Vec::from_iter(page.split('/'));
    parts.truncate(parts.len() - usize::from(!relative.is_empty()));
    for part in relative.split('/').filter(|part| !matches!(*part, "" | ".")) {
        if part != ".." || parts.pop_if(|last| *last != "..").is_none() {
            parts.push(part);
        }
    }
    parts.join("/")
}

/// The anchors that GitHub and mdBook give to a page's headings.
fn anchors(text: &str) -> BTreeSet<String> {
    let (mut anchors, mut heading) = (BTreeSet::new(), String::new());
    for event in Parser::new_ext(text, Options::ENABLE_TABLES) {
        match event {
            Event::Start(Tag::Heading { .. }) => heading.clear(),
            Event::Text(words) | Event::Code(words) => heading.push_str(&words),
            Event::End(TagEnd::Heading(_)) => {
                let mut plain = heading.to_lowercase().replace(' ', "-");
                plain.retain(|c| c.is_alphanumeric() || "-_".contains(c));
                let (mut anchor, mut repeats) = (plain.clone(), 0);
                while !anchors.insert(anchor) {
                    repeats += 1;
                    anchor = format!("{plain}-{repeats}");
                }
            }
            _ => {}
        }
    }
    anchors
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_files_headings_and_entries_are_reported() {
        let files = [
            (CONTENTS, "- [a](x/a.md#notes-and---force) [b](https://example.com/b.md)"),
            ("docs/x/a.md", "# Notes and `--force`\n## A\n## A\n[](#a-1) [](#a-2) ![](../b.png)"),
            ("docs/b.md", "```\n# C\n[](no.md)\n```\n[](#c) [](../../docs/b.md)"),
            ("main.rs", "bail!(\"see docs/x/a.md#a, or docs/a.md.\")"),
        ];
        let files = BTreeMap::from(files.map(|(name, text)| (name.to_owned(), text.to_owned())));
        let expected = [
            "docs/b.md: docs/b.md has no heading #c",
            "docs/b.md: there is no file ../docs/b.md",
            "docs/x/a.md: docs/x/a.md has no heading #a-2",
            "docs/x/a.md: there is no file docs/b.png",
            "main.rs: there is no file docs/a.md",
            "docs/b.md: add this page to docs/README.md",
        ];
        assert_eq!(problems(&files, |path| files.contains_key(path)), expected);
    }
}
