//! Translates a Compose project: groups services into pods, and adds aliases and project-wide
//! notes.

pub(crate) mod labels;
mod shared_tmpfs;

use std::path::{Path, PathBuf};

use compact::{BTreeMap, BTreeSet};
use sched::Spec;
use sched::spec::is_cap_without_effect;

use crate::depends::Parts;
use crate::load::{Project, is_true};
use crate::networks::Networks;
use crate::note::{NEEDLESS_MAX, Notes, Weight, refusal};
use crate::ports::free::FreePorts;
use crate::routes::Routes;
use crate::service::{self, Scope};
use crate::values::Values;
use crate::verify::Verifier;
use crate::volumes::Volumes;
use crate::write::{Document, Table, Toml};
use crate::yaml::{At, Key, Node};
use crate::{App, Build, Conversion, Error, Files, PullPolicy, Request};
use crate::{deployed, host_access, schema};

/// Services of one project.
const SERVICES_MAX: usize = 500;

/// The steps of the budget for parsing a small spec, as [`invalid`] does.
pub(crate) const PARSE_STEPS: usize = 100;

/// Turns a text into a valid app, container or volume name.
pub fn name(text: &str) -> String {
    let letter = |c: char| match c.to_ascii_lowercase() {
        c if c.is_ascii_lowercase() || c.is_ascii_digit() => c,
        _ => '-',
    };
    let name: String =
        text.trim_start_matches(['/', '.', '_', '-']).chars().map(letter).take(63).collect();
    name.trim_matches('-').to_owned()
}

/// The name of a service's image, also of one that is built.
pub(crate) fn image_name(project: &Project, service: &str, node: &Node) -> String {
    let named = node.text_at("image").filter(|image| !image.is_empty());
    named.unwrap_or_else(|| format!("{}-{}:latest", project.name, name(service)))
}

/// The state of one project's translation.
pub(crate) struct Cx<'a> {
    pub(crate) files: &'a dyn Files,
    pub(crate) project: &'a Project,
    pub(crate) notes: Notes,
    pub(crate) volumes: Volumes<'a>,
    /// The retries of the job that is being translated.
    pub(crate) retries: Option<u64>,
    pub(crate) parts: Parts,
    pub(crate) routes: Routes,
    pub(crate) values: Values,
    /// Names of values by whether they are secrets, and their top-level keys.
    pub(crate) declared: BTreeMap<(bool, String), String>,
    pub(crate) verifier: Verifier<'a>,
    /// By service, the names that `links` give it.
    pub(crate) links: BTreeMap<String, Vec<String>>,
    /// Names of values by the file that they hold.
    pub(crate) named: BTreeMap<PathBuf, String>,
    pub(crate) request: &'a Request,
    /// The file is written for Docker Swarm.
    pub(crate) is_stack: bool,
    pub(crate) ports: FreePorts<'a>,
    isolation: Networks<'a>,
    builds: Vec<Build>,
    pull_policies: BTreeMap<String, PullPolicy>,
    needless: BTreeSet<String>,
}

pub(crate) fn translate(
    files: &dyn Files,
    request: &Request,
    mut project: Project,
) -> Result<Conversion, Error> {
    let services = project.services();
    if services.len() > SERVICES_MAX {
        return Err(Error::new(format!(
            "the file has {} services; at most {SERVICES_MAX} are translated",
            services.len()
        )));
    }
    services.iter().try_for_each(|(_, service)| crate::shape::check_lengths(service))?;
    let mut notes = Notes::default();
    crate::health::of_image::inherit(request, &mut project, &mut notes);
    shared_tmpfs::rewrite(request, &mut project, &mut notes);
    schema::compose::for_each(request, &project, &mut notes, |it, form, node| {
        it.check(form, node)
    })?;
    notes.refuse_invalid(&request.force)?;
    let parts = Parts::new(&project)?;
    let volumes = Volumes::new(files, request, &project, &parts, &mut notes)?;
    let mut values = Values::default();
    let routes = Routes::read(&project, &mut notes, &mut values);
    project.budget.check(&At::default())?;
    let mut cx = Cx {
        routes,
        is_stack: crate::deploy::swarm::is_stack(&project),
        ports: crate::ports::unused(&request.flock, &project),
        isolation: Networks::new(&project, &parts, &request.flock),
        files,
        project: &project,
        notes,
        volumes,
        retries: None,
        parts,
        values,
        request,
        named: BTreeMap::new(),
        declared: BTreeMap::new(),
        verifier: Verifier::new(schema::Dialect::Compose, &project.budget),
        links: crate::names::links(&project),
        builds: Vec::new(),
        pull_policies: BTreeMap::new(),
        needless: BTreeSet::new(),
    };
    let mut apps: Vec<App> = Vec::new();
    for (key, _) in project.services() {
        if cx.parts.of[&key.name].pod == key.name {
            apps.push(cx.pod(key)?);
        }
    }
    apps.extend(cx.aliases(&apps)?);
    cx.check_unique_names(&apps)?;
    cx.declared_networks()?;
    project.budget.check(&At::default())?;
    schema::compose::for_each(request, &project, &mut cx.notes, |checker, _, node| {
        checker.check_reads(node);
        Ok(())
    })?;
    cx.project_notes();
    if deployed::has_all(&request.flock, &apps) {
        cx.notes.accept_unenforced();
    }
    let contents = cx.volumes.contents();
    let (shares, copies) = (cx.volumes.shares(), cx.volumes.copies.clone());
    let unpublished =
        project.services().iter().filter(|it| cx.routes.unpublished.contains(&it.0.name));
    let unpublished = unpublished
        .map(|(key, it)| (name(&cx.parts.of[&key.name].pod), crate::routes::host_names(it)))
        .collect();
    let Cx { notes, values, builds, pull_policies, .. } = cx;
    let (notes, refused) = notes.finish(&request.force);
    if !refused.is_empty() {
        return Err(refusal(&refused));
    }
    Ok(Conversion {
        namespace: project.name.clone(),
        is_compose: true,
        inactive: project.off.keys().map(|service| name(service)).collect(),
        unpublished,
        apps,
        values: values.list,
        builds,
        pull_policies,
        non_root_images: BTreeSet::new(),
        unmounted: Vec::new(),
        copies,
        contents,
        objects: Vec::new(),
        is_chart: false,
        shares,
        notes,
        ..Conversion::default()
    })
}

impl<'a> Cx<'a> {
    pub(crate) fn deployed<'s>(&self, service: &'s str) -> deployed::Container<'s>
    where
        'a: 's,
    {
        deployed::Container::of_service(self.request, &self.project.name, service)
    }

    /// Whether a service stays as it is deployed, which `is_old` recognises, because the correction
    /// of `key` would restart it. A new image restarts it anyway.
    pub(crate) fn keeps(
        &mut self,
        (service, node): (&str, &Node),
        (key, effect): (&str, &str),
        is_old: impl Fn(&Spec, &sched::spec::Container) -> bool,
    ) -> bool {
        let container = self.deployed(service);
        let is_kept = container.runs(&image_name(self.project, service, node))
            && container.deployed.is_some_and(|(spec, container)| is_old(spec, container));
        if is_kept {
            container.note_kept(key, effect, &node.at, &mut self.notes);
        }
        is_kept
    }

    /// Records a key that can be dropped without loss.
    pub(crate) fn needless(&mut self, key: &str) {
        if self.needless.len() < NEEDLESS_MAX {
            self.needless.insert(key.to_owned());
        }
    }

    pub(crate) fn is_job(&self, service: &str) -> bool {
        self.parts.of.get(service).is_some_and(|part| part.is_job)
    }

    /// Translates a service and the others in its pod into one spec.
    fn pod(&mut self, key: &Key) -> Result<App, Error> {
        let project = self.project;
        let mut document = Document::default();
        let app = format!("{}/{}", project.name, name(&key.name));
        document.top.set("app", app);
        if self.is_job(&key.name) {
            document.top.set("kind", "job");
        }
        let mut members =
            Vec::from_iter(self.parts.members(&key.name).filter_map(|it| project.service(it)));
        crate::verify::check_containers(&key.name, members.len(), &key.at)?;
        members.sort_by_key(|(other, _)| {
            let part = &self.parts.of[&other.name];
            (!part.is_init, other.name != key.name, part.position)
        });
        self.retries = None;
        for (other, node) in members {
            let is_init = self.parts.of[&other.name].is_init;
            let mut scope = Scope { service: &other.name, node, document: &mut document, is_init };
            let container = service::container(self, &mut scope)?;
            document.containers.push(container);
            let service = (other.name.as_str(), node);
            crate::lan::translate(
                (project, &self.request.flock),
                service,
                &mut document,
                &mut self.notes,
            );
        }
        let lead = project.root.get("services").and_then(|services| services.get(&key.name));
        let maps = ["deploy.labels", "labels"].map(|path| lead?.at_path(path));
        labels::set(self.request, maps, &mut document);
        lead.into_iter().for_each(|node| self.open_low_ports((&key.name, node), &mut document));
        self.add_local_hosts(key, &mut document);
        self.add_names(key, &mut document);
        self.isolation.restrict(key, &mut document, &mut self.notes);
        if let Some(retries) = self.retries.take() {
            document.top.set("retries", retries);
        }
        let before = self.before(key);
        if !before.is_empty() {
            document.top.set("before", before.iter().map(|pod| name(pod)).collect::<Vec<_>>());
        }
        crate::lifecycle::finish(self.request, key, &mut document, &mut self.notes);
        self.verifier.app(key, lead, &document)
    }

    /// Under Docker, ports below 1024 need no capability in a container's own network.
    fn open_low_ports(&mut self, lead: (&str, &Node), document: &mut Document) {
        const SYSCTL: &str = "net.ipv4.ip_unprivileged_port_start";
        let lacks_it = |container: &crate::write::Container| matches!(container.table.get("caps"), Some(Toml::List(caps)) if !caps.contains(&"NET_BIND_SERVICE".into()));
        let is_old = |spec: &Spec, container: &sched::spec::Container| {
            let caps = container.caps.as_ref();
            caps.is_some_and(|caps| caps.iter().all(|it| it != "NET_BIND_SERVICE"))
                && !spec.sysctls.contains_key(SYSCTL)
        };
        if document.containers.iter().all(lacks_it)
            && lead.1.text_at("network_mode").as_deref() != Some("host")
            && lead.1.get("sysctls").is_none_or(|all| all.get(SYSCTL).is_none())
            && !self.keeps(lead, ("cap_drop", "it cannot listen on ports below 1024"), is_old)
        {
            document.table("sysctls").set(SYSCTL, "0");
        }
    }

    /// The pods that a pod waits for. A spec can only wait for readiness, so a dependency that has
    /// a health check and only needs to start is replaced by its own dependencies.
    fn before(&mut self, pod: &Key) -> BTreeSet<String> {
        const KEY: &str = "depends_on: service_started";
        let container = self.deployed(&pod.name);
        let (mut before, mut seen) = (BTreeSet::new(), BTreeSet::new());
        let mut next = vec![pod.name.clone()];
        while let Some(from) = next.pop() {
            let others = self.parts.before(&from);
            if !self.project.budget.spend(4 * others.len()) {
                break;
            }
            for other in others {
                if !self.parts.ignores_health(&from, &other) {
                    before.insert(other);
                } else if from == pod.name && container.waits_for(&other) {
                    let effect = "the service waits until its dependency is healthy";
                    container.note_kept(KEY, effect, &pod.at, &mut self.notes);
                    before.insert(other);
                } else if seen.insert(other.clone()) {
                    let note = "the service starts and stops together with a dependency that has a \
                                health check; to wait for it, set `condition: service_healthy`";
                    self.notes.add(Weight::Differs, KEY, &from, &pod.at, note);
                    next.push(other);
                }
            }
        }
        before
    }

    /// Services that share a pod only for its PID namespace still find each other by name.
    fn add_local_hosts(&mut self, key: &Key, document: &mut Document) {
        let members = self.parts.members(&key.name);
        // Init containers have exited by then.
        let members: Vec<String> =
            members.filter(|member| !self.parts.of[*member].is_init).cloned().collect();
        let expects_address = |(other, node): &(Key, Node)| {
            other.name != key.name
                && !node.text_at("network_mode").is_some_and(|mode| mode.contains(':'))
        };
        if !members.iter().filter_map(|it| self.project.service(it)).any(expects_address) {
            return;
        }
        let message = format!(
            "{} share a PID namespace, so they run as containers of one pod: they are scheduled \
             together and cannot listen on the same port",
            members.join(", ")
        );
        self.notes.add(Weight::Differs, "pid", "", &key.at, message);
        let mut hosts = match document.top.get("hosts") {
            Some(Toml::Table(hosts)) => hosts.clone(),
            _ => Table::default(),
        };
        for member in &members {
            if hosts.get(member).is_none() {
                hosts.set(member, "127.0.0.1");
            }
        }
        document.top.set("hosts", hosts);
    }

    /// Whether the pod is named after this service.
    pub(crate) fn is_lead(&self, service: &str) -> bool {
        self.parts.of.get(service).is_some_and(|part| part.pod == service)
    }

    /// Refuses two services whose names become equal.
    fn check_unique_names(&self, apps: &[App]) -> Result<(), Error> {
        let mut known: BTreeMap<&str, &App> = BTreeMap::new();
        for app in apps {
            if let Some(other) = known.insert(&app.name, app) {
                let message = format!(
                    "two services would both get the app name `{}`; the other is at {}",
                    app.name, other.at
                );
                return Err(Error::at(&app.at, message).help("rename one of the two services"));
            }
        }
        Ok(())
    }

    fn declared_networks(&self) -> Result<(), Error> {
        for (_, service) in self.project.services() {
            for (key, _) in service.get("networks").map(Node::entries).unwrap_or_default() {
                if key.name != "default" && self.project.declared("networks", &key.name).is_none() {
                    let message = format!("the network `{}` is not declared in the file", key.name);
                    return Err(Error::at(&key.at, message)
                        .help("declare the network under the top-level `networks:` key"));
                }
            }
        }
        Ok(())
    }

    /// Adds the notes on the whole project.
    fn project_notes(&mut self) {
        let at = At::default();
        let networks = self.project.section("networks");
        for (key, network) in networks {
            let driver = network.get("driver").and_then(Node::scalar).unwrap_or_default();
            if !matches!(driver.as_str(), "" | "bridge" | "overlay" | "macvlan" | "ipvlan") {
                let message = "this network driver is not supported: pods get no address on the \
                               host's network; open their ports with [[publish]]";
                self.notes.add(
                    Weight::Lacking,
                    &format!("networks: {driver}"),
                    &key.name,
                    &key.at,
                    message,
                );
            }
        }
        let unset = self.project.vars.unset.borrow();
        if !unset.is_empty() {
            let names: Vec<&str> = unset.iter().map(String::as_str).collect();
            let message = format!(
                "{} {} not set; using an empty string",
                names.join(", "),
                if names.len() == 1 { "is" } else { "are" }
            );
            self.notes.add(Weight::Lacking, "variables", "", &at, message);
        }
        if let Some(path) = &self.project.ignored_override {
            let file = path.file_name().unwrap_or_default().to_string_lossy();
            let message = "this override file is ignored; pass it as a second argument to apply it";
            self.notes.add(Weight::Differs, &file, "", &at, message);
        }
        self.needless.extend(crate::unread::compose::check(self.project, &mut self.notes));
        if !self.needless.is_empty() {
            let keys: Vec<&str> = self.needless.iter().map(String::as_str).collect();
            self.notes.add(
                Weight::Needless,
                &keys.join(", "),
                "",
                &at,
                "ignored; not needed on Quelea",
            );
        }
    }

    /// The image of a service, also of one that is built.
    pub(crate) fn image(&mut self, service: &str, node: &Node) -> Result<String, Error> {
        let named = node.get("image").and_then(Node::scalar).filter(|image| !image.is_empty());
        // `daily`, `weekly` and `every_12h` are checked at each deployment, which is cheap.
        let policy = node.text_at("pull_policy").and_then(|policy| match policy.as_str() {
            "" | "build" => None,
            "never" => Some(PullPolicy::Never),
            "missing" | "if_not_present" => Some(PullPolicy::Missing),
            _ => Some(PullPolicy::Always),
        });
        let is_pulled = named.is_some() && policy == Some(PullPolicy::Always);
        let Some(build) = node.get("build").filter(|build| !build.is_null() && !is_pulled) else {
            if let Some((image, policy)) = named.clone().zip(policy) {
                self.pull_policies.entry(image).or_insert(policy);
            }
            return named.ok_or_else(|| {
                let error = Error::at(
                    &node.at,
                    format!("the service `{service}` has neither `image` nor `build`"),
                );
                error.help("image: nginx:1")
            });
        };
        let image = image_name(self.project, service, node);
        let text = |key: &str| build.get(key).and_then(Node::scalar);
        let context = text("context").unwrap_or_default();
        let mut args = vec!["--tag".to_owned(), image.clone()];
        if let Some(file) = text("dockerfile") {
            args.extend([
                "--file".to_owned(),
                Path::new(&context).join(file).display().to_string(),
            ]);
        }
        if let Some(target) = text("target") {
            args.extend(["--target".to_owned(), target]);
        }
        for (key, value) in build.get("args").map(Node::entries).unwrap_or_default() {
            let value = match value.scalar() {
                None => crate::load::variable(&self.project.vars, &key.name, &key.at)?,
                value => value,
            };
            args.extend(
                value
                    .into_iter()
                    .flat_map(|value| ["--build-arg".to_owned(), format!("{}={value}", key.name)]),
            );
        }
        for (key, value) in build.entries() {
            value.consume();
            match key.name.as_str() {
                "context" | "dockerfile" | "target" | "args" => {}
                name @ ("no_cache" | "pull") => {
                    args.extend(
                        is_true(build, name).then(|| format!("--{}", name.replace('_', "-"))),
                    );
                }
                name @ ("labels" | "tags" | "cache_from" | "cache_to" | "platforms"
                | "provenance" | "sbom") => self.needless(&format!("build.{name}")),
                name if name.starts_with("x-") || value.is_null() => {}
                name => {
                    let message = "this build option is ignored; if you need it, build the image \
                                   yourself and run `quelea image push`";
                    self.notes.add(
                        Weight::Lacking,
                        &format!("build.{name}"),
                        service,
                        &key.at,
                        message,
                    );
                }
            }
        }
        self.pull_policies.insert(image.clone(), PullPolicy::Never);
        if !self.builds.iter().any(|other| other.image == image) {
            self.builds.push(Build { image: image.clone(), context, args });
        }
        Ok(image)
    }

    pub(crate) fn networks(&mut self, service: &str, value: &Node) {
        for (key, network) in value.entries() {
            let is_lan = crate::lan::driver(self.project, &key.name).is_some();
            let ipv4 = network.get("ipv4_address").filter(|_| !is_lan);
            if let Some(address) = ipv4.or_else(|| network.get("ipv6_address")) {
                address.consume();
                network.consume_at("ipv6_address");
                let message =
                    "static IP addresses are not supported; connect to the service by name";
                self.notes.add(
                    Weight::Lacking,
                    "networks: ipv4_address",
                    service,
                    &address.at,
                    message,
                );
            }
            if self
                .project
                .declared("networks", &key.name)
                .is_some_and(|it| is_true(it, "external"))
            {
                let message = "an external network stands for all other projects; reach their apps as \
                     NAME.NAMESPACE";
                self.notes.add(Weight::Differs, "networks: external", service, &key.at, message);
            }
        }
    }
}

/// Why a spec with this top-level key would be refused.
pub(crate) fn invalid(key: &str, value: impl Into<Toml>) -> Option<String> {
    let mut document =
        Document { top: Table::default().with("app", "a").with(key, value), ..Document::default() };
    document.top.push("container", Table::default().with("name", "a").with("image", "a"));
    Some(Spec::parse(&document.text(), "").err()?.into_iter().next()?.message)
}

/// Adds a sysctl to the pod, or notes why it cannot have it.
pub(crate) fn sysctl(
    notes: &mut Notes,
    service: &str,
    name: &str,
    value: &Node,
    document: &mut Document,
) {
    let (name, text) = (name.trim().replace('/', "."), value.scalar().unwrap_or_default());
    match invalid("sysctls", Table::default().with(&name, text.trim())) {
        Some(error) => notes.add(
            Weight::Lacking,
            &format!("sysctls: {name}"),
            service,
            &value.at,
            match host_access::sysctl_advice(&name, text.trim()) {
                Some(advice) => format!("it is ignored; {advice}"),
                None => format!("{error}; the sysctl is ignored"),
            },
        ),
        None => document.table("sysctls").set(&name, text.trim()),
    }
}

/// The spec parser's reason for refusing a capability.
fn refused_cap(cap: &str) -> Option<String> {
    let text =
        format!("app = \"a\"\n[[container]]\nname = \"a\"\nimage = \"a\"\ncaps = [{:?}]\n", cap);
    let mistake = Spec::parse(&text, "").err()?.into_iter().next()?;
    Some(match mistake.help {
        Some(help) if is_cap_without_effect(cap) => {
            format!("{}; {help}", mistake.message)
        }
        _ => mistake.message,
    })
}

/// Applies the `add` and `drop` lists of Docker or Kubernetes to the capabilities that those give.
pub(crate) fn caps(
    notes: &mut Notes,
    service: &str,
    (add, drop): (Option<&Node>, Option<&Node>),
    table: &mut Table,
) {
    let list = |node: Option<&Node>| -> Vec<(String, At)> {
        let cap = |item: &Node| item.scalar().unwrap_or_default().to_ascii_uppercase();
        let items = node.map(Node::items).unwrap_or_default().iter();
        items
            .map(|item| (cap(item).trim_start_matches("CAP_").to_owned(), item.at.clone()))
            .collect()
    };
    let (add, drop) = (list(add), list(drop));
    let dropped = |cap: &str| drop.iter().any(|(other, _)| other == cap || other == "ALL");
    let all = [&sched::spec::DEFAULT_CAPS[..], &["SETFCAP", "SETPCAP", "SYS_CHROOT"]].concat();
    let mut caps: Vec<String> =
        all.iter().filter(|cap| !dropped(cap)).map(|cap| (*cap).to_owned()).collect();
    for (cap, at) in add {
        if cap == "ALL" {
            host_access::add(table, sched::spec::host_access::PRIVILEGED);
            table.set("profile", "compat");
            return;
        }
        if cap == "NET_BROADCAST" {
            notes.add(
                Weight::Needless,
                "capabilities: NET_BROADCAST",
                service,
                &at,
                "Linux does not use it",
            );
            continue;
        }
        if sched::spec::host_access::is_root(&cap) && !is_cap_without_effect(&cap) {
            host_access::add(table, &cap);
            continue;
        }
        match refused_cap(&cap) {
            None if !caps.contains(&cap) => caps.push(cap),
            None => {}
            Some(message) => {
                let weight = match is_cap_without_effect(&cap) {
                    true => Weight::Needless,
                    false => Weight::Lacking,
                };
                notes.add(weight, &format!("capabilities: {cap}"), service, &at, message);
            }
        }
    }
    caps.sort();
    if caps.iter().any(|cap| cap == "SYS_CHROOT") {
        table.set("profile", "compat");
    }
    if caps.len() != all.len() || caps.iter().any(|cap| !all.contains(&cap.as_str())) {
        table.set("caps", caps);
    }
}
