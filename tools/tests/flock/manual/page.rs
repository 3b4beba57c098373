//! Turns a page of the manual into one shell script, and checks that script's output.
//!
//! A block of `sh` is run. A block of `text` is an excerpt of the output of the one before it. Any
//! other block is a file, whose name is the comment in its first line. `lab.sh` provides what a
//! page expects its reader to have, and checks what the page has led to.

/// Printed before the output of each step.
const SEPARATOR: &str = "--- next step ---";

/// A block of commands, and the excerpt of its output that follows it.
struct Step {
    script: String,
    excerpt: String,
}

pub(crate) struct Page {
    name: String,
    steps: Vec<Step>,
}

fn single_spaced(text: &str) -> String {
    Vec::from_iter(text.split_whitespace()).join(" ")
}

impl Page {
    /// Reads a page of a clone, such as `guides/rack`.
    pub(crate) fn read(clone: &str, name: &str) -> anyhow::Result<Self> {
        let text = std::fs::read_to_string(format!("{clone}/docs/{name}.md"))?;
        let mut steps = Vec::<Step>::new();
        for block in text.split("```").skip(1).step_by(2) {
            let (language, body) = block.split_once('\n').unwrap_or_default();
            let file = body.lines().next().and_then(|line| line.strip_prefix("# "));
            let script = match (language, file, steps.last_mut()) {
                ("sh", ..) => body.into(),
                ("text", _, Some(step)) => {
                    step.excerpt = body.into();
                    continue;
                }
                (_, Some(file), _) => format!("cat >{file} <<'EOF'\n{body}EOF"),
                _ => anyhow::bail!("this block of {name} has no file name:\n{body}"),
            };
            steps.push(Step { script, excerpt: String::new() });
        }
        anyhow::ensure!(steps.iter().any(|it| !it.excerpt.is_empty()), "{name} shows no output");
        Ok(Self { name: name.into(), steps })
    }

    /// It needs the functions of `lab.sh`.
    pub(crate) fn script(&self) -> String {
        let mut parts = vec![format!("before {}", self.name)];
        parts.extend(self.steps.iter().map(|step| step.script.clone()));
        parts.push(format!("after {}", self.name));
        parts.join(&format!("\necho '{SEPARATOR}'\n"))
    }

    /// Checks that each step has run, and has printed its excerpt.
    pub(crate) fn check(&self, output: &str) -> anyhow::Result<()> {
        let outputs = Vec::from_iter(output.split(SEPARATOR).skip(1));
        anyhow::ensure!(outputs.len() == self.steps.len() + 1, "the shell has ended early");
        for (Step { script, excerpt }, output) in self.steps.iter().zip(outputs) {
            for line in excerpt.lines() {
                let is_printed = single_spaced(output).contains(&single_spaced(line));
                anyhow::ensure!(is_printed, "{line:?} is not in the output of:\n{script}");
            }
        }
        Ok(())
    }
}
