//! Chooses machines of `bmc.toml` by name or by labels.
//!
//! Addresses come from that file alone. A stolen node could report a host of its own as its BMC,
//! and would be sent the password.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use anyhow::{Context as _, Result};
use bmc::file::Machine;
use client::types::Node;
use netboot::serve::Rack;
use sched::spec::Selector;
use zeroize::Zeroizing;

use crate::machine::rack;
use crate::node::select;
use ops_context::context::{Context, Target};
use ops_context::failure::missing;
use ops_context::report::Reporter;
use ops_context::{flocks, input};
use ops_deploy::list;

/// The machines that a command is for.
#[derive(Clone, Copy)]
pub enum Choice<'a> {
    All,
    Name(&'a str),
    /// The `rack.toml` has the labels of machines that are not nodes.
    Labels(&'a Selector, Option<&'a Path>),
}

/// Connects to the flock, and lists its nodes.
pub(super) async fn find_flock(target: &Target) -> Result<(Context, Vec<Node>)> {
    let mut context = Context::find(&flocks::choose(target.clone())?)?;
    if target.flock.is_some() {
        context.drop_root().await?;
    }
    let nodes = list::nodes(&context).await?.nodes;
    Ok((context, nodes))
}

fn read(path: &Path, reporter: &dyn Reporter) -> Result<Vec<Machine>> {
    let text = input::SETTINGS.read_text(path).map(Zeroizing::new);
    let text = text.with_context(|| format!("cannot read {}", path.display()))?;
    if path.metadata().is_ok_and(|it| it.is_file() && it.permissions().mode() & 0o004 != 0) {
        let path = path.display();
        reporter.warn(&format!("every user can read the passwords; run `chmod 600 {path}`"));
    }
    bmc::file::parse(&text).with_context(|| path.display().to_string())
}

/// Reads the file, and chooses. Only labels need a flock.
///
/// # Errors
/// A file is invalid, or no machine is chosen.
pub async fn choose(target: &Target, file: &Path, choice: Choice<'_>) -> Result<Vec<Machine>> {
    let mut machines = read(file, &*target.reporter)?;
    let file = file.display();
    let (names, none) = match choice {
        Choice::All => return Ok(machines),
        Choice::Name(name) => (
            vec![name.to_owned()],
            format!("{file} has no machine {name}; add a [[machine]] with that name"),
        ),
        Choice::Labels(selector, rack) => {
            let rack = rack.map(rack::read).transpose()?;
            let nodes = match find_flock(target).await {
                Ok((_, nodes)) => nodes,
                Err(_) if rack.is_some() => {
                    target.reporter.note("no node answers, so only the labels of --rack count");
                    Vec::new()
                }
                Err(error) => {
                    return Err(error.context("-l needs a running node, or --rack FILE"));
                }
            };
            let listed = Vec::from_iter(machines.iter().map(|it| it.name.as_str()));
            let names = matching(selector, &listed, &nodes, rack.as_ref());
            for name in names.iter().filter(|name| !listed.contains(&name.as_str())) {
                target.reporter.warn(&format!("node {name} is not in {file}, and is passed over"));
            }
            let advice =
                if rack.is_none() { "; those that have not joined need --rack" } else { "" };
            (names, format!("no machine of {file} has these labels{advice}"))
        }
    };
    machines.retain(|machine| names.contains(&machine.name));
    if machines.is_empty() { Err(missing(none)) } else { Ok(machines) }
}

/// The matching nodes in any state, and the matching machines of `listed` that are not nodes.
fn matching(
    selector: &Selector,
    listed: &[&str],
    nodes: &[Node],
    rack: Option<&Rack>,
) -> Vec<String> {
    let strangers = listed.iter().filter(|name| nodes.iter().all(|node| node.name != **name));
    let planned = Vec::from_iter(strangers.filter_map(|name| {
        let labels = rack?.settings_of(name, &[])?.labels;
        Some(Node { name: (*name).to_owned(), labels, ..Node::default() })
    }));
    let all = nodes.iter().chain(&planned);
    all.filter(|node| select::matches(selector, node)).map(|node| node.name.clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_nodes_labels_win_over_those_of_the_rack_file() {
        let entry = |n| {
            format!("[[machine]]\nmac = '02:00:00:00:00:0{n}'\nname = 'n{n}'\nlabels.rack = 'a'\n")
        };
        let rack = Rack::parse(&[1, 2].map(entry).concat()).unwrap();
        let labels = [("rack".to_owned(), "b".to_owned())].into_iter().collect();
        let moved = [Node { name: "n1".into(), state: "dead".into(), labels, ..Node::default() }];
        let names = |selector: &str, nodes, rack| {
            matching(&selector.parse().unwrap(), &["n1", "n2", "n3"], nodes, rack).join(" ")
        };
        assert_eq!(names("rack=a", &[], Some(&rack)), "n1 n2");
        assert_eq!(names("rack=a", &moved, Some(&rack)), "n2");
        assert_eq!(names("rack=b", &moved, Some(&rack)), "n1");
        assert_eq!(names("node=n3", &moved, Some(&rack)), "n3");
        assert_eq!(names("rack!=b", &moved, None), "", "unknown labels match nothing");
    }
}
