//! Loads files, includes and `extends` into one project.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use crate::canonical::{self, Base, absolute};
use crate::dotenv;
use crate::merge::{drop_resets, merge};
use crate::scalar::truth;
use crate::vars::{Fault, Vars};
use crate::yaml::{self, At, Key, Node, Value};
use crate::{Entry, Error, Files, Request, encoding, kube, shape};

/// Files of one project, including those included or extended.
const FILES_MAX: usize = 200;
/// The override files that Docker Compose reads by default.
const OVERRIDES: [&str; 4] = [
    "compose.override.yaml",
    "compose.override.yml",
    "docker-compose.override.yml",
    "docker-compose.override.yaml",
];

/// The merged files, with short forms expanded.
pub(crate) struct Project {
    pub(crate) name: String,
    pub(crate) dir: PathBuf,
    pub(crate) root: Node,
    pub(crate) vars: Vars,
    /// Services disabled by their profiles.
    pub(crate) off: BTreeMap<String, Vec<String>>,
    /// A file beside the first one that Docker Compose would have read as well.
    pub(crate) ignored_override: Option<PathBuf>,
}

impl Project {
    pub(crate) fn section(&self, name: &str) -> &[(Key, Node)] {
        self.root.get(name).map(Node::entries).unwrap_or_default()
    }

    pub(crate) fn services(&self) -> &[(Key, Node)] {
        self.section("services")
    }

    /// An entry of the top-level `volumes`.
    pub(crate) fn volume(&self, key: &str) -> Option<&Node> {
        self.root.get("volumes")?.get(key)
    }

    /// A path, relative to the project's directory if it is in there.
    pub(crate) fn shown(&self, path: &Path) -> String {
        match path.strip_prefix(&self.dir) {
            Ok(inner) if inner.as_os_str().is_empty() => ".".to_owned(),
            Ok(inner) => format!("./{}", inner.display()),
            Err(_) => path.display().to_string(),
        }
    }
}

struct Loader<'a> {
    files: &'a dyn Files,
    home: String,
    read: usize,
}

/// A file's base path and variables.
struct Scope<'a> {
    dir: &'a Path,
    vars: &'a Vars,
}

pub(crate) fn load(files: &dyn Files, request: &Request) -> Result<Project, Error> {
    let first = request.files.first().ok_or_else(|| Error::new("no Compose file was given"))?;
    let dir = first.parent().unwrap_or(Path::new("/")).to_owned();
    let home = request.vars.get("HOME").cloned().unwrap_or_default();
    let mut loader = Loader { files, home, read: 0 };
    let mut vars = loader.variables(&dir, &request.env_files, request.vars.clone())?;
    let name = loader.project_name(request, &vars, &dir)?;
    // Files may interpolate it.
    vars.values.insert("COMPOSE_PROJECT_NAME".into(), name.clone());
    let scope = Scope { dir: &dir, vars: &vars };
    let mut root = loader.whole(&request.files, &scope, &mut Vec::new())?;
    drop_resets(&mut root);
    let off = profiles(request, &mut root, &vars);
    let ignored_override = (request.files.len() == 1)
        .then(|| {
            OVERRIDES.iter().map(|name| dir.join(name)).find(|path| files.stat(path).is_some())
        })
        .flatten()
        .filter(|path| path != first);
    Ok(Project { name, dir, root, vars, off, ignored_override })
}

/// The documents of all files, if they are objects of Kubernetes.
pub(crate) fn objects(files: &dyn Files, request: &Request) -> Result<Option<Vec<Node>>, Error> {
    let mut loader = Loader { files, home: String::new(), read: 0 };
    let mut documents = Vec::new();
    for path in &request.files {
        let text = loader.text(path, None)?;
        if !text.contains("apiVersion") {
            return Ok(None);
        }
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        documents
            .extend(yaml::parse(&name, &text)?.into_iter().filter(|document| !document.is_null()));
    }
    documents.iter_mut().for_each(kube::keep_dates);
    Ok(documents.iter().all(kube::is_object).then_some(documents).filter(|all| !all.is_empty()))
}

/// The project's name as release 5157855 read it, without parsing the file.
fn name_line(text: &str) -> Option<&str> {
    let line = text.lines().find_map(|line| line.strip_prefix("name:"))?;
    Some(line.split(" #").next()?.trim().trim_matches(['"', '\'']))
}

/// Removes services whose profiles are not enabled.
fn profiles(request: &Request, root: &mut Node, vars: &Vars) -> BTreeMap<String, Vec<String>> {
    let more = vars.values.get("COMPOSE_PROFILES").cloned().unwrap_or_default();
    let on: BTreeSet<&str> =
        request.profiles.iter().map(String::as_str).chain(more.split(',')).map(str::trim).collect();
    let mut off = BTreeMap::new();
    let Some(Node { value: Value::Map(services), .. }) = root.get_mut("services") else {
        return off;
    };
    services.retain(|(key, service)| {
        let list = service.get("profiles").map(Node::items).unwrap_or_default();
        let profiles: Vec<String> = list.iter().filter_map(Node::scalar).collect();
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

impl Loader<'_> {
    /// As in Docker Compose: from an option, a variable, the file, or the folder.
    fn project_name(
        &mut self,
        request: &Request,
        vars: &Vars,
        dir: &Path,
    ) -> Result<String, Error> {
        let by_variable = vars.values.get("COMPOSE_PROJECT_NAME").filter(|name| !name.is_empty());
        let mut name = request.project.clone().or_else(|| by_variable.cloned());
        let mut former = name.clone();
        let filled = |value: &str| vars.fill(value).ok().filter(|name| !name.is_empty());
        for path in request.files.iter().rev() {
            if name.is_some() && former.is_some() {
                break;
            }
            let text = self.text(path, None)?;
            let file = path.strip_prefix(dir).unwrap_or(path).display().to_string();
            let documents = yaml::parse(&file, &text)?;
            let mut values = documents.iter().filter_map(|root| root.get("name")?.literal());
            name = name.or_else(|| values.next_back().and_then(filled));
            former = former.or_else(|| name_line(&text).and_then(filled));
        }
        let of_dir = || dir.file_name().map(|name| name.to_string_lossy().into_owned());
        let name = name.or_else(of_dir).unwrap_or_default();
        let fine = crate::app::name(&name);
        if fine.is_empty() {
            let error = Error::new(format!(
                "`{name}` is not a valid project name: it needs letters or digits"
            ));
            return Err(
                error.help("name the project with `--project shop`, or `name: shop` in the file")
            );
        }
        let former = crate::app::name(&former.or_else(of_dir).unwrap_or_default());
        let flock = &request.flock;
        if flock.local.iter().any(|local| local.namespace == former) && !flock.has_data_in(&fine) {
            let error = Error::new(format!(
                "the project is named `{fine}`, but an earlier release read its name as \
                 `{former}`, and that namespace has volumes with data"
            ));
            return Err(error.help(format!(
                "keep the data with `--project {former}`, or start without it with `--project \
                 {fine}`"
            )));
        }
        Ok(fine)
    }

    fn text(&mut self, path: &Path, at: Option<&At>) -> Result<String, Error> {
        encoding::decode(self.bytes(path, at)?).map_err(|error| not_text(path, error))
    }

    fn bytes(&mut self, path: &Path, at: Option<&At>) -> Result<Vec<u8>, Error> {
        let place = |message: String| match at {
            Some(at) => Error::at(at, message),
            None => Error::new(message),
        };
        self.read += 1;
        if self.read > FILES_MAX {
            return Err(place(format!("more than {FILES_MAX} files are included or extended")));
        }
        self.files.read(path, yaml::FILE_BYTES_MAX).map_err(|e| {
            let error = place(format!("cannot read {}: {e}", path.display()));
            match e.kind() {
                std::io::ErrorKind::FileTooLarge => error.help("split the file into smaller ones"),
                _ => error,
            }
        })
    }

    /// Variables for `${…}`: the caller's own, then those of `.env`.
    fn variables(
        &mut self,
        dir: &Path,
        env_files: &[PathBuf],
        own: BTreeMap<String, String>,
    ) -> Result<Vars, Error> {
        let mut vars = Vars { values: own, ..Vars::default() };
        let default = dir.join(".env");
        let found = self.files.stat(&default).is_some_and(|entry| entry != Entry::Directory);
        let env_files: Vec<PathBuf> = match env_files {
            [] if found => vec![default],
            named => named.to_vec(),
        };
        let mut values = BTreeMap::new();
        for path in env_files {
            let text = encoding::decode_env_file(self.bytes(&path, None)?)
                .map_err(|error| not_text(&path, error))?;
            let entries = dotenv::parse(&text, &vars, &|name| values.get(name).cloned());
            for (name, value) in entries.map_err(|mistake| in_env_file(&path, mistake))? {
                values.extend(value.map(|value| (name, value)));
            }
        }
        for (name, value) in values {
            vars.values.entry(name).or_insert(value);
        }
        // Unset variables in `.env` itself are not reported.
        vars.unset.borrow_mut().clear();
        Ok(vars)
    }

    /// Merges several files.
    fn whole(
        &mut self,
        files: &[PathBuf],
        scope: &Scope<'_>,
        above: &mut Vec<PathBuf>,
    ) -> Result<Node, Error> {
        let mut whole: Option<Node> = None;
        for path in files {
            if above.contains(path) {
                return Err(Error::new(format!("{} includes itself", path.display())));
            }
            above.push(path.clone());
            for document in self.documents(path, scope, None)? {
                let mut document = self.extended(document, path, scope)?;
                if let Some(include) = document.remove("include") {
                    let base = self.included(&include, scope, above)?;
                    add_included(&mut document, base)?;
                }
                match &mut whole {
                    Some(whole) => merge(whole, document, &[]),
                    None => whole = Some(document),
                }
            }
            above.pop();
        }
        let first = files.first().map(|path| path.display().to_string()).unwrap_or_default();
        let whole =
            whole.filter(|whole| whole.get("services").is_some_and(|s| !s.entries().is_empty()));
        whole.ok_or_else(|| Error::new(format!("{first} has no `services`")))
    }

    /// The documents of a file, with variables filled in and services in their long form.
    fn documents(
        &mut self,
        path: &Path,
        scope: &Scope<'_>,
        at: Option<&At>,
    ) -> Result<Vec<Node>, Error> {
        let text = self.text(path, at)?;
        let name = path.strip_prefix(scope.dir).unwrap_or(path).display().to_string();
        let mut documents = yaml::parse(&name, &text)?;
        documents.retain(|document| !document.is_null());
        for document in &mut documents {
            check(document)?;
            fill(document, scope.vars)?;
            let base = Base { dir: scope.dir, home: &self.home };
            if let Some(Node { value: Value::Map(services), .. }) = document.get_mut("services") {
                for (key, service) in services {
                    if !matches!(service.value, Value::Map(_)) {
                        let message =
                            format!("the service `{}` is {}, not a map", key.name, service.kind());
                        return Err(Error::at(&key.at, message));
                    }
                    canonical::service(service, &base)?;
                }
            }
            for section in ["secrets", "configs"] {
                let Some(Node { value: Value::Map(entries), .. }) = document.get_mut(section)
                else {
                    continue;
                };
                for (_, entry) in entries {
                    if let Some(file) = entry.get_mut("file") {
                        let path =
                            absolute(scope.dir, &file.scalar().unwrap_or_default(), &self.home);
                        file.value = Value::Text(path.display().to_string());
                    }
                }
            }
            shape::check(document)?;
        }
        Ok(documents)
    }

    /// Resolves `extends` in a document.
    fn extended(
        &mut self,
        mut document: Node,
        path: &Path,
        scope: &Scope<'_>,
    ) -> Result<Node, Error> {
        let services = document.get("services").cloned();
        let Some(Node { value: Value::Map(entries), .. }) = document.get_mut("services") else {
            return Ok(document);
        };
        let all = services.unwrap_or_else(|| Node::new(&At::default(), Value::Null));
        for (key, service) in entries {
            let mut above = vec![(path.to_owned(), key.name.clone())];
            *service = self.extend(service.clone(), &all, path, scope, &mut above)?;
        }
        Ok(document)
    }

    fn extend(
        &mut self,
        mut service: Node,
        siblings: &Node,
        path: &Path,
        scope: &Scope<'_>,
        above: &mut Vec<(PathBuf, String)>,
    ) -> Result<Node, Error> {
        let Some(extends) = service.remove("extends") else { return Ok(service) };
        let named = extends.scalar().or_else(|| extends.get("service")?.scalar());
        let named = named.ok_or_else(|| {
            Error::at(
                &extends.at,
                "`extends` is missing its \
                 `service` key",
            )
        })?;
        let file = extends.get("file").and_then(Node::scalar);
        let file = file.map_or(path.to_owned(), |file| absolute(scope.dir, &file, &self.home));
        if above.contains(&(file.clone(), named.clone())) {
            return Err(Error::at(&extends.at, format!("`{named}` extends itself")));
        }
        above.push((file.clone(), named.clone()));
        let dir = file.parent().unwrap_or(Path::new("/")).to_owned();
        let other = match file == path {
            true => None,
            false => {
                let scope = Scope { dir: &dir, vars: scope.vars };
                let documents = self.documents(&file, &scope, Some(&extends.at))?;
                documents.into_iter().find_map(|mut document| document.remove("services"))
            }
        };
        let siblings = other.as_ref().unwrap_or(siblings);
        let base = siblings.get(&named).cloned().ok_or_else(|| {
            Error::at(&extends.at, format!("there is no service `{named}` in {}", file.display()))
        })?;
        let inner = if file == path { scope.dir } else { &dir };
        let scope = Scope { dir: inner, vars: scope.vars };
        let mut base = self.extend(base, siblings, &file, &scope, above)?;
        merge(&mut base, service, &["services", &named]);
        Ok(base)
    }

    fn included(
        &mut self,
        include: &Node,
        scope: &Scope<'_>,
        above: &mut Vec<PathBuf>,
    ) -> Result<Node, Error> {
        let mut whole = Node::new(&include.at, Value::Map(Vec::new()));
        for entry in include.items() {
            let strings = |node: Option<&Node>| -> Vec<String> {
                let Some(node) = node else { return Vec::new() };
                node.scalar()
                    .into_iter()
                    .chain(node.items().iter().filter_map(Node::scalar))
                    .collect()
            };
            let paths = match entry.scalar() {
                Some(path) => vec![path],
                None => strings(entry.get("path")),
            };
            let paths: Vec<PathBuf> =
                paths.iter().map(|path| absolute(scope.dir, path, &self.home)).collect();
            let Some(first) = paths.first() else {
                return Err(Error::at(
                    &entry.at,
                    "an entry of `include` is missing its `path` key",
                ));
            };
            if above.contains(first) {
                return Err(Error::at(&entry.at, format!("{} includes itself", first.display())));
            }
            let dir = match strings(entry.get("project_directory")).first() {
                Some(dir) => absolute(scope.dir, dir, &self.home),
                None => first.parent().unwrap_or(Path::new("/")).to_owned(),
            };
            let env_files: Vec<PathBuf> = strings(entry.get("env_file"))
                .iter()
                .map(|path| absolute(scope.dir, path, &self.home))
                .collect();
            let vars = self.variables(&dir, &env_files, scope.vars.values.clone())?;
            let inner = self.whole(&paths, &Scope { dir: &dir, vars: &vars }, above)?;
            scope.vars.unset.borrow_mut().extend(vars.unset.into_inner());
            add_included(&mut whole, inner)?;
        }
        Ok(whole)
    }
}

fn not_text(path: &Path, error: encoding::EncodingError) -> Error {
    Error::new(format!("cannot read {}: {error}", path.display()))
}

pub(crate) fn in_env_file(path: &Path, (line, error): dotenv::LineError) -> Error {
    let at = At { file: path.display().to_string().into(), line, column: 1 };
    Error::at(&at, error.to_string())
}

/// Adds included services beside the file's own, and refuses conflicting definitions.
fn add_included(whole: &mut Node, included: Node) -> Result<(), Error> {
    let Value::Map(sections) = included.value else { return Ok(()) };
    for (section, node) in sections {
        if section.name == "name" || section.name == "version" {
            continue;
        }
        let Some(old) = whole.get_mut(&section.name) else {
            whole.set(&section.name, node);
            continue;
        };
        let Value::Map(entries) = node.value else { continue };
        for (key, node) in entries {
            match old.get(&key.name) {
                Some(other) if section.name == "services" && !same(other, &node) => {
                    let message = format!(
                        "the service `{}` is also defined in an included file, at {}",
                        key.name, node.at
                    );
                    return Err(Error::at(&other.at, message));
                }
                Some(_) => {}
                None => {
                    if old.is_null() {
                        old.value = Value::Map(Vec::new());
                    }
                    old.set(&key.name, node);
                }
            }
        }
    }
    Ok(())
}

/// Whether two values are equal, ignoring their positions.
fn same(one: &Node, other: &Node) -> bool {
    match (&one.value, &other.value) {
        (Value::Map(a), Value::Map(b)) => {
            a.len() == b.len()
                && a.iter().all(|(key, node)| other.get(&key.name).is_some_and(|o| same(node, o)))
        }
        (Value::List(a), Value::List(b)) => {
            a.len() == b.len() && a.iter().zip(b).all(|(a, b)| same(a, b))
        }
        _ => one.scalar() == other.scalar() && one.is_null() == other.is_null(),
    }
}

/// Refuses a document that is not a Compose file.
fn check(document: &Node) -> Result<(), Error> {
    if !matches!(document.value, Value::Map(_)) {
        let error = Error::at(
            &document.at,
            format!("not a Compose file: expected a map, found {}", document.kind()),
        );
        return Err(error.help("a Compose file lists its containers under `services:`"));
    }
    Ok(())
}

/// Interpolates variables in values, but not in keys.
fn fill(node: &mut Node, vars: &Vars) -> Result<(), Error> {
    match &mut node.value {
        Value::Map(map) => map.iter_mut().try_for_each(|(_, node)| fill(node, vars)),
        Value::List(list) => list.iter_mut().try_for_each(|node| fill(node, vars)),
        Value::Plain(text) | Value::Text(text) if text.contains('$') => {
            let filled = vars.fill(text).map_err(|fault| unfilled(&node.at, fault))?;
            node.value = Value::Text(filled);
            Ok(())
        }
        _ => Ok(()),
    }
}

fn unfilled(at: &At, fault: Fault) -> Error {
    match fault {
        Fault::Missing { name, message } => {
            let message = if message.is_empty() { String::new() } else { format!(": {message}") };
            let error =
                Error::at(at, format!("the variable {name} is required but not set{message}"));
            error.help(format!(
                "add {name}=… to the .env file next to the Compose file, or set it for this \
                 command: {name}=… quelea run …"
            ))
        }
        Fault::Form(form) => Error::at(at, format!("`{form}` is not a valid variable reference"))
            .help("write `$$` for a literal `$`"),
    }
}

/// Whether a key is set to true.
pub(crate) fn is_true(node: &Node, key: &str) -> bool {
    node.get(key).and_then(Node::scalar).and_then(|text| truth(&text)).unwrap_or(false)
}
