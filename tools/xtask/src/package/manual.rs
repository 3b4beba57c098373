//! Manual pages, made of what `--help` prints: man-pages(7).

use std::path::Path;
use std::process::Command;

use anyhow::Result;

use crate::run;

/// Lines of a page without its margin.
const COLUMNS: &str = "76";

/// One page a command, by its path below `man`.
pub(super) fn pages(built: &Path) -> Result<Vec<(String, String)>> {
    let help = |words: &[String]| {
        let mut asked = Command::new(built.join(&words[0]));
        run::output(asked.args(&words[1..]).arg("--help").env("COLUMNS", COLUMNS))
    };
    let quelead = page("quelead", 8, &help(&["quelead".to_owned()])?);
    let mut pages = vec![("man8/quelead.8".to_owned(), quelead)];
    let mut pending = vec![vec!["quelea".to_owned()]];
    while let Some(words) = pending.pop() {
        let (name, text) = (words.join("-"), help(&words)?);
        pending.extend(commands(&text).map(|verb| [&words[..], &[verb.to_owned()]].concat()));
        pages.push((format!("man1/{name}.1"), page(&name, 1, &text)));
    }
    Ok(pages)
}

/// The commands that a help text lists. Lines that are indented further continue a description.
fn commands(help: &str) -> impl Iterator<Item = &str> {
    let groups = help.split("\n\n").filter_map(|group| group.split_once('\n'));
    let lists = groups.filter(|(title, _)| *title == "Commands:" || title.ends_with(" commands:"));
    let entries = lists.flat_map(|(_, list)| list.lines()).filter(|line| !line.starts_with("   "));
    entries.filter_map(|line| line.split_whitespace().next()).filter(|name| *name != "help")
}

fn page(name: &str, section: u8, help: &str) -> String {
    let first: Vec<&str> = help.lines().take_while(|line| !line.is_empty()).collect();
    let about = match first.join(" ") {
        usage if usage.starts_with("usage") => "the agent of a node".to_owned(),
        about => about.trim_end_matches('.').to_owned(),
    };
    let title = name.to_uppercase();
    let mut page = format!(
        ".TH {} {section} \"\" \"Quelea {}\"\n.SH NAME\n{} \\- {}\n.SH DESCRIPTION\n.nf\n",
        escape(&title),
        env!("CARGO_PKG_VERSION"),
        escape(name),
        escape(&about)
    );
    for line in help.lines() {
        page.push_str(&escape(line));
        page.push('\n');
    }
    page + ".fi\n"
}

/// A line of text as roff takes it: groff(7).
fn escape(line: &str) -> String {
    let line = line.replace('\\', "\\e").replace('-', "\\-");
    if line.starts_with(['.', '\'']) { format!("\\&{line}") } else { line }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_command_of_a_help_text_gets_a_page() {
        let help = "Runs apps.\n\nNode commands:\n  up  Make nodes\n\nApp commands:\n  ps  List\n\nOptions:\n  -h  x\n";
        assert_eq!(commands(help).collect::<Vec<_>>(), ["up", "ps"]);
        let help = "Nodes\n\nCommands:\n  ls    List\n        nodes\n  help  Print\n";
        assert_eq!(commands(help).collect::<Vec<_>>(), ["ls"]);
    }

    #[test]
    fn text_is_no_roff() {
        let page = page("quelea-up", 1, "Make nodes\nof machines.\n\n.hidden \\n --all\n");
        assert!(page.contains("quelea\\-up \\- Make nodes of machines\n"), "{page}");
        assert!(page.contains("\n\\&.hidden \\en \\-\\-all\n"), "{page}");
    }
}
