//! `extends`: a service that starts as a copy of another, in the same file or a different one.

use std::path::{Path, PathBuf};

use compact::{BTreeMap, BTreeSet};

use super::{Document, Loader, Scope};
use crate::Error;
use crate::canonical::absolute;
use crate::merge::{Tags, merge};
use crate::yaml::{At, Node, Value};

/// The longest chain of services that extend each other.
const CHAIN_MAX: usize = 500;

/// The services of one file, before their own `extends` are resolved.
struct Bases {
    /// The base of the file's relative paths.
    dir: PathBuf,
    services: BTreeMap<String, Node>,
    tags: Tags,
}

impl Bases {
    fn new(dir: &Path, root: &Node, tags: Tags) -> Self {
        let services = root.get("services").map(Node::entries).unwrap_or_default().iter();
        let services = services.map(|(key, node)| (key.name.clone(), node.clone())).collect();
        Self { dir: dir.to_owned(), services, tags }
    }
}

impl Loader<'_> {
    /// Resolves `extends` in a document. Each other file is read once.
    pub(super) fn extend_all(
        &mut self,
        document: &mut Document,
        path: &Path,
        scope: &Scope<'_>,
    ) -> Result<(), Error> {
        let services = document.root.get("services").map(Node::entries).unwrap_or_default();
        if services.iter().all(|(_, service)| service.get("extends").is_none()) {
            return Ok(());
        }
        let own = Bases::new(scope.dir, &document.root, document.tags.clone());
        let mut files = BTreeMap::from([(path.to_owned(), own)]);
        if let Some(Node { value: Value::Map(services), .. }) = document.root.get_mut("services") {
            for (key, service) in services.iter_mut() {
                if let Some(at) = service.get("extends").map(|extends| extends.at.clone()) {
                    *service = self.extended(&mut files, (path, &key.name), at, scope)?;
                }
            }
        }
        Ok(())
    }

    /// Follows the chain of a service to its end, and merges it from there.
    fn extended(
        &mut self,
        files: &mut BTreeMap<PathBuf, Bases>,
        (path, name): (&Path, &str),
        mut at: At,
        scope: &Scope<'_>,
    ) -> Result<Node, Error> {
        let (mut path, mut name) = (path.to_owned(), name.to_owned());
        let (mut chain, mut known) = (Vec::new(), BTreeSet::new());
        let mut whole = loop {
            if !known.insert((path.clone(), name.clone())) {
                return Err(Error::at(&at, format!("`{name}` extends itself")));
            }
            if chain.len() > CHAIN_MAX {
                let message = format!("`extends` leads through more than {CHAIN_MAX} services");
                return Err(Error::at(&at, message));
            }
            if !files.contains_key(&path) {
                files.insert(path.clone(), self.bases(&path, scope, &at)?);
            }
            let bases = &files[&path];
            let service = bases.services.get(&name).ok_or_else(|| {
                Error::at(&at, format!("there is no service `{name}` in {}", path.display()))
            })?;
            self.count_copy(service)?;
            let mut service = service.clone();
            let Some(extends) = service.remove("extends") else { break service };
            chain.push((service, path.clone(), name));
            name = extends
                .scalar()
                .or_else(|| extends.text_at("service"))
                .ok_or_else(|| Error::at(&extends.at, "`extends` is missing its `service` key"))?;
            if let Some(file) = extends.text_at("file") {
                path = absolute(&bases.dir, &file, &self.home);
            }
            at = extends.at.clone();
            self.directives.push(("extends", extends));
        };
        for (service, path, name) in chain.into_iter().rev() {
            if let Some(tags) = files[&path].tags.below("services").and_then(|all| all.below(&name))
            {
                tags.clear(&mut whole);
            }
            merge(&mut whole, service, &["services", &name]);
        }
        Ok(whole)
    }

    fn bases(&mut self, path: &Path, scope: &Scope<'_>, at: &At) -> Result<Bases, Error> {
        let dir = path.parent().unwrap_or(Path::new("/"));
        let mut whole = Node::new(at, Value::Map(Default::default()));
        let mut last_tags = Tags::default();
        for Document { root, tags } in
            self.documents(path, &Scope { dir, is_extended: true, ..*scope }, Some(at))?
        {
            self.count_copy(&root)?;
            tags.clear(&mut whole);
            merge(&mut whole, root, &[]);
            last_tags = tags;
        }
        Ok(Bases::new(dir, &whole, last_tags))
    }
}
