//! The names of Compose services besides their own: in DNS, and as the host name of their pods.

use std::cell::OnceCell;

use compact::{BTreeMap, BTreeSet};

use crate::app::{Cx, PARSE_STEPS, invalid, name};
use crate::load::Project;
use crate::note::Weight;
use crate::write::{Document, Table};
use crate::yaml::{At, Key, Node};
use crate::{App, Error};

/// By service, the names that `links` give it.
pub(crate) fn links(project: &Project) -> BTreeMap<String, Vec<String>> {
    let mut all = BTreeMap::<String, Vec<String>>::new();
    for link in project.services().iter().flat_map(|(_, node)| node.strings_at("links")) {
        if let Some((service, alias)) = link.split_once(':') {
            all.entry(service.to_owned()).or_default().push(alias.to_owned());
        }
    }
    all
}

impl Cx<'_> {
    /// Gives a pod every name that Docker resolves to one of its services.
    pub(crate) fn add_names(&mut self, pod: &Key, document: &mut Document) {
        let members = self.parts.members(&pod.name).filter(|it| !self.parts.of[*it].is_init);
        let mut names = BTreeSet::new();
        for (key, node) in members.filter_map(|it| self.project.service(it)) {
            names.extend(self.links.get(&key.name).into_iter().flatten().cloned());
            let networks = node.get("networks").map(Node::entries).unwrap_or_default();
            names.extend(networks.iter().flat_map(|(_, network)| network.strings_at("aliases")));
            let [container, host, domain] = ["container_name", "hostname", "domainname"]
                .map(|key| node.text_at(key).filter(|it| !it.is_empty()));
            let full = host.as_ref().zip(domain).map(|(host, domain)| format!("{host}.{domain}"));
            names.extend([Some(key.name.clone()), container, host, full].into_iter().flatten());
        }
        // Swarm's name for the service. It alone is no reason to change a deployed app.
        let full = format!("{}_{}", self.project.name, pod.name.to_ascii_lowercase());
        let deployed = self.deployed(&pod.name).deployed;
        if self.is_stack && deployed.is_none_or(|(spec, _)| spec.serve.aliases.contains(&full)) {
            names.insert(full);
        }
        let is_own = |alias: &String| alias.replace('_', "-") == name(&pod.name);
        let is_valid = |alias: &String| {
            let aliases = Table::default().with("aliases", vec![alias.clone()]);
            self.project.budget.spend(PARSE_STEPS) && invalid("service", aliases).is_none()
        };
        let names = names.iter().map(|alias| alias.to_ascii_lowercase());
        let names = BTreeSet::from_iter(names.filter(|alias| !is_own(alias) && is_valid(alias)));
        if !names.is_empty() {
            document.table("service").set("aliases", Vec::from_iter(names));
        }
    }

    /// Sets `hostname` or `domainname`. Only the service that names the pod decides them.
    pub(crate) fn host_name(
        &mut self,
        service: &str,
        key: &Key,
        text: &str,
        document: &mut Document,
    ) {
        let text = crate::environment::templated(text);
        let problem = match self.is_lead(service) {
            true => invalid(&key.name, text.as_str()),
            false => Some("the service runs in another service's pod".to_owned()),
        };
        match problem {
            None => document.top.set(&key.name, text),
            Some(problem) => {
                let note = format!("{problem}; the key is ignored");
                self.notes.add(Weight::Differs, &key.name, service, &key.at, note);
            }
        }
    }

    /// Aliases that are also apps, so that other namespaces and scripts can name them.
    pub(crate) fn aliases(&mut self, apps: &[App]) -> Result<Vec<App>, Error> {
        let mut found: BTreeMap<String, (String, Key)> = BTreeMap::new();
        let (taken, words) =
            (BTreeSet::from_iter(apps.iter().map(|app| &app.name)), OnceCell::new());
        let is_used = |text: &str, pod: &str| {
            let words = words.get_or_init(|| apps_by_word(apps));
            let lists =
                text.split(is_separator).filter(|it| !it.is_empty()).map(|it| words.get(it));
            let fewest = lists.min_by_key(|list| list.map_or(0, Vec::len)).flatten();
            fewest.into_iter().flatten().any(|app| {
                app.name != pod
                    && self.project.budget.spend(app.text.len() / 256)
                    && mentions(&app.text, text)
            })
        };
        for (key, node) in self.project.services() {
            let part = &self.parts.of[&key.name];
            if part.is_init {
                continue;
            }
            let pod = name(&part.pod);
            let mut add = |alias: &str, at: &At| {
                let alias = name(alias);
                if !alias.is_empty() && alias != pod && !taken.contains(&alias) {
                    let key = Key { name: alias.clone(), at: at.clone() };
                    found.entry(alias).or_insert((pod.clone(), key));
                }
            };
            for (_, network) in node.get("networks").map(Node::entries).unwrap_or_default() {
                for alias in network.get("aliases").map(Node::items).unwrap_or_default() {
                    add(&alias.scalar().unwrap_or_default(), &alias.at);
                }
            }
            // The pods of the project resolve these in any case.
            for word in ["container_name", "hostname"] {
                let Some(value) = node.get(word) else { continue };
                let text = value.scalar().unwrap_or_default();
                if is_used(&text, &pod) {
                    add(&text, &value.at);
                }
            }
            if part.pod != key.name && is_used(&key.name, &pod) {
                add(&key.name, &key.at);
            }
        }
        for (key, node) in self.project.services() {
            for link in node.get("links").map(Node::items).unwrap_or_default() {
                let text = link.scalar().unwrap_or_default();
                let Some((service, alias)) = text.split_once(':') else { continue };
                let Some(part) = self.parts.of.get(service) else { continue };
                let alias = name(alias);
                if alias != name(&part.pod) && !taken.contains(&alias) {
                    let key = Key { name: alias.clone(), at: key.at.clone() };
                    found.entry(alias).or_insert((name(&part.pod), key));
                }
            }
        }
        let alias = |(alias, (pod, key)): (String, (String, Key))| {
            let mut document = Document::default();
            document.top.set("app", format!("{}/{alias}", self.project.name));
            document.table("service").push("apps", format!("app == {pod}"));
            self.project.budget.spend(PARSE_STEPS);
            self.verifier.app(&key, None, &document)
        };
        found.into_iter().map(alias).collect()
    }
}

fn is_separator(c: char) -> bool {
    !c.is_ascii_alphanumeric() && !matches!(c, '-' | '_')
}

/// The apps whose specs contain each word.
fn apps_by_word(apps: &[App]) -> BTreeMap<&str, Vec<&App>> {
    let mut words = BTreeMap::<&str, Vec<&App>>::new();
    for app in apps {
        for word in app.text.split(is_separator).filter(|word| !word.is_empty()) {
            let list = words.entry(word).or_default();
            if list.last().is_none_or(|last| !std::ptr::eq(*last, app)) {
                list.push(app);
            }
        }
    }
    words
}

/// Whether a text contains `word` as a host name.
fn mentions(text: &str, word: &str) -> bool {
    !word.is_empty()
        && text.match_indices(word).any(|(at, _)| {
            let before = text[..at].chars().next_back();
            let after = text[at + word.len()..].chars().next();
            before.is_none_or(is_separator) && after.is_none_or(is_separator)
        })
}

#[cfg(test)]
mod tests {
    use crate::tests::of;

    #[test]
    fn every_name_of_docker_is_an_alias_whether_it_is_used_or_not() {
        let done = of(
            "  db.main: { image: i, container_name: Shop_DB, hostname: db, domainname: example.com,
    networks: { default: { aliases: [sql.internal] } } }
  my_web: { image: i, container_name: my_web, links: ['db.main:old.db'] }
  helper: { image: i, network_mode: 'service:my_web' }",
        );
        let db = done.spec("db-main");
        let names = ["db", "db.example.com", "db.main", "old.db", "shop_db", "sql.internal"];
        assert_eq!(*db.serve.aliases, names);
        assert_eq!(
            (db.hostname.as_deref(), db.domainname.as_deref()),
            (Some("db"), Some("example.com"))
        );
        assert_eq!(*done.spec("my-web").serve.aliases, ["helper"]);
    }
}
