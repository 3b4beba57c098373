//! The marked values of a sample, and their mutations.

use std::ops::Range;

/// One `«value»` of a sample.
pub(crate) struct Field {
    /// The sample without its marks.
    text: String,
    range: Range<usize>,
}

impl Field {
    /// Those of all samples in a file.
    pub(crate) fn all(file: &str) -> Vec<Self> {
        let mut fields = Vec::new();
        for sample in file.split("===\n") {
            let (mut text, mut open, mut ranges) = (String::new(), Vec::new(), Vec::new());
            for line in sample.split_inclusive('\n').filter(|line| !line.starts_with('#')) {
                for c in line.chars() {
                    match c {
                        '«' => open.push(text.len()),
                        '»' => ranges.extend(open.pop().map(|start| start..text.len())),
                        _ => text.push(c),
                    }
                }
            }
            fields.extend(ranges.into_iter().map(|range| Self { text: text.clone(), range }));
        }
        fields
    }

    pub(crate) fn value(&self) -> &str {
        &self.text[self.range.clone()]
    }

    /// The sample with another value.
    pub(crate) fn with(&self, value: &str) -> String {
        [&self.text[..self.range.start], value, &self.text[self.range.end..]].concat()
    }

    /// The same, but only the document that has the field.
    pub(crate) fn document_with(&self, value: &str) -> String {
        let before = self.text[..self.range.start].rsplit("---\n").next().unwrap_or_default();
        let after = self.text[self.range.end..].split("---\n").next().unwrap_or_default();
        [before, value, after].concat()
    }

    /// A JSON pointer to the field in its document.
    pub(crate) fn pointer(&self) -> String {
        use saphyr_parser::{Event, Parser};
        let document = self.document_with("THE-FIELD");
        // Each open list or map: whether it is a map, its count of nodes, and its last key.
        let mut open: Vec<(bool, usize, String)> = Vec::new();
        for (event, _) in Parser::new_from_str(&document).map_while(Result::ok) {
            match event {
                Event::Scalar(text, ..) if text == "THE-FIELD" => break,
                Event::MappingStart(..) | Event::SequenceStart(..) => {
                    open.push((matches!(event, Event::MappingStart(..)), 0, String::new()));
                    continue;
                }
                Event::MappingEnd | Event::SequenceEnd => drop(open.pop()),
                Event::Scalar(text, ..) => {
                    open.last_mut().into_iter().for_each(|top| top.2 = text.replace('/', "~1"));
                }
                _ => continue,
            }
            open.last_mut().into_iter().for_each(|top| top.1 += 1);
        }
        let step = |(is_map, count, key): (bool, usize, String)| match is_map {
            true => format!("/{key}"),
            false => format!("/{count}"),
        };
        open.into_iter().map(step).collect()
    }

    /// Other values as YAML: a placeholder, other types, other letter case, and units.
    pub(crate) fn mutations(&self) -> Vec<String> {
        let value = self.value();
        let mut all = Vec::from(["\"${UNFILLED}\"", "[[x]]", "true", "7"].map(String::from));
        if value.starts_with(['[', '{']) {
            all.extend(
                ["word", if value.starts_with('[') { "{ k: v }" } else { "[x]" }].map(String::from),
            );
            return all;
        }
        let bare = value.trim_matches('"');
        let quoted = |text: String| format!("\"{text}\"");
        all.extend(["{ k: v }", "\"<fill in>\"", "\"\""].map(String::from));
        all.push(if bare == value { quoted(bare.into()) } else { bare.into() });
        for other in [bare.to_lowercase(), bare.to_uppercase()] {
            all.push(value.replace(bare, &other));
        }
        let number = bare.trim_end_matches(|c: char| c.is_alphabetic() || c == '%');
        if number.parse::<f64>().is_ok() {
            let units = ["", "s", "m", "Ki", "MB", "%", ".0", ".5", ",5", "e1"];
            all.extend(
                units
                    .map(|unit| format!("{number}{unit}"))
                    .map(|it| if it.contains(',') { quoted(it) } else { it }),
            );
            all.extend([format!("-{bare}"), "0".into()]);
        }
        if matches!(bare, "true" | "false") {
            all.extend(["yes", "off", "1", "ture"].map(String::from));
        }
        all.sort();
        all.dedup();
        all.retain(|other| other != value);
        all
    }
}
