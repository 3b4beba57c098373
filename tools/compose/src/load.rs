//! Loads files, includes and `extends` into one project.

mod extends;
mod settings;

use std::cell::OnceCell;
use std::path::{Path, PathBuf};

use compact::{BTreeMap, BTreeSet};

pub use self::settings::is_project;
pub(crate) use self::settings::paths;
use crate::budget::Budget;
use crate::canonical::{self, Base, absolute};
use crate::merge::{Tags, add_included, merge};
use crate::scalar::truth;
use crate::vars::{Fault, Lookup, Vars};
use crate::yaml::{self, At, Key, Node, Value};
use crate::{Entry, Error, Files, Request, dotenv, encoding, kube, shape};

/// Files of one project, including those included or extended.
const FILES_MAX: usize = 1000;
/// The size of all those files together.
const BYTES_MAX: usize = 4 * yaml::FILE_BYTES_MAX;
/// The longest chain of files that include each other.
const INCLUDE_DEPTH_MAX: usize = 200;
/// Values that `include` and `extends` may add to a project.
const COPIES_MAX: usize = 500_000;
/// The documents of one Compose file; each is merged into all that precede it.
const DOCUMENTS_MAX: usize = 1000;
const PROJECT_NAME: &str = "COMPOSE_PROJECT_NAME";

/// The key of a secret or config that holds the value of its `environment` variable. An included
/// project has variables of its own.
pub(crate) const INCLUDED_VALUE: &str = "included value";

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
    /// Each `include` and `extends`, which `root` no longer has.
    pub(crate) directives: Vec<(&'static str, Node)>,
    pub(crate) budget: Budget,
    /// The names in the flock of the volumes without `name:`, once they are needed.
    pub(crate) private_volumes: OnceCell<BTreeSet<String>>,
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
        self.declared("volumes", key)
    }

    /// An entry of a top-level section.
    pub(crate) fn declared(&self, section: &str, key: &str) -> Option<&Node> {
        self.root.get(section)?.get(key)
    }

    /// The services by their `container_name`.
    pub(crate) fn containers(&self) -> BTreeMap<String, &(Key, Node)> {
        let services = self.services().iter().rev();
        services.filter_map(|it| Some((it.1.text_at("container_name")?, it))).collect()
    }

    pub(crate) fn service(&self, name: &str) -> Option<&(Key, Node)> {
        self.root.get("services")?.entry(name)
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
    /// Empty until the project's name is known.
    namespace: String,
    read: usize,
    read_bytes: usize,
    nodes: usize,
    copies: usize,
    directives: Vec<(&'static str, Node)>,
}

/// A file's base path and variables.
#[derive(Clone, Copy)]
struct Scope<'a> {
    dir: &'a Path,
    vars: &'a Vars,
    is_included: bool,
    is_extended: bool,
}

/// A YAML document, with variables filled in and services in their long form.
struct Document {
    root: Node,
    tags: Tags,
}

/// Loads the project of `paths`, which are the request's files with directories expanded.
pub(crate) fn load(
    files: &dyn Files,
    request: &Request,
    paths: &[PathBuf],
) -> Result<Project, Error> {
    let first = paths.first().ok_or_else(|| Error::new("no Compose file was given"))?;
    let dir = first.parent().unwrap_or(Path::new("/")).to_owned();
    let given_dir = request.files.first().filter(|path| files.stat(path) == Some(Entry::Directory));
    // COMPOSE_FILE may lead from the given directory to another, and both may have a .env.
    let mut dirs: Vec<&Path> = given_dir.into_iter().chain([&dir]).map(PathBuf::as_path).collect();
    dirs.dedup();
    let mut loader = Loader::new(files, request);
    let current_dir = given_dir.unwrap_or(&request.current_dir);
    let mut vars = loader.project_variables(request, current_dir, &dirs)?;
    let name = loader.project_name(request, paths, &vars, &dir)?;
    loader.namespace = crate::app::name(&name);
    vars.values.insert(PROJECT_NAME.into(), name_in_docker(&name));
    let scope = Scope { dir: &dir, vars: &vars, is_included: false, is_extended: false };
    let mut root = loader.whole(paths, &scope, &mut Vec::new())?;
    let services = root.get("services").map(Node::entries).unwrap_or_default();
    if services.is_empty() {
        return Err(Error::new(format!("{} has no `services`", first.display())));
    }
    if let Some((key, service)) = services.iter().find(|(_, service)| service.is_null()) {
        return Err(not_a_service(key, service));
    }
    let off = settings::apply_profiles(request, &mut root, &vars);
    let ignored_override = settings::override_file(files, &dir)
        .filter(|path| given_dir.is_none() && paths.len() == 1 && path != first);
    // Checking and merging a value is not translating it.
    root.unconsume();
    let Loader { namespace: name, directives, .. } = loader;
    Ok(Project {
        name,
        dir,
        root,
        vars,
        off,
        ignored_override,
        directives,
        budget: Budget::default(),
        private_volumes: OnceCell::new(),
    })
}

/// A project's name as Docker Compose normalises it. Unlike a namespace, it keeps underscores.
fn name_in_docker(name: &str) -> String {
    let is_kept = |c: &char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-');
    let name: String = name.to_lowercase().chars().filter(is_kept).collect();
    name.trim_start_matches(['_', '-']).to_owned()
}

/// The documents of all files, if they are objects of Kubernetes.
pub(crate) fn objects(
    files: &dyn Files,
    request: &Request,
    paths: &[PathBuf],
) -> Result<Option<Vec<(PathBuf, Node)>>, Error> {
    let mut loader = Loader::new(files, request);
    let mut documents = Vec::new();
    for path in paths {
        let text = loader.text(path, None)?;
        if !text.contains("apiVersion") {
            return Ok(None);
        }
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        documents.extend(
            yaml::parse_counted(&name, &text, &mut loader.nodes)?
                .into_iter()
                .filter(|document| !document.is_null())
                .map(|document| (path.clone(), document)),
        );
    }
    documents.iter_mut().for_each(|(_, document)| kube::keep_dates(document));
    let is_compose = |it: &Node| it.get("services").or(it.get("include")).is_some();
    match documents.iter().map(|(_, it)| it).find(|it| !kube::is_object(it)) {
        None => Ok(Some(documents).filter(|all| !all.is_empty())),
        Some(_) if documents.iter().any(|(_, it)| is_compose(it)) => Ok(None),
        Some(other) => Err(Error::at(&other.at, "this manifest lacks `apiVersion` or `kind`")),
    }
}

/// The project's name as release 5157855 read it, without parsing the file.
fn name_line(text: &str) -> Option<&str> {
    let line = text.lines().find_map(|line| line.strip_prefix("name:"))?;
    Some(line.split(" #").next()?.trim().trim_matches(['"', '\'']))
}

impl<'a> Loader<'a> {
    fn new(files: &'a dyn Files, request: &Request) -> Self {
        let home = request.vars.get("HOME").cloned().unwrap_or_default();
        Self {
            files,
            home,
            namespace: String::new(),
            read: 0,
            read_bytes: 0,
            nodes: 0,
            copies: 0,
            directives: Vec::new(),
        }
    }

    /// As in Docker Compose: from an option, a variable, the file, or the folder.
    fn project_name(
        &mut self,
        request: &Request,
        paths: &[PathBuf],
        vars: &Vars,
        dir: &Path,
    ) -> Result<String, Error> {
        let by_variable = vars.values.get(PROJECT_NAME).filter(|name| !name.is_empty());
        let mut name = request.project.clone().or_else(|| by_variable.cloned());
        let mut former = name.clone();
        let filled = |value: &str| vars.fill(value).ok().filter(|name| !name.is_empty());
        let mut nodes = 0;
        for path in paths.iter().rev() {
            if name.is_some() && former.is_some() {
                break;
            }
            let text = self.text(path, None)?;
            let file = path.strip_prefix(dir).unwrap_or(path).display().to_string();
            // These files are counted again when they are loaded.
            let documents = yaml::parse_counted(&file, &text, &mut nodes)?;
            let mut values = documents.iter().filter_map(|root| root.get("name")?.literal());
            name = name.or_else(|| values.next_back().and_then(filled));
            former = former.or_else(|| name_line(&text).and_then(filled));
        }
        if name.as_ref().is_some_and(|name| name.len() > yaml::KEY_BYTES_MAX) {
            let most = yaml::KEY_BYTES_MAX;
            return Err(Error::new(format!("the project's name is longer than {most} bytes")));
        }
        let clean = absolute(dir, "", "");
        let of_dir = || clean.file_name().map(|name| name.to_string_lossy().into_owned());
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
        Ok(name)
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
        let bytes = self.files.read(path, yaml::FILE_BYTES_MAX).map_err(|e| {
            let error = place(format!("cannot read {}: {e}", path.display()));
            match e.kind() {
                std::io::ErrorKind::FileTooLarge => error.help("split the file into smaller ones"),
                _ => error,
            }
        })?;
        self.read_bytes += bytes.len();
        if self.read_bytes > BYTES_MAX {
            return Err(place(format!("the project's files have more than {BYTES_MAX} bytes")));
        }
        Ok(bytes)
    }

    /// Accounts for a value that `include` or `extends` adds.
    fn count_copy(&mut self, node: &Node) -> Result<(), Error> {
        self.copies += yaml::size(node);
        if self.copies > COPIES_MAX {
            let message =
                format!("`include` and `extends` expand to more than {COPIES_MAX} values");
            return Err(Error::at(&node.at, message));
        }
        Ok(())
    }

    /// Merges several files. `above` holds the files that include them.
    fn whole(
        &mut self,
        files: &[PathBuf],
        scope: &Scope<'_>,
        above: &mut Vec<PathBuf>,
    ) -> Result<Node, Error> {
        let mut whole = Node::new(&At::default(), Value::Null);
        for path in files {
            if above.contains(path) {
                return Err(Error::new(format!("{} includes itself", path.display())));
            }
            above.push(path.clone());
            for mut document in self.documents(path, scope, None)? {
                if scope.is_included {
                    self.count_copy(&document.root)?;
                }
                let include = document.root.remove("include");
                for entry in include.iter().flat_map(Node::items) {
                    let mut included = self.included(entry, scope, above)?;
                    document.tags.clear(&mut included);
                    add_included(&mut document.root, included);
                }
                self.directives.extend(include.map(|node| ("include", node)));
                self.extend_all(&mut document, path, scope)?;
                document.tags.clear(&mut whole);
                merge(&mut whole, document.root, &[]);
            }
            above.pop();
        }
        // The default comes last, or it would override the context of an earlier file.
        for (_, service) in section_mut(&mut whole, "services") {
            if let Some(build) = service.get_mut("build")
                && build.get("context").is_none()
            {
                build.set("context", Node::text(&build.at, scope.dir.display().to_string()));
            }
        }
        Ok(whole)
    }

    fn documents(
        &mut self,
        path: &Path,
        scope: &Scope<'_>,
        at: Option<&At>,
    ) -> Result<Vec<Document>, Error> {
        let text = self.text(path, at)?;
        let name = path.strip_prefix(scope.dir).unwrap_or(path).display().to_string();
        let mut roots = yaml::parse_counted(&name, &text, &mut self.nodes)?;
        roots.retain(|root| !root.is_null());
        if roots.len() > DOCUMENTS_MAX {
            return Err(Error::new(format!("{name} has more than {DOCUMENTS_MAX} YAML documents")));
        }
        roots.into_iter().map(|root| self.document(root, scope)).collect()
    }

    fn document(&self, mut root: Node, scope: &Scope<'_>) -> Result<Document, Error> {
        check(&root)?;
        let tags = Tags::take(&mut root);
        // Programs never see a volume's name, and another spelling would select other data.
        let namespace = |name: &str| (name == PROJECT_NAME).then(|| self.namespace.clone());
        let mut volumes = root.remove("volumes");
        volumes.iter_mut().try_for_each(|volumes| fill(volumes, scope.vars, &namespace))?;
        fill(&mut root, scope.vars, &|_| None)?;
        volumes.into_iter().for_each(|volumes| root.set("volumes", volumes));
        if scope.is_included {
            resolve_included(&mut root, scope.vars)?;
        }
        let is_main = !scope.is_included && !scope.is_extended;
        let base = Base { dir: scope.dir, home: &self.home, is_main };
        for (key, service) in section_mut(&mut root, "services") {
            if !matches!(service.value, Value::Map(_) | Value::Null) {
                return Err(not_a_service(key, service));
            }
            shape::check_lengths(service)?;
            canonical::service(service, &base)?;
        }
        for section in ["secrets", "configs"] {
            for (_, entry) in section_mut(&mut root, section) {
                if let Some(file) = entry.get_mut("file") {
                    let path = absolute(scope.dir, &file.scalar().unwrap_or_default(), &self.home);
                    file.value = Value::Text(path.display().to_string());
                }
            }
        }
        shape::check(&root)?;
        Ok(Document { root, tags })
    }

    /// Loads the project that an entry of `include` names.
    fn included(
        &mut self,
        entry: &Node,
        scope: &Scope<'_>,
        above: &mut Vec<PathBuf>,
    ) -> Result<Node, Error> {
        let paths_of = |node: Option<&Node>| -> Vec<PathBuf> {
            let nodes = node.into_iter().chain(node.map(Node::items).unwrap_or_default());
            let paths = nodes.filter_map(Node::scalar);
            paths.map(|path| absolute(scope.dir, &path, &self.home)).collect()
        };
        let paths = paths_of(entry.get("path").or(entry.literal().map(|_| entry)));
        let Some(first) = paths.first() else {
            return Err(Error::at(&entry.at, "an entry of `include` is missing its `path` key"));
        };
        if above.contains(first) {
            return Err(Error::at(&entry.at, format!("{} includes itself", first.display())));
        }
        if above.len() >= INCLUDE_DEPTH_MAX {
            let message = format!("`include` is nested more than {INCLUDE_DEPTH_MAX} levels deep");
            return Err(Error::at(&entry.at, message));
        }
        let dir = paths_of(entry.get("project_directory")).pop();
        let dir = dir.unwrap_or_else(|| first.parent().unwrap_or(Path::new("/")).to_owned());
        let env_files = paths_of(entry.get("env_file"));
        let mut vars = scope.vars.inherit().map_err(|fault| unfilled(&entry.at, fault))?;
        match env_files.is_empty() {
            true => self.add_dot_env(&mut vars, &dir)?,
            false => self.add_variables(&mut vars, &env_files)?,
        }
        let inner = Scope { dir: &dir, vars: &vars, is_included: true, is_extended: false };
        let project = self.whole(&paths, &inner, above)?;
        scope.vars.unset.borrow_mut().extend(vars.unset.into_inner());
        Ok(project)
    }
}

fn section_mut<'a>(root: &'a mut Node, name: &str) -> &'a mut [(Key, Node)] {
    match root.get_mut(name) {
        Some(Node { value: Value::Map(entries), .. }) => entries,
        _ => &mut [],
    }
}

/// Looks up the names that an included project takes from its own variables: those of secrets and
/// configs, and those in the list form of `environment`. Docker Compose leaves the map form to the
/// including project.
fn resolve_included(root: &mut Node, vars: &Vars) -> Result<(), Error> {
    for (_, service) in section_mut(root, "services") {
        if let Some(Node { value: Value::List(list), .. }) = service.get_mut("environment") {
            for item in list {
                let name = item.scalar().unwrap_or_default();
                if let Some(value) = variable(vars, &name, &item.at)? {
                    item.value = Value::Text(format!("{name}={value}"));
                }
            }
        }
    }
    for section in ["secrets", "configs"] {
        for (key, entry) in section_mut(root, section) {
            let Some(name) = entry.text_at("environment") else { continue };
            if let Some(value) = variable(vars, &name, &key.at)? {
                entry.set(INCLUDED_VALUE, Node::text(&key.at, value));
            }
        }
    }
    Ok(())
}

/// The value of a variable that a file names without `$`.
pub(crate) fn variable(vars: &Vars, name: &str, at: &At) -> Result<Option<String>, Error> {
    let Some(value) = vars.values.get(name) else { return Ok(None) };
    vars.spend(value.len()).map_err(|fault| unfilled(at, fault))?;
    Ok(Some(value.clone()))
}

fn not_a_service(key: &Key, service: &Node) -> Error {
    Error::at(&key.at, format!("the service `{}` is {}, not a map", key.name, service.kind()))
}

fn not_text(path: &Path, error: encoding::EncodingError) -> Error {
    Error::new(format!("cannot read {}: {error}", path.display()))
}

pub(crate) fn in_env_file(path: &Path, (line, error): dotenv::LineError) -> Error {
    let at = At { file: path.display().to_string().into(), line, column: 1 };
    Error::at(&at, error.to_string())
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

/// Interpolates variables in values, but not in keys. `first` overrides `vars`.
fn fill(node: &mut Node, vars: &Vars, first: Lookup<'_>) -> Result<(), Error> {
    match &mut node.value {
        Value::Map(map) => map.iter_mut().try_for_each(|(_, node)| fill(node, vars, first)),
        Value::List(list) => list.iter_mut().try_for_each(|node| fill(node, vars, first)),
        Value::Plain(text) | Value::Text(text) if text.contains('$') => {
            let lookup = |name: &str| first(name).or_else(|| vars.values.get(name).cloned());
            let filled =
                vars.fill_from(text, &lookup).map_err(|fault| unfilled(&node.at, fault))?;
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
        Fault::TooLarge | Fault::TooDeep => {
            Error::at(at, dotenv::EntryError::from(fault).to_string())
        }
    }
}

/// Whether a key is set to true.
pub(crate) fn is_true(node: &Node, key: &str) -> bool {
    node.get(key).and_then(Node::scalar).and_then(|text| truth(&text)).unwrap_or(false)
}
