//! Translates Kubernetes objects: workloads become apps, Services names and published ports,
//! ConfigMaps and Secrets values. Objects that need the Kubernetes API are refused by name.

mod api;
mod autoscaler;
mod claims;
mod container;
mod disruption;
mod environment;
mod hooks;
mod index;
mod mounts;
mod nesting;
mod network;
mod placement;
mod pod;
mod policies;
mod pool;
mod projected;
pub(crate) mod quantity;
mod routes;
mod security;
mod service;
pub(crate) mod stored;
mod validation;

use std::path::PathBuf;

use compact::{BTreeMap, BTreeSet};

use self::index::Index;
use crate::app;
use crate::load::is_true;
use crate::note::{NEEDLESS_MAX, Notes, Weight};
use crate::ordered::OrderedMap;
use crate::scalar::decode_base64;
use crate::schema::Dialect;
use crate::unread::{self, Audit};
use crate::values::Values;
use crate::verify::Verifier;
use crate::write::{Document, Table, Toml};
use crate::yaml::{KEY_BYTES_MAX, Key, Node, Value};
use crate::{App, Conversion, Error, Request, Source, UnmountedVolume, ValueObject};

/// Objects of one translation.
const OBJECTS_MAX: usize = 10_000;

/// Kinds that can be dropped without loss.
const NEEDLESS: [&str; 5] =
    ["Namespace", "ServiceAccount", "StorageClass", "LimitRange", "ResourceQuota"];
/// Kinds that must not be dropped silently, each with its `--force` value and its note.
const OTHERS: [(&str, &str, &str); 3] = [
    ("APIService", "kubernetes-api", API),
    ("CustomResourceDefinition", "kubernetes-api", API),
    ("IngressRouteUDP", "routes", ROUTES),
];
/// The fields of ConfigMaps and Secrets that have their keys.
const DATA: [&str; 3] = ["data", "stringData", "binaryData"];
const API: &str = "Quelea has no Kubernetes API; programs that depend on this object will not work";
const ROUTES: &str = "this route is not converted; set `host` and `path` in [[publish]]";

/// An object with its common metadata.
pub(crate) struct Object<'a> {
    kind: String,
    name: String,
    namespace: String,
    node: &'a Node,
}

impl Object<'_> {
    fn spec(&self) -> &Node {
        self.node.get("spec").unwrap_or(self.node)
    }

    /// The pod template of a workload; `None` for other objects.
    fn template(&self) -> Option<&Node> {
        match self.kind.as_str() {
            "Pod" => Some(self.node),
            "CronJob" => self.spec().at_path("jobTemplate.spec.template"),
            "Deployment" | "ReplicaSet" | "StatefulSet" | "DaemonSet" | "Job" => {
                self.spec().get("template")
            }
            _ => None,
        }
    }

    /// Its name and position, for messages.
    fn key(&self) -> Key {
        Key { name: self.name.clone(), at: self.node.at.clone() }
    }

    fn pod_annotation(&self, key: &str) -> Option<String> {
        self.template()?.at_path("metadata.annotations")?.get(key)?.scalar()
    }
}

pub(crate) struct Cx<'a> {
    request: &'a Request,
    notes: Notes,
    index: &'a Index<'a>,
    values: Values,
    /// Names of values by whether they are secrets, and their namespace, map and key.
    given: BTreeMap<(bool, String, String, String), String>,
    /// The stored Secrets by namespace and name.
    stored_secrets: BTreeMap<(&'a str, &'a str), &'a stored::SourceObject>,
    /// ConfigMaps and Secrets by kind, namespace and name.
    maps: BTreeMap<(bool, String, String), &'a Node>,
    claims: claims::Claims<'a>,
    shares: OrderedMap<String, crate::Share>,
    pool: pool::Assignments,
    needless: Vec<String>,
    non_root_images: BTreeSet<String>,
    /// The size of all variables and arguments so far.
    expanded_bytes: usize,
}

fn is_from_helm(object: &Object<'_>) -> bool {
    let labels = texts(object.node.at_path("metadata.labels"));
    labels.iter().any(|(key, value)| key == "helm.sh/chart" || value == "Helm")
}

/// Whether a document is an object of Kubernetes.
pub(crate) fn is_object(document: &Node) -> bool {
    document.get("apiVersion").is_some() && document.get("kind").is_some()
}

/// Marks dates as text: unlike Docker Compose, Kubernetes passes them on as they are written.
pub(crate) fn keep_dates(node: &mut Node) {
    match &mut node.value {
        Value::Map(map) => map.iter_mut().for_each(|(_, node)| keep_dates(node)),
        Value::List(list) => list.iter_mut().for_each(keep_dates),
        Value::Plain(text) if crate::scalar::date(text).is_some() => {
            node.value = Value::Text(std::mem::take(text));
        }
        _ => {}
    }
}

/// Flattens `List` objects.
fn flat<'a>(node: &'a Node, found: &mut Vec<&'a Node>) {
    let kind = node.get("kind").and_then(Node::scalar).unwrap_or_default();
    match node.get("items") {
        Some(items) if kind.ends_with("List") => {
            items.items().iter().for_each(|item| flat(item, found))
        }
        _ => found.push(node),
    }
}

pub(crate) fn translate(
    request: &Request,
    documents: &[(PathBuf, Node)],
) -> Result<Conversion, Error> {
    let (mut nodes, mut files) = (Vec::new(), Vec::new());
    for (file, document) in documents {
        flat(document, &mut nodes);
        files.resize(nodes.len(), file);
    }
    if nodes.len() > OBJECTS_MAX {
        return Err(Error::new(format!(
            "the input has {} objects; at most {OBJECTS_MAX} are translated at once: split the \
             input",
            nodes.len()
        )));
    }
    let default = request.project.as_deref().map(app::name).unwrap_or_else(|| "default".into());
    let mut objects = Vec::new();
    for node in nodes {
        let metadata =
            |key: &str| node.get("metadata").and_then(|metadata| metadata.get(key)?.scalar());
        let kind = node.get("kind").and_then(Node::scalar);
        let (Some(kind), Some(name)) = (kind, metadata("name")) else {
            return Err(Error::at(&node.at, "an object has no `kind` or no `metadata.name`"));
        };
        if name.len().max(kind.len()) > KEY_BYTES_MAX {
            let message = format!(
                "an object's `kind` or `metadata.name` is longer than {KEY_BYTES_MAX} bytes"
            );
            return Err(Error::at(&node.at, message));
        }
        let namespace =
            metadata("namespace").map_or_else(|| default.clone(), |name| app::name(&name));
        objects.push(Object { kind, name, namespace, node });
    }
    let mut notes = Notes::default();
    let is_installed = |(object, _): &(Object<'_>, _)| hooks::is_installed(&mut notes, object);
    let (mut objects, files): (Vec<_>, Vec<_>) =
        objects.into_iter().zip(files).filter(is_installed).unzip();
    let earlier = stored::parse(request)?;
    objects.extend(request.stored.iter().zip(&earlier).map(stored::object));
    validation::check(request, &objects, &mut notes)?;
    let index = Index::new(&objects);
    let mut cx = Cx {
        request,
        notes,
        expanded_bytes: 0,
        index: &index,
        values: Values::default(),
        given: BTreeMap::new(),
        stored_secrets: stored::secrets(request),
        maps: BTreeMap::new(),
        claims: claims::Claims::new(&index),
        shares: OrderedMap::default(),
        pool: pool::Assignments::default(),
        needless: Vec::new(),
        non_root_images: BTreeSet::new(),
    };
    cx.gather(&objects);
    api::check(&mut cx, &objects);
    let (done, unmounted) = cx.apps(&objects)?;
    validation::check_reads(request, &objects, &mut cx.notes);
    cx.note_unread(&objects);
    if crate::deployed::has_all(&request.flock, &done) {
        cx.notes.accept_unenforced();
    }
    if !cx.needless.is_empty() {
        let keys = cx.needless.join(", ");
        cx.notes.add(
            Weight::Needless,
            &keys,
            "",
            &Default::default(),
            "ignored; not needed on Quelea",
        );
    }
    let namespace = objects.first().map_or(default, |object| object.namespace.clone());
    let sources =
        objects.iter().zip(&files).filter_map(|(it, file)| stored::of(&mut cx, it, file)).collect();
    index.budget.check(&Default::default())?;
    let (mut notes, mut refused) = cx.notes.finish(&request.force);
    for list in [&mut notes, &mut refused] {
        list.retain(|note| !stored::is_known(note, request));
    }
    if !refused.is_empty() && !documents.is_empty() {
        return Err(crate::note::refusal(&refused));
    }
    Ok(Conversion {
        namespace,
        apps: done,
        values: cx.values.list,
        unmounted,
        shares: cx.shares.into_iter().map(|(_, share)| share).collect(),
        is_chart: objects.iter().take(files.len()).any(is_from_helm),
        objects: sources,
        non_root_images: cx.non_root_images,
        notes,
        ..Conversion::default()
    })
}

impl<'a> Cx<'a> {
    /// Translates the workloads, and applies the other objects to them.
    fn apps(
        &mut self,
        objects: &'a [Object<'a>],
    ) -> Result<(Vec<App>, Vec<UnmountedVolume>), Error> {
        let budget = &self.index.budget;
        let [mut drafts, mut verifier] =
            [(); 2].map(|()| Verifier::new(Dialect::Kubernetes, budget));
        let mut apps = Vec::new();
        for object in objects {
            if let Some(mut document) = self.workload(object)? {
                placement::translate(self, object, &mut document);
                drafts.count(&object.key(), document.size_bytes())?;
                apps.push((object, document));
            }
        }
        hooks::order(self, &mut apps);
        let mut names = service::services(self, &mut verifier, &mut apps)?;
        routes::publish(self, objects, &mut apps)?;
        policies::restrict(self, objects, &mut apps)?;
        autoscaler::autoscalers(self, &mut apps);
        disruption::budgets(self, &mut apps);
        let unmounted = claims::finish(self);
        budget.check(&Default::default())?;
        let done = apps.into_iter().map(|(it, mut document)| {
            crate::lifecycle::finish(self.request, &it.key(), &mut document, &mut self.notes);
            verifier.app(&it.key(), None, &document)
        });
        let mut done = done.collect::<Result<Vec<App>, Error>>()?;
        done.append(&mut names);
        Ok((done, unmounted))
    }

    fn needless(&mut self, key: &str) {
        if self.needless.len() < NEEDLESS_MAX && !self.needless.iter().any(|other| other == key) {
            self.needless.push(key.to_owned());
        }
    }

    /// Containers and pods come first, so that their fields have one path in all kinds of workload.
    fn note_unread(&mut self, objects: &[Object<'_>]) {
        let mut audit = Audit::new(unread::kubernetes::RULES, &mut self.notes);
        for object in objects {
            if let Some(pod) = object.template().and_then(|template| template.get("spec")) {
                for node in pod.items_at("initContainers").iter().chain(pod.items_at("containers"))
                {
                    audit.check("container", &object.name, node);
                }
                audit.check("pod", &object.name, pod);
            }
            audit.check(&object.kind, &object.name, object.node);
        }
        for key in audit.needless {
            self.needless(&key);
        }
    }

    /// Indexes the objects that others refer to, and notes the kinds that are not translated.
    fn gather(&mut self, objects: &[Object<'a>]) {
        for object in objects {
            let Object { kind, name, namespace, node } = object;
            if matches!(kind.as_str(), "ConfigMap" | "Secret") {
                self.maps.insert((kind == "Secret", namespace.clone(), name.clone()), node);
            }
            if NEEDLESS.contains(&kind.as_str()) {
                self.needless(kind);
            }
            if let Some((_, force, note)) = OTHERS.iter().find(|(other, ..)| other == kind) {
                self.notes.change(force, kind, name, &node.at, *note);
            }
        }
    }

    fn workload(&mut self, object: &Object<'_>) -> Result<Option<Document>, Error> {
        let spec = object.spec();
        let mut document = Document::default();
        document.top.set("app", format!("{}/{}", object.namespace, app::name(&object.name)));
        match object.kind.as_str() {
            "Deployment" | "ReplicaSet" | "StatefulSet" => {
                if let Some(count) = spec.integer_at::<u64>("replicas") {
                    document.top.set("replicas", count);
                }
                if object.kind == "StatefulSet" {
                    let policy = spec.text_at("podManagementPolicy").unwrap_or_default();
                    document
                        .top
                        .set("ordered", if policy == "Parallel" { "updates" } else { "always" });
                    document.table("update").set("max_unavailable", 1);
                }
                self.strategy(object, spec, &mut document);
            }
            "DaemonSet" => {
                document.top.set("kind", "daemon");
            }
            "Job" => {
                document.top.set("kind", "job");
                job(spec, &mut document);
            }
            "CronJob" => {
                document.top.set("kind", "cron");
                self.cron(object, spec, &mut document)?;
                if let Some(spec) = spec.at_path("jobTemplate.spec") {
                    job(spec, &mut document);
                }
            }
            "Pod" if hooks::is_job(object) => document.top.set("kind", "job"),
            "Pod" => {}
            kind if routes::KINDS.contains(&kind) => return Ok(None),
            "ConfigMap"
            | "Secret"
            | "Service"
            | "HorizontalPodAutoscaler"
            | "PriorityClass"
            | disruption::KIND
            | policies::KIND
            | claims::CLAIM
            | claims::VOLUME => {
                return Ok(None);
            }
            kind => {
                // One note covers the whole object.
                object.node.consume();
                if !NEEDLESS.contains(&kind)
                    && !api::RBAC.contains(&kind)
                    && !OTHERS.iter().any(|(other, ..)| *other == kind)
                {
                    let note = "this kind of object is not supported";
                    self.notes.change("kinds", kind, &object.name, &object.node.at, note);
                }
                return Ok(None);
            }
        }
        let template = object.template().and_then(|template| template.get("spec"));
        let pod = template.ok_or_else(|| {
            Error::at(
                &object.node.at,
                format!("{} {} has no pod template", object.kind, object.name),
            )
        })?;
        pod::pod(self, object, pod, &mut document)?;
        self.keep_one_writer(object, &mut document);
        Ok(Some(document))
    }

    /// `maxUnavailable: 0` relies on the default `maxSurge`. Only an explicit one may put two pods
    /// on a writable named volume.
    fn keep_one_writer(&mut self, object: &Object<'_>, document: &mut Document) {
        let rolling = object.spec().at_path("strategy.rollingUpdate");
        let Some(rolling) = rolling.filter(|node| node.text_at("maxSurge").is_none()) else {
            return;
        };
        if !matches!(rolling.text_at("maxUnavailable").as_deref(), Some("0" | "0%")) {
            return;
        }
        let mut other = document.clone();
        other.table("update").remove("max_unavailable");
        if sched::Spec::parse(&other.text(), "").is_ok_and(|spec| spec.writes_named_volume()) {
            *document = other;
            let note = "an old pod stops before its new one starts, because both would write to \
                        one volume; if that is safe, set `maxSurge`";
            self.notes.add(Weight::Differs, "maxUnavailable: 0", &object.name, &rolling.at, note);
        }
    }

    fn strategy(&mut self, object: &Object<'_>, spec: &Node, document: &mut Document) {
        let strategy = spec.get("strategy").or_else(|| spec.get("updateStrategy"));
        let Some(strategy) = strategy else { return };
        if strategy.get("type").and_then(Node::scalar).as_deref() == Some("Recreate") {
            let update = document.table("update");
            update.set("max_surge", 0);
            update.set("max_unavailable", "100%");
        }
        for (theirs, ours) in [("maxSurge", "max_surge"), ("maxUnavailable", "max_unavailable")] {
            let value =
                strategy.get("rollingUpdate").and_then(|rolling| rolling.get(theirs)?.scalar());
            let Some(value) = value else { continue };
            match value.parse::<u64>() {
                Ok(count) => document.table("update").set(ours, count),
                Err(_) => document.table("update").set(ours, value),
            }
        }
        if strategy.get("type").and_then(Node::scalar).as_deref() == Some("OnDelete") {
            let note = "OnDelete is not supported: pods are replaced as soon as the spec changes; \
                        `quelea app pause` pauses the rollout";
            self.notes.add(
                Weight::Differs,
                "updateStrategy: OnDelete",
                &object.name,
                &strategy.at,
                note,
            );
        }
    }

    fn cron(
        &mut self,
        object: &Object<'_>,
        spec: &Node,
        document: &mut Document,
    ) -> Result<(), Error> {
        let text = |key: &str| spec.get(key).and_then(Node::scalar);
        let schedule =
            text("schedule").ok_or_else(|| Error::at(&spec.at, "a CronJob has no `schedule`"))?;
        document.top.set("schedule", schedule);
        if let Some(zone) = text("timeZone") {
            document.top.set("zone", zone);
        }
        if let Some(seconds) = spec.integer_at::<u64>("startingDeadlineSeconds") {
            document.top.set("catch_up", format!("{seconds}s"));
        }
        match text("concurrencyPolicy").as_deref() {
            Some("Replace") => document.top.set("overlap", "replace"),
            Some("Forbid") => {}
            _ => {
                let note = "concurrent runs are not supported: a run is skipped while the previous one \
                     is active; see `quelea app spec --help overlap`";
                self.notes.add(Weight::Differs, "concurrencyPolicy", &object.name, &spec.at, note);
            }
        }
        if is_true(spec, "suspend") {
            let note = "the CronJob would be active as soon as it is deployed; suspend it with \
                        `quelea stop`";
            self.notes.change("suspended", "suspend", &object.name, &spec.at, note);
        }
        Ok(())
    }

    /// Whether a ConfigMap or a Secret is in the input.
    fn has_map(&self, is_secret: bool, namespace: &str, map: &str) -> bool {
        self.maps.contains_key(&(is_secret, namespace.to_owned(), map.to_owned()))
    }

    /// The value of a key of a ConfigMap or a Secret, as text or bytes.
    fn value(&self, is_secret: bool, namespace: &str, map: &str, key: &str) -> Option<Vec<u8>> {
        let node = self.maps.get(&(is_secret, namespace.to_owned(), map.to_owned()))?;
        if is_secret && stored::is_stored(&node.at) {
            let value = self.stored_secret(namespace, map)?.secrets.get(key)?;
            return self.index.budget.spend_bytes(value.bytes.len()).then(|| value.bytes.clone());
        }
        let plain = if is_secret { "stringData" } else { "data" };
        let text = |section: &str| {
            let value = node.get(section)?.get(key)?;
            let text = value.literal().or(value.is_null().then_some(""));
            text.filter(|text| self.index.budget.spend_bytes(text.len()))
        };
        let coded = if is_secret { "data" } else { "binaryData" };
        text(plain).map(Vec::from).or_else(|| decode_base64(text(coded)?))
    }

    fn stored_secret(&self, namespace: &str, name: &str) -> Option<&'a stored::SourceObject> {
        let secrets: &BTreeMap<(&str, &str), &'a stored::SourceObject> = &self.stored_secrets;
        secrets.get(&(namespace, name)).copied()
    }

    fn has_key(&self, is_secret: bool, namespace: &str, map: &str, key: &str) -> bool {
        let node = self.maps.get(&(is_secret, namespace.to_owned(), map.to_owned()));
        DATA.iter().any(|section| node.and_then(|node| node.get(section)?.get(key)).is_some())
    }

    /// The keys of a ConfigMap or a Secret.
    fn keys(&self, is_secret: bool, namespace: &str, map: &str) -> Vec<String> {
        let node = self.maps.get(&(is_secret, namespace.to_owned(), map.to_owned()));

        let entries = DATA.iter().filter_map(|section| node?.get(section)).flat_map(Node::entries);
        let entries = entries
            .take_while(|(key, _)| self.index.budget.spend_bytes(128 + key.name.len() + map.len()));
        entries.map(|(key, _)| key.name.clone()).collect()
    }

    /// Turns one key of a ConfigMap or Secret into a value object and returns its name.
    fn given(&mut self, is_secret: bool, namespace: &str, map: &str, key: &str) -> Option<String> {
        let identity = (is_secret, namespace.to_owned(), map.to_owned(), key.to_owned());
        if let Some(name) = self.given.get(&identity) {
            return Some(name.clone());
        }
        let bytes = self.value(is_secret, namespace, map, key)?;
        let node = self.maps.get(&(is_secret, namespace.to_owned(), map.to_owned()))?;
        let source = if stored::is_stored(&node.at) { Source::Stored } else { Source::Inline };
        let (namespace, name) = (namespace.to_owned(), format!("{map}.{key}"));
        let value = ValueObject { is_secret, namespace, name, bytes, source };
        let name = self.values.add(value);
        self.given.insert(identity, name.clone());
        Some(name)
    }
}

fn job(spec: &Node, document: &mut Document) {
    let keys = [
        ("completions", "completions"),
        ("parallelism", "parallelism"),
        ("backoffLimit", "retries"),
    ];
    let is_cron = document.top.text("kind") == Some("cron");
    for (theirs, ours) in keys.into_iter().filter(|(_, ours)| !is_cron || *ours == "retries") {
        if let Some(count) = spec.integer_at::<u64>(theirs) {
            document.top.set(ours, count);
        }
    }
    if let Some(seconds) = spec.integer_at::<u64>("activeDeadlineSeconds") {
        document.top.set("deadline", format!("{seconds}s"));
    }
}

/// A table of keys whose value is a scalar, as text.
fn texts(node: Option<&Node>) -> BTreeMap<String, String> {
    let entries = node.map(Node::entries).unwrap_or_default();
    entries.iter().filter_map(|(key, value)| Some((key.name.clone(), value.scalar()?))).collect()
}

fn is_null(value: &Value) -> bool {
    *value == Value::Null
}

fn inline(entries: &[(&str, Toml)]) -> Table {
    Table(entries.iter().map(|(key, value)| ((*key).to_owned(), value.clone())).collect())
}
