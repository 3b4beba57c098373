//! Adoption: an operator gives a name, labels and credentials to a machine that is in maintenance
//! or belongs to no flock.
//!
//! The request is validated as a whole before any of it takes effect. It is then written beside
//! `node.toml`, and to the state disk if there is one: the next boot restores the boot image's
//! `node.toml`, and [`install`] replaces it with the adopted one.

use std::path::{Path, PathBuf};

use client::types::Adopt;
use compact::BTreeMap;
use identity::Error;
use identity::{Credentials, write_public};

use crate::config::NodeFile;

/// The directory on the state disk that holds the adopted files.
const ADOPTED_DIR: &str = "adopted";

/// Where an adoption was written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AdoptionTarget {
    /// Beside `node.toml`, for this boot.
    pub dir: PathBuf,
    /// On the state disk, for later ones.
    pub disk: Option<PathBuf>,
}

impl AdoptionTarget {
    /// Describes where the files are and how long they last. `in_memory`: the machine has no disk.
    #[must_use]
    pub fn words(&self, in_memory: bool) -> String {
        match &self.disk {
            Some(dir) => format!("configuration saved on the node's disk in {}", dir.display()),
            None if in_memory => format!(
                "configuration saved in {}, which is in memory and is lost at the next boot",
                self.dir.display()
            ),
            None => format!("configuration saved in {}", self.dir.display()),
        }
    }
}

/// Validates an adoption and writes it. `flock`, if given, is the only flock that the credentials
/// may belong to. `disk`: the state directory survives a reboot.
///
/// # Errors
/// The request is invalid or cannot be written. The previous configuration then stays in effect.
pub fn adopt(
    request: &Adopt,
    file: &NodeFile,
    file_path: &Path,
    flock: Option<&str>,
    disk: bool,
) -> Result<AdoptionTarget, Error> {
    let bad = |reason: String| Error::Malformed { what: "adoption", reason };
    let mut labels = file.labels.clone();
    labels.extend(request.labels.clone());
    let join = if request.join.is_empty() { file.join.clone() } else { request.join.clone() };
    let name = Some(request.name.clone());
    let adopted = NodeFile { join, name, maintenance: false, labels, ..file.clone() };
    let text = adopted.to_text().map_err(|e| bad(e.to_string()))?;
    NodeFile::parse(&text).map_err(|e| bad(e.to_string()))?;
    // Write to a scratch directory and load it as the agent will, before replacing anything.
    let trial = file.run.join("adopting");
    write_all(&trial, &request.files, &text)?;
    let read = Credentials::open(&trial).and_then(|credentials| {
        identity::tls::server(&trial)?;
        identity::rotation::Ring::read(&trial.join(identity::rotation::FILE))?;
        Ok(credentials)
    });
    let removed = fstree::remove(&trial);
    let credentials = read?;
    removed.map_err(|e| Error::io("remove", &trial, e))?;
    if credentials.node != request.name {
        return Err(bad(format!(
            "the credentials are for node {}, not {}",
            credentials.node, request.name
        )));
    }
    if flock.is_some_and(|id| id != credentials.info.id) {
        return Err(bad("the credentials belong to another flock".into()));
    }
    let stored = disk.then(|| file.state.join(ADOPTED_DIR));
    if let Some(dir) = &stored {
        write_all(dir, &request.files, &text)?;
    }
    write_to(&file.credentials, file_path, &request.files, &text)?;
    forget_former(&file.state)?;
    let dir = file_path.parent().unwrap_or(Path::new("/")).to_owned();
    Ok(AdoptionTarget { dir, disk: stored })
}

/// Replaces the boot image's configuration with an adoption from the state disk. Returns whether
/// there was one.
///
/// # Errors
/// The files cannot be read or written.
pub fn install(file: &NodeFile, file_path: &Path) -> Result<bool, Error> {
    let stored = file.state.join(ADOPTED_DIR);
    let node_toml = stored.join("node.toml");
    if !node_toml.exists() {
        return Ok(false);
    }
    let text = identity::read_text(&node_toml)?;
    NodeFile::parse(&text)
        .map_err(|e| Error::Config { path: node_toml.clone(), reason: e.to_string() })?;
    write_to(&file.credentials, file_path, &identity::transfer::files_of(&stored)?, &text)?;
    Ok(true)
}

fn write_all(dir: &Path, files: &BTreeMap<String, String>, text: &str) -> Result<(), Error> {
    write_to(dir, &dir.join("node.toml"), files, text)
}

/// Writes `node.toml` last, because it activates the credentials.
fn write_to(
    dir: &Path,
    file_path: &Path,
    files: &BTreeMap<String, String>,
    text: &str,
) -> Result<(), Error> {
    identity::transfer::write(dir, files)?;
    write_public(file_path, text.as_bytes())
}

/// Deletes state stored under the previous name, which the agent would report as corrupt.
fn forget_former(state: &Path) -> Result<(), Error> {
    for name in ["gossip", "network.json"] {
        identity::transfer::remove(&state.join(name))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use bundle::Bundle;

    use super::*;

    #[test]
    fn adoption_is_all_or_nothing() {
        let dir = scratch::temp_dir("adopt");
        let bundle = Bundle::create(&dir.join("bundle"), "test", "alice").unwrap();
        let etc = dir.join("etc");
        bundle.issue_node("new", &etc).unwrap();
        bundle.issue_node("n7", &dir.join("n7")).unwrap();
        let file = NodeFile {
            maintenance: true,
            credentials: etc.clone(),
            state: dir.join("state"),
            run: dir.join("run"),
            ..NodeFile::default()
        };
        let path = etc.join("node.toml");
        fs::write(&path, toml::to_string(&file).unwrap()).unwrap();
        fs::create_dir_all(file.state.join("gossip")).unwrap();
        let request = Adopt {
            name: "n7".into(),
            join: Vec::new(),
            labels: [("rack".to_owned(), "r1".to_owned())].into(),
            files: identity::transfer::files_of(&dir.join("n7")).unwrap(),
        };
        let id = bundle.info.id.as_str();

        let wrong = Adopt { name: "n8".into(), ..request.clone() };
        let error = adopt(&wrong, &file, &path, Some(id), true).unwrap_err().to_string();
        assert!(error.contains("for node n7, not n8"), "{error}");
        let mut rotated = request.clone();
        rotated.files.insert(identity::rotation::FILE.into(), "no ring".into());
        let error = adopt(&rotated, &file, &path, Some(id), true).unwrap_err().to_string();
        assert!(error.contains("gossip.ring") && !error.contains("no ring"), "{error}");
        let mut short = request.clone();
        short.files.remove("node.key");
        assert!(
            adopt(&short, &file, &path, Some(id), true)
                .unwrap_err()
                .to_string()
                .contains("node.key")
        );
        let error = adopt(&request, &file, &path, Some("00"), true).unwrap_err().to_string();
        assert!(error.contains("another flock"), "{error}");
        assert_eq!(Credentials::open(&etc).unwrap().node, "new", "nothing has changed");
        assert!(!install(&file, &path).unwrap());

        // The flock's key has been rotated.
        let ring = bundle.keys().unwrap().next([]).unwrap();
        ring.write(&dir.join("n7").join(identity::rotation::FILE)).unwrap();
        let request =
            Adopt { files: identity::transfer::files_of(&dir.join("n7")).unwrap(), ..request };
        let written = adopt(&request, &file, &path, Some(id), true).unwrap();
        assert_eq!(written.disk, Some(file.state.join("adopted")));
        let now = NodeFile::open(&path).unwrap();
        assert!(!now.maintenance && now.name.as_deref() == Some("n7"));
        assert_eq!(now.labels["rack"], "r1");
        assert_eq!(Credentials::open(&etc).unwrap().node, "n7");
        assert!(!file.state.join("gossip").exists(), "that was another name's");

        // The next boot restores the image's files; the state disk overrides them.
        bundle.issue_node("new", &etc).unwrap();
        fs::write(&path, toml::to_string(&file).unwrap()).unwrap();
        assert!(install(&file, &path).unwrap());
        assert_eq!(Credentials::open(&etc).unwrap().node, "n7");
        assert_eq!(NodeFile::open(&path).unwrap().name.as_deref(), Some("n7"));

        // A newer build wrote a key unknown to this one, and the machine was rolled back.
        let stored = file.state.join("adopted/node.toml");
        let later = fs::read_to_string(&stored).unwrap().replace("name =", "colour = 3\nname =");
        fs::write(&stored, later).unwrap();
        assert!(install(&file, &path).unwrap());
        assert_eq!(NodeFile::open(&path).unwrap().before["colour"].as_integer(), Some(3));
        use std::os::unix::fs::PermissionsExt as _;

        assert!(
            identity::rotation::Ring::read(&etc.join(identity::rotation::FILE)).unwrap()
                == Some(ring)
        );
        let stored =
            ["node.key", "gossip.key", "gossip.ring"].map(|n| format!("state/adopted/{n}"));
        for secret in stored.into_iter().chain(["etc/node.key".into(), "etc/gossip.ring".into()]) {
            assert_eq!(
                fs::metadata(dir.join(&secret)).unwrap().permissions().mode() & 0o777,
                0o600
            );
        }
        fs::remove_dir_all(dir).unwrap();
    }
}
