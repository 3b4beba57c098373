//! `volumes_from`: a service gets the mounts of others.

use compact::{BTreeMap, BTreeSet};

use super::Mounts;
use crate::Error;
use crate::load::Project;
use crate::mounts::{From, Mount};
use crate::note::{Notes, Weight};
use crate::yaml::{Key, Node};

const KEY: &str = "volumes_from";

/// Adds the inherited mounts. A service's own mount wins at the same path, but not its image's.
pub(super) fn volumes_from(
    project: &Project,
    mounts: &mut Mounts,
    notes: &mut Notes,
) -> Result<(), Error> {
    let mut walk = Walk {
        project,
        containers: project.containers(),
        mounts,
        notes,
        begun: BTreeSet::new(),
        done: BTreeSet::new(),
    };
    project.services().iter().try_for_each(|(key, service)| walk.visit(&key.name, service))
}

struct Walk<'a> {
    project: &'a Project,
    containers: BTreeMap<String, &'a (Key, Node)>,
    mounts: &'a mut Mounts,
    notes: &'a mut Notes,
    begun: BTreeSet<&'a str>,
    done: BTreeSet<&'a str>,
}

impl<'a> Walk<'a> {
    fn visit(&mut self, name: &'a str, service: &'a Node) -> Result<(), Error> {
        if self.done.contains(name) {
            return Ok(());
        }
        if !self.begun.insert(name) {
            let message = format!("`{KEY}` of `{name}` refers back to the same service");
            return Err(Error::at(&service.at, message).help("list the volumes in `volumes`"));
        }
        // As in Docker, the last entry wins.
        for item in service.items_at(KEY).iter().rev() {
            let text = item.scalar().unwrap_or_default();
            let (other, read_only) = match text.rsplit_once(':') {
                Some((other, mode @ ("ro" | "rw"))) => (other, mode == "ro"),
                _ => (text.as_str(), false),
            };
            let Some((other, node)) = self.find(name, other, item)? else { continue };
            self.visit(other, node)?;
            let [lent, own] = [other, name].map(|it| self.mounts[it].len());
            let bytes =
                self.mounts[other].iter().map(|it| 1000 + it.target.len() * (2 + it.files.len()));
            self.project.budget.spend_bytes(bytes.sum::<usize>() + lent * own);
            self.project.budget.check(&item.at)?;
            let mut theirs = self.mounts[other].clone();
            theirs.retain(|mount| !matches!(mount.from, From::Tmpfs { .. }));
            if theirs.is_empty() {
                let note = format!(
                    "{other} has no `volumes`, and none of its image are known; list the paths \
                     to share in `volumes` of {other}"
                );
                self.notes.add(Weight::Lacking, KEY, name, &item.at, note);
            }
            let own = self.mounts.entry(name.to_owned()).or_default();
            own.retain(|own| !own.is_implied || theirs.iter().all(|it| it.target != own.target));
            theirs.retain(|mount| !own.iter().any(|own| own.target == mount.target));
            own.extend(theirs.into_iter().map(|mount| Mount {
                read_only: read_only || mount.read_only,
                options: None,
                is_implied: false,
                ..mount
            }));
        }
        self.done.insert(name);
        Ok(())
    }

    /// The service that `SERVICE` or `container:NAME` refers to.
    fn find(
        &mut self,
        service: &str,
        other: &str,
        item: &Node,
    ) -> Result<Option<(&'a str, &'a Node)>, Error> {
        let container = other.strip_prefix("container:");
        let found = match container {
            Some(name) => self.containers.get(name).copied(),
            None => self.project.service(other),
        };
        if found.is_none() && container.is_none() {
            let error = Error::at(&item.at, format!("`{KEY}: {other}`: there is no such service"));
            return Err(error.help("check the name, and enable the service's profile"));
        }
        if found.is_none() {
            let note = "the volumes of a container outside this file are not mounted; declare \
                        them with `external: true` and list them in `volumes`";
            self.notes.add(Weight::Lacking, KEY, service, &item.at, note);
        }
        Ok(found.map(|(key, node)| (key.name.as_str(), node)))
    }
}
