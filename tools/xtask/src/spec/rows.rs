//! Finds the rows of a page's tables and the commands that measure them.
//!
//! A row names its commands in code spans. `--only PART` stands for its section's command with that
//! option, and the word `same` in its last cell or in parentheses for those of the row above. A row
//! without any has its section's command: the first one between the heading and the table.

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Row {
    pub(super) line: usize,
    pub(super) section: String,
    pub(super) commands: Vec<String>,
}

fn code_spans(line: &str) -> impl Iterator<Item = &str> {
    line.split('`').skip(1).step_by(2)
}

fn is_command(span: &&str) -> bool {
    span.split(' ').find(|word| !word.contains('=')) == Some("cargo")
}

pub(super) fn parse(text: &str) -> Vec<Row> {
    let (mut rows, mut section, mut default) = (Vec::<Row>::new(), "", None);
    for (number, line) in (1..).zip(text.lines()) {
        if let Some(heading) = line.strip_prefix("## ") {
            (section, default) = (heading, None);
        } else if !line.starts_with('|') {
            default = default.or_else(|| code_spans(line).find(is_command));
        } else if !["| promise ", "| figure ", "|-"].iter().any(|head| line.starts_with(head)) {
            let command = |span: &str| match default {
                _ if is_command(&span) => Some(span.replace("\\|", "|")),
                Some(default) if span.starts_with("--only ") => Some(format!("{default} {span}")),
                _ => None,
            };
            let mut commands: Vec<String> = code_spans(line).filter_map(command).collect();
            if line.contains("(same)") || line.contains("| same") && default.is_none() {
                commands.extend(rows.last().into_iter().flat_map(|row| row.commands.clone()));
            } else if commands.is_empty() {
                commands.extend(default.map(str::to_owned));
            }
            rows.push(Row { line: number, section: section.to_owned(), commands });
        }
    }
    rows
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_has_its_own_command_or_inherits_one() {
        let text = "## One\nBy `cargo bench`.\n| promise | goal |\n|---|---|\n| `unique` | 1 |\n\
                    | b (`--only b`) | 1 |\n| c (same) | 1 |\n\
                    ## Two\n| d | none |\n| e | `A=1 cargo test` |\n| f | same |\n";
        let rows: Vec<(usize, String)> =
            parse(text).into_iter().map(|row| (row.line, row.commands.join(";"))).collect();
        let expected = [
            (5, "cargo bench"),
            (6, "cargo bench --only b"),
            (7, "cargo bench --only b"),
            (9, ""),
            (10, "A=1 cargo test"),
            (11, "A=1 cargo test"),
        ];
        assert_eq!(rows, expected.map(|(line, command)| (line, command.to_owned())));
    }
}
