//! Parses each whole file in the reference: a block whose first line is a comment with its name.

use std::io;
use std::path::{Path, PathBuf};

use anyhow::{Result, anyhow};
use compose::Entry;

/// A project in which every other file is empty.
struct Project<'a>(PathBuf, &'a str);

impl compose::Files for Project<'_> {
    fn read(&self, path: &Path, _: usize) -> io::Result<Vec<u8>> {
        Ok(if path == self.0 { self.1.into() } else { Vec::new() })
    }

    fn stat(&self, path: &Path) -> Option<Entry> {
        let is_file = path.extension().is_some();
        Some(if is_file { Entry::File { bytes: 1, mode: 0o644 } } else { Entry::Directory })
    }

    fn names(&self, _: &Path) -> io::Result<Vec<String>> {
        Ok(Vec::new())
    }
}

fn parse(name: &str, text: &str) -> Result<()> {
    match name {
        "node.toml" => drop(setup::config::NodeFile::parse(text)?),
        "rack.toml" => drop(netboot::serve::Rack::parse(text)?),
        // Its settings name files, and are checked only when the service starts.
        "team/serve.toml" => drop(toml::from_str::<toml::Table>(text)?),
        "bmc.toml" => drop(bmc::file::parse(text)?),
        _ if name.ends_with(".toml") => {
            let text = ops_deploy::specs::sites::for_site(text.into(), Some("berlin"))?;
            sched::Spec::parse(&text, name).map_err(|errors| anyhow!("{}", errors[0]))?;
        }
        _ => {
            let project = Project(Path::new("/shop").join(name), text);
            let files = vec![project.0.clone()];
            let vars = [("HOME".into(), "/root".into())].into();
            let request = compose::Request { files, vars, is_offline: true, ..Default::default() };
            compose::convert(&project, &request)?;
        }
    }
    Ok(())
}

#[test]
fn the_files_of_the_reference_are_valid() {
    let (mut count, mut errors) = (0, Vec::new());
    for page in std::fs::read_dir(Path::new(super::CLONE).join("docs/reference")).unwrap() {
        let page = page.unwrap().path();
        for block in std::fs::read_to_string(&page).unwrap().split("```").skip(1).step_by(2) {
            let text = block.split_once('\n').unwrap_or_default().1;
            let name = text.lines().next().and_then(|line| line.strip_prefix("# "));
            let is_file = |it: &&str| it.ends_with(".toml") || it.ends_with(".yaml");
            let Some(name) = name.filter(|it| !it.contains(' ')).filter(is_file) else { continue };
            count += 1;
            let error = parse(name, text).err();
            errors.extend(error.map(|it| format!("{}, {name}: {it:#}", page.display())));
        }
    }
    assert!(errors.is_empty(), "{}", errors.join("\n"));
    assert!(count > 50, "only {count} files were found");
}
