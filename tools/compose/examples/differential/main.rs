//! Compares the converter with `docker compose config` on generated projects, and prints JSON.
//!
//! ```sh
//! cargo run -p compose --example differential -- [PROJECTS [FIRST_SEED]]
//! ```
//!
//! `DOCKER_COMPOSE` names the program, by default `docker-compose`; it needs no Docker daemon. The
//! exit code is 1 if a value differs or only the converter refuses a project. The files of those
//! projects are kept.

mod facts;
mod project;
mod random;
mod service;
mod text;
mod yaml;

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::{env, fs, io};

use anyhow::{Context as _, Result};
use compact::BTreeSet;
use compose::{Entry, Files, Request};
use serde_json::{Value, json};

use crate::project::Project;

/// Failures beyond this number are only counted.
const SHOWN_MAX: usize = 20;

struct Disk;

impl Files for Disk {
    fn read(&self, path: &Path, _most: usize) -> io::Result<Vec<u8>> {
        fs::read(path)
    }

    fn stat(&self, path: &Path) -> Option<Entry> {
        let found = path.metadata().ok()?;
        let file = Entry::File { bytes: found.len(), mode: 0o644 };
        Some(if found.is_dir() { Entry::Directory } else { file })
    }

    fn names(&self, path: &Path) -> io::Result<Vec<String>> {
        let name = |entry: fs::DirEntry| entry.file_name().to_string_lossy().into_owned();
        fs::read_dir(path)?.map(|entry| entry.map(name)).collect()
    }
}

enum Outcome {
    /// With the number of values that were compared.
    Equal(usize),
    Differences(Vec<Value>),
    RefusedByUs(String),
    /// There is nothing to compare with; the converter is more lenient in places.
    RefusedByDocker,
}

fn main() -> Result<ExitCode> {
    let number = |at, default| env::args().nth(at).map_or(Ok(default), |text| text.parse::<u64>());
    let usage = "usage: differential [PROJECTS [FIRST_SEED]]";
    let (count, first) = (number(1, 2000).context(usage)?, number(2, 0).context(usage)?);
    let program = env::var("DOCKER_COMPOSE").unwrap_or_else(|_| "docker-compose".into());
    let root = env::temp_dir().join(format!("compose-differential-{}", std::process::id()));
    let (mut equal, mut values, mut differ, mut refused, mut invalid) = (0, 0, 0, 0, 0);
    let (mut failures, mut seed) = (Vec::new(), first);
    // Only projects that Docker Compose accepts count.
    while equal + differ + refused < count {
        let (project, own) = (Project::generate(seed), root.join(seed.to_string()));
        let dir = own.join(project.dir);
        let failure = match compare(&program, &project, &dir)? {
            Outcome::Equal(compared) => {
                (equal, values) = (equal + 1, values + compared);
                None
            }
            Outcome::Differences(all) => {
                differ += 1;
                Some(json!({ "seed": seed, "dir": dir, "differences": all }))
            }
            Outcome::RefusedByUs(error) => {
                refused += 1;
                Some(json!({ "seed": seed, "dir": dir, "error": error }))
            }
            Outcome::RefusedByDocker => {
                invalid += 1;
                anyhow::ensure!(invalid < 100 + 10 * equal, "{program} refuses most projects");
                None
            }
        };
        match failure.filter(|_| failures.len() < SHOWN_MAX) {
            Some(failure) => failures.push(failure),
            None => fs::remove_dir_all(&own)?,
        }
        seed += 1;
    }
    // It stays if it holds a failure.
    let _ = fs::remove_dir(&root);
    let report = json!({
        "projects": count,
        "equal": equal,
        "values_compared": values,
        "differ": differ,
        "refused_only_by_us": refused,
        "skipped_as_refused_by_docker": invalid,
        "failures": failures,
    });
    println!("{report:#}");
    Ok(ExitCode::from(u8::from(equal < count)))
}

fn compare(program: &str, project: &Project, dir: &Path) -> Result<Outcome> {
    for (name, bytes) in &project.files {
        let path = dir.join(name);
        fs::create_dir_all(path.parent().unwrap_or(dir))?;
        fs::write(path, bytes)?;
    }
    let mut vars = project.shell.clone();
    vars.insert("HOME".into(), dir.display().to_string());
    vars.insert("PATH".into(), env::var("PATH")?);
    let mut command = Command::new(program);
    command.current_dir(dir).env_clear().envs(&vars);
    for (option, values) in [
        ("--file", &project.file_options),
        ("--env-file", &project.env_file_options),
        ("--profile", &project.profile_options),
    ] {
        command.args(values.iter().flat_map(|value| [option, value]));
    }
    let output = command.args(["config", "--format", "json"]).output();
    let output = output.with_context(|| format!("cannot run {program}; set DOCKER_COMPOSE"))?;
    let inside = |names: &[&str]| names.iter().map(|name| dir.join(name)).collect::<Vec<PathBuf>>();
    let files = inside(&project.file_options);
    let request = Request {
        files: if files.is_empty() { vec![dir.to_owned()] } else { files },
        profiles: project.profile_options.iter().map(|name| (*name).to_owned()).collect(),
        env_files: inside(&project.env_file_options),
        current_dir: dir.to_owned(),
        vars,
        ..Request::default()
    };
    // An invalid project must not make the converter panic either.
    let converted = compose::convert(&Disk, &request);
    if !output.status.success() {
        return Ok(Outcome::RefusedByDocker);
    }
    let ours = match converted {
        Ok(converted) => facts::of_converter(&converted)?,
        Err(error) => return Ok(Outcome::RefusedByUs(error.to_string())),
    };
    // Its output is a Compose file again, in which each `$` is doubled.
    let config = String::from_utf8(output.stdout)?.replace("$$", "$");
    let theirs = facts::of_docker(&serde_json::from_str(&config)?)?;
    let keys: BTreeSet<&String> = ours.keys().chain(theirs.keys()).collect();
    let differences: Vec<Value> = keys
        .iter()
        .filter(|key| ours.get(**key) != theirs.get(**key))
        .map(|key| json!({ "key": key, "docker": theirs.get(*key), "ours": ours.get(*key) }))
        .collect();
    Ok(match differences.is_empty() {
        true => Outcome::Equal(keys.len()),
        false => Outcome::Differences(differences),
    })
}
