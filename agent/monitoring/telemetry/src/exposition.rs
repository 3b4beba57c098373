//! Prometheus's text format.

use std::fmt::Write as _;

pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

#[derive(Default)]
pub struct Exposition {
    pub text: String,
    family: String,
    /// The family's values are passed in microseconds and printed as seconds.
    is_time: bool,
}

impl Exposition {
    /// Begins `quelea_NAME`. Its type follows from its suffix.
    pub fn family(&mut self, name: &str, help: &str) -> &mut Self {
        let kinds = [("_total", "counter"), ("_duration_seconds", "histogram")];
        let kind = kinds
            .iter()
            .find(|(suffix, _)| name.ends_with(suffix))
            .map_or("gauge", |(_, kind)| kind);
        (self.family, self.is_time) = (format!("quelea_{name}"), name.contains("_seconds"));
        let _ = writeln!(self.text, "# HELP {0} {help}\n# TYPE {0} {kind}", self.family);
        self
    }

    pub fn sample(&mut self, labels: &[(&str, &str)], value: u64) {
        self.line("", labels, value, self.is_time);
    }

    /// `counts` has one more element than `bounds_ms`.
    pub fn histogram(
        &mut self,
        labels: &[(&str, &str)],
        bounds_ms: &[u64],
        counts: &[u64],
        sum_us: u64,
    ) {
        let bounds =
            bounds_ms.iter().map(|ms| (*ms as f64 / 1e3).to_string()).chain(["+Inf".into()]);
        let mut total = 0_u64;
        for (bound, count) in bounds.zip(counts) {
            total = total.saturating_add(*count);
            self.line("_bucket", &[labels, &[("le", &bound)]].concat(), total, false);
        }
        self.line("_sum", labels, sum_us, true);
        self.line("_count", labels, total, false);
    }

    fn line(&mut self, suffix: &str, labels: &[(&str, &str)], value: u64, is_time: bool) {
        self.text.extend([&self.family, suffix]);
        for (n, (name, value)) in labels.iter().enumerate() {
            self.text.extend([if n == 0 { "{" } else { "\"," }, name, "=\""]);
            for c in value.chars() {
                match c {
                    '"' | '\\' | '\n' => self.text.extend(c.escape_default()),
                    _ => self.text.push(c),
                }
            }
        }
        let end = if labels.is_empty() { "" } else { "\"}" };
        let _ = match is_time {
            true => writeln!(self.text, "{end} {}.{:06}", value / 1_000_000, value % 1_000_000),
            false => writeln!(self.text, "{end} {value}"),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_accumulate_and_labels_are_escaped() {
        let mut out = Exposition::default();
        out.family("a_duration_seconds", "A.").histogram(
            &[("x", "\"\n")],
            &[5],
            &[1, 2],
            1_000_020,
        );
        let lines =
            out.text.lines().filter_map(|line| line.strip_prefix("quelea_a_duration_seconds_"));
        assert_eq!(
            Vec::from_iter(lines),
            [
                r#"bucket{x="\"\n",le="0.005"} 1"#,
                r#"bucket{x="\"\n",le="+Inf"} 3"#,
                r#"sum{x="\"\n"} 1.000020"#,
                r#"count{x="\"\n"} 3"#
            ]
        );
    }
}
