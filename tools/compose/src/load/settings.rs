//! The files, variables and profiles that options and the `COMPOSE_*` variables select.

use std::path::{Path, PathBuf};

use compact::{BTreeMap, BTreeSet};

use super::{Loader, in_env_file, not_text};
use crate::canonical::absolute;
use crate::vars::Vars;
use crate::yaml::{Node, Value};
use crate::{Entry, Error, Files, Request, dotenv, encoding};

/// The default files of Docker Compose. The first that exists is read.
const DEFAULTS: [&str; 4] =
    ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];
/// The first of these that exists overrides the default file, whichever that is.
const OVERRIDES: [&str; 4] = [
    "compose.override.yml",
    "compose.override.yaml",
    "docker-compose.override.yml",
    "docker-compose.override.yaml",
];

fn is_file(files: &dyn Files, path: &Path) -> bool {
    files.stat(path).is_some_and(|entry| entry != Entry::Directory)
}

fn first_file(files: &dyn Files, dir: &Path, names: &[&str]) -> Option<PathBuf> {
    names.iter().map(|name| dir.join(name)).find(|path| is_file(files, path))
}

fn is_dot_env_disabled(vars: &Vars) -> bool {
    let value = vars.values.get("COMPOSE_DISABLE_ENV_FILE").map(String::as_str);
    matches!(value, Some("1" | "t" | "T" | "true" | "True" | "TRUE"))
}

pub(super) fn override_file(files: &dyn Files, dir: &Path) -> Option<PathBuf> {
    first_file(files, dir, &OVERRIDES)
}

/// Whether `docker compose` would find a project in a directory: it has a default file, or the
/// file that `COMPOSE_FILE` names. [`Request::files`] is not used.
pub fn is_project(files: &dyn Files, dir: &Path, request: &Request) -> bool {
    let clean = absolute(dir, "", "");
    let is_inside = |path: &PathBuf| path.starts_with(&clean) && is_file(files, path);
    first_file(files, dir, &DEFAULTS).is_some()
        || Loader::new(files, request)
            .files_of(dir, request)
            .is_ok_and(|paths| paths.first().is_some_and(is_inside))
}

/// The files of a request, with each directory replaced by its Compose files.
pub(crate) fn paths(files: &dyn Files, request: &Request) -> Result<Vec<PathBuf>, Error> {
    let mut paths = Vec::new();
    for path in &request.files {
        match files.stat(path) {
            Some(Entry::Directory) => {
                paths.extend(Loader::new(files, request).files_of(path, request)?);
            }
            _ => paths.push(path.clone()),
        }
    }
    let mut known = BTreeSet::new();
    paths.retain(|path| known.insert(path.clone()));
    Ok(paths)
}

impl Loader<'_> {
    /// The files that `docker compose` reads when it is started in `dir`.
    fn files_of(&mut self, dir: &Path, request: &Request) -> Result<Vec<PathBuf>, Error> {
        let vars = self.project_variables(request, dir, &[dir])?;
        let setting = |name: &str| vars.values.get(name).filter(|value| !value.is_empty());
        if let Some(list) = setting("COMPOSE_FILE") {
            let separator = setting("COMPOSE_PATH_SEPARATOR").map_or(":", String::as_str);
            let path = |name: &str| {
                let path = absolute(dir, name, &self.home);
                is_file(self.files, &path).then_some(path).ok_or_else(|| {
                    let dir = dir.display();
                    Error::new(format!("COMPOSE_FILE names `{name}`, which is not a file in {dir}"))
                        .help("correct the variable in the shell or in .env, or pass the files")
                })
            };
            return list.split(separator).map(path).collect();
        }
        let first = first_file(self.files, dir, &DEFAULTS)
            .ok_or_else(|| Error::new(format!("there is no Compose file in {}", dir.display())))?;
        Ok([first].into_iter().chain(override_file(self.files, dir)).collect())
    }

    /// The caller's variables, and below them those of `--env-file`, else of `COMPOSE_ENV_FILES`
    /// (relative to `current_dir`), else of the `.env` in each of `dirs`.
    pub(super) fn project_variables(
        &mut self,
        request: &Request,
        current_dir: &Path,
        dirs: &[&Path],
    ) -> Result<Vars, Error> {
        let mut vars = Vars { values: request.vars.clone(), ..Vars::default() };
        let mut named = request.env_files.clone();
        if named.is_empty() {
            let list = request.vars.get("COMPOSE_ENV_FILES").map_or("", String::as_str);
            let names = list.split(',').filter(|name| !name.is_empty());
            named.extend(names.map(|name| absolute(current_dir, name, &self.home)));
        }
        // Docker Compose reads the files once for its own settings. All lines then see those, and
        // a .env can disable the rest of itself.
        let mut first = Vars { values: request.vars.clone(), ..Vars::default() };
        self.add_files(&mut first, &named, dirs)?;
        vars.values
            .extend(first.values.into_iter().filter(|(name, _)| name.starts_with("COMPOSE_")));
        self.add_files(&mut vars, &named, dirs)?;
        Ok(vars)
    }

    fn add_files(
        &mut self,
        vars: &mut Vars,
        named: &[PathBuf],
        dirs: &[&Path],
    ) -> Result<(), Error> {
        if !named.is_empty() || is_dot_env_disabled(vars) {
            return self.add_variables(vars, named);
        }
        dirs.iter().try_for_each(|dir| self.add_dot_env(vars, dir))
    }

    pub(super) fn add_dot_env(&mut self, vars: &mut Vars, dir: &Path) -> Result<(), Error> {
        self.add_variables(vars, first_file(self.files, dir, &[".env"]).as_slice())
    }

    /// Adds the variables that are not set yet. Among the files, the last one wins.
    pub(super) fn add_variables(
        &mut self,
        vars: &mut Vars,
        paths: &[PathBuf],
    ) -> Result<(), Error> {
        let mut values = BTreeMap::new();
        for path in paths {
            let text = encoding::decode_env_file(self.bytes(path, None)?)
                .map_err(|error| not_text(path, error))?;
            let entries = dotenv::parse(&text, vars, &|_| None, &mut values);
            entries.map_err(|mistake| in_env_file(path, mistake))?;
        }
        for (name, value) in values {
            vars.values.entry(name).or_insert(value);
        }
        // Unset variables in `.env` itself are not reported.
        vars.unset.borrow_mut().clear();
        Ok(())
    }
}

/// Removes and returns the services whose profiles are not enabled. `--profile` replaces
/// `COMPOSE_PROFILES`.
pub(super) fn apply_profiles(
    request: &Request,
    root: &mut Node,
    vars: &Vars,
) -> BTreeMap<String, Vec<String>> {
    let on: BTreeSet<&str> = match vars.values.get("COMPOSE_PROFILES") {
        Some(list) if request.profiles.is_empty() => list.split(',').map(str::trim).collect(),
        _ => request.profiles.iter().map(|profile| profile.trim()).collect(),
    };
    let mut off = BTreeMap::new();
    let Some(Node { value: Value::Map(services), .. }) = root.get_mut("services") else {
        return off;
    };
    services.retain(|(key, service)| {
        let profiles = service.strings_at("profiles");
        let is_on = profiles.is_empty()
            || on.contains("*")
            || profiles.iter().any(|profile| on.contains(profile.as_str()));
        if !is_on {
            off.insert(key.name.clone(), profiles);
        }
        is_on
    });
    off
}
