//! Complete specs built around the example of one key, for tests and to validate hints.

use super::{Key, Place, Section};

impl Section {
    /// A complete spec that contains the example of `key`.
    #[must_use]
    pub fn whole(&self, key: &Key) -> String {
        let name = |line: &str| line.split(" = ").next().unwrap_or_default().to_owned();
        let own: Vec<String> = key.example.lines().map(name).collect();
        // Leaves out the lines whose keys the example sets.
        let rest = |lines: &str| -> String {
            let others = lines.lines().filter(|line| !own.contains(&name(line)));
            others.map(|line| format!("{line}\n")).collect()
        };
        let example = key.example;
        let top = "app = \"example\"";
        let container = "name = \"main\"\nimage = \"example:1\"";
        // Some keys need a particular `kind`.
        let top = match key.name {
            "completions" | "parallelism" | "retries" | "no_retry" | "deadline" => {
                "app = \"example\"\nkind = \"job\""
            }
            "schedule" | "zone" | "overlap" | "catch_up" | "splay" => {
                "app = \"example\"\nkind = \"cron\"\nschedule = \"@daily\""
            }
            _ => top,
        };
        let mut text = match self.place {
            Place::Top if own.contains(&"container".to_owned()) => {
                format!("{}{example}\n", rest(top))
            }
            Place::Top => format!("{}{example}\n[[container]]\n{container}\n", rest(top)),
            Place::Container if own.contains(&"exec".to_owned()) => {
                format!("{top}\n[[container]]\nname = \"main\"\n{example}\n")
            }
            Place::Container => format!("{top}\n[[container]]\n{}{example}\n", rest(container)),
            // Such an app has no containers.
            Place::Table("[service]", _) if matches!(key.name, "apps" | "external") => {
                format!("{top}\n[service]\n{example}\n")
            }
            // Host, image and external volumes have no size.
            Place::Table("[[volume]]", _)
                if matches!(key.name, "path" | "create" | "image" | "external") =>
            {
                format!(
                    "{top}\n[[container]]\n{container}\n[[volume]]\nname = \"data\"\n{example}\n"
                )
            }
            // Its targets need a memory limit and a host name.
            Place::Table("[scale]", needs) => format!(
                "{top}\n[[container]]\n{container}\nmemory = \"1Gi\"\n\
                 [[publish]]\nhost = \"example.com\"\nto = 80\n[scale]\n{}{example}\n",
                rest(needs)
            ),
            Place::Table(heading, needs) => {
                let needs = if own.contains(&"host".to_owned()) { "" } else { needs };
                format!("{top}\n[[container]]\n{container}\n{heading}\n{}{example}\n", rest(needs))
            }
        };
        if example.contains("volume = \"data\"") {
            text.push_str("[[volume]]\nname = \"data\"\nsize = \"1Gi\"\n");
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::super::SECTIONS;
    use crate::Spec;

    #[test]
    fn each_example_is_a_spec() {
        for section in SECTIONS {
            for key in section.keys {
                let text = section.whole(key);
                let parsed = Spec::parse(&text, key.name);
                assert!(parsed.is_ok(), "{} in {}: {text}\n{parsed:?}", key.name, section.name);
                assert!(key.example.contains(key.name), "{} is not in its own example", key.name);
            }
        }
    }
}
