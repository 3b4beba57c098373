//! Who may speak with whom: made of the apps' specs and the namespaces' defaults for the data thread, and told by `quelea net trace`.

use std::collections::{BTreeMap, HashMap};
use std::net::Ipv4Addr;
use std::sync::Arc;

use client::types::{Step, Trace};
use netshim::addr::Prefix4;
use netshim::names::Directory;
use netshim::policy::{AllowList, Party, PolicyDenial, Rules, Sides};
use records::{Grants, Key};
use sched::spec::{Allow, PeerSelector};

use super::Node;

mod index;

use index::Index;

type App = (String, String);

/// What follows from the apps' labels, as long as no spec and no default has changed.
#[derive(Debug, Default)]
pub(super) struct Made {
    numbers: BTreeMap<App, u32>,
    /// Rules by app. Empty where no app has any.
    sides: Arc<Vec<Sides>>,
    /// Apps that are an address for others, and for which.
    pub(super) served: BTreeMap<App, Vec<App>>,
}

/// The rules of one app, and who made each.
pub(super) struct Effective {
    pub(super) allow: Allow,
    /// Of `from` and of `to`: the namespace's default.
    by_default: [bool; 2],
}

/// A name, its address, and of a replica its node and its app.
type Meant = (String, Ipv4Addr, Option<(String, App)>);

impl Node {
    /// The rules of all apps' pods.
    pub(super) fn rules(&self, directory: &Directory) -> Rules {
        let Some(made) = self.names.made.as_ref().filter(|made| !made.sides.is_empty()) else {
            return Rules::default();
        };
        // Who asks an ingress is outside of the flock: it goes by the same rules itself.
        let ingress = u32::try_from(made.sides.len()).unwrap_or(u32::MAX);
        let gateway = |node: &String| Some(self.ipam.prefix4_of(node)?.gateway());
        let mut pods: HashMap<Ipv4Addr, u32> =
            self.nodes.keys().filter_map(gateway).map(|ip| (ip, ingress)).collect();
        for (app, entry) in directory.apps.iter().filter(|(_, entry)| !entry.borrowed) {
            if let Some(number) = made.numbers.get(app) {
                pods.extend(entry.pods.iter().map(|pod| (pod.ip, *number)));
            }
        }
        Rules { pods, apps: made.sides.clone() }
    }

    /// Rules follow from apps' specs and from the defaults of namespaces.
    pub(super) fn rules_may_change(&mut self, key: &str) {
        if matches!(Key::parse(key), Some(Key::App(..) | Key::Config(_, Allow::DEFAULTS))) {
            self.names.specs_changed();
        }
    }

    /// The other nodes, each with whether packets go there.
    pub(crate) fn overlay_peers(&self) -> Vec<(netshim::overlay::Peer, bool)> {
        self.overlay.peers()
    }

    /// What names mean now.
    pub(crate) fn directory_now(&self) -> std::sync::Arc<Directory> {
        self.names.directory()
    }

    /// The labels by which rules choose apps: their own, and `app` and `namespace`.
    fn labels_of(&self, (namespace, app): &App) -> BTreeMap<String, String> {
        let spec = self.sched.spec_of(namespace, app);
        let mut labels = spec.map(|spec| spec.labels.clone()).unwrap_or_default();
        labels.insert("app".into(), app.clone());
        labels.insert("namespace".into(), namespace.clone());
        labels
    }

    /// Finds out whom the entries of all specs name.
    pub(super) fn make_rules(&self) -> Made {
        let apps: Vec<App> = self.specs.keys().cloned().collect();
        let numbers = apps.iter().cloned().zip(0..).collect();
        let rules: Vec<Allow> = apps.iter().map(|app| self.effective(app).allow).collect();
        let serve = |app: &App| self.sched.spec_of(&app.0, &app.1).map(|spec| &spec.serve);
        let for_others = |app: &&App| serve(app).is_some_and(sched::spec::Serve::is_for_others);
        let (open, alone) = (
            rules.iter().all(|allow| *allow == Allow::default()),
            !apps.iter().any(|app| for_others(&app)),
        );
        if open && alone {
            return Made { numbers, ..Made::default() };
        }
        let labels: Vec<_> = apps.iter().map(|app| self.labels_of(app)).collect();
        let index = Index::new(&labels);
        let served = apps.iter().filter(for_others).map(|app| {
            let named = serve(app).into_iter().flat_map(|serve| &serve.apps);
            let named = named.flat_map(|named| index.named(&app.0, named).0);
            let named: std::collections::BTreeSet<u32> = named.collect();
            let others = named.into_iter().filter_map(|at| apps.get(usize::try_from(at).ok()?));
            (app.clone(), others.filter(|other| !for_others(other)).cloned().collect())
        });
        let served = served.collect();
        if open {
            return Made { numbers, served, ..Made::default() };
        }
        // Apps of a namespace often have the same rules: each list is made once.
        let mut lists: HashMap<(String, String), Arc<AllowList>> = HashMap::new();
        let mut side = |namespace: &'_ str, named: &Option<Vec<PeerSelector>>, web: Option<u32>| {
            let named = named.as_ref()?;
            let mut text: Vec<String> = named.iter().map(ToString::to_string).collect();
            text.extend(web.map(|_| "ingress".to_owned()));
            let list = lists.entry((namespace.to_owned(), text.join("\n")));
            let make = || {
                let mut allowed = allowed(&index, namespace, named);
                allowed.apps.extend(web);
                Arc::new(allowed)
            };
            Some(list.or_insert_with(make).clone())
        };
        let ingress = u32::try_from(apps.len()).ok();
        let has_web = |(namespace, app): &App| {
            let spec = self.sched.spec_of(namespace, app);
            spec.is_some_and(|spec| spec.publish.iter().any(|publish| publish.web.is_some()))
        };
        let sides = apps.iter().zip(&rules);
        let sides = sides.map(|(app, allow)| Sides {
            from: side(&app.0, &allow.from, ingress.filter(|_| has_web(app))),
            to: side(&app.0, &allow.to, None),
        });
        Made { numbers, sides: Arc::new(sides.collect()), served }
    }

    /// An app's own rules, and for a side without any those of its namespace. Defaults that nobody can read let nobody pass.
    pub(super) fn effective(&self, (namespace, app): &App) -> Effective {
        let own = self.sched.spec_of(namespace, app).map(|spec| spec.allow.clone());
        let Allow { from, to } = own.unwrap_or_default();
        let key = Key::Config(namespace, Allow::DEFAULTS).to_string();
        let default = self.signed_record(&key).and_then(|record| record.body);
        let default = default.map(|body| {
            let text = std::str::from_utf8(&body).unwrap_or("not text");
            let closed = || Allow { from: Some(Vec::new()), to: Some(Vec::new()) };
            Allow::read(text).unwrap_or_else(|_| closed())
        });
        let default = default.unwrap_or_default();
        let by_default =
            [from.is_none() && default.from.is_some(), to.is_none() && default.to.is_some()];
        Effective {
            allow: Allow { from: from.or(default.from), to: to.or(default.to) },
            by_default,
        }
    }

    /// Who a name of `quelea net trace` means: a pod, any of an app's, or an address. With its address, its node and its app.
    fn meant(&self, text: &str) -> Result<Meant, String> {
        let directory = self.names.directory();
        let pods = directory
            .apps
            .iter()
            .filter(|(_, entry)| !entry.borrowed)
            .flat_map(|(app, entry)| entry.pods.iter().map(move |pod| (app, pod)));
        let found = if let Ok(ip) = text.parse::<Ipv4Addr>() {
            match pods.clone().find(|(_, pod)| pod.ip == ip) {
                None if self.ipam.range().contains(ip) => {
                    return Err(format!("no replica has the address {ip}"));
                }
                None => return Ok((text.to_owned(), ip, None)),
                found => found,
            }
        } else {
            let (namespace, name) = text.split_once('/').unwrap_or(("default", text));
            let (app, slot) =
                name.split_once('.').map_or((name, None), |(app, slot)| (app, Some(slot)));
            let mut of_app =
                pods.clone().filter(|((n, a), _)| n.as_str() == namespace && a.as_str() == app);
            of_app.find(|(_, pod)| slot.is_none_or(|slot| pod.slot == slot))
        };
        let ((namespace, app), pod) = found.ok_or_else(|| {
            format!("no replica of that name runs: {text:?}. It reads [NAMESPACE/]APP[.SLOT], or an IPv4 address")
        })?;
        let node = self.address_holders().get(&pod.ip).map(|holder| holder.record.node.clone());
        let name = format!("{namespace}/{app}.{}", pod.slot);
        Ok((name, pod.ip, Some((node.unwrap_or_default(), (namespace.clone(), app.clone())))))
    }

    /// What becomes of a connection, and by whose rule. Of an app that these grants do not show only the verdict is told.
    ///
    /// # Errors
    /// One of the two is not there, or neither may be read.
    pub(crate) fn trace_view(
        &self,
        from: &str,
        to: &str,
        grants: &Grants,
    ) -> Result<Trace, String> {
        let (to, port) = match to.rsplit_once(':').map(|(to, port)| (to, port.parse::<u16>())) {
            Some((to, Ok(port))) => (to, Some(port)),
            Some((_, Err(_))) => return Err(format!("{to:?} ends with no port")),
            None => (to, None),
        };
        let ((from, from_ip, sender), (to, to_ip, receiver)) = (self.meant(from)?, self.meant(to)?);
        let shown = |app: &App| grants.reads(Some(&app.0));
        let apps = [&sender, &receiver].into_iter().flatten().map(|(_, app)| app);
        if !grants.reads(None) && !apps.into_iter().any(shown) {
            return Err(format!("neither {from} nor {to} is in a namespace that you may read"));
        }
        let party =
            |ip, of: &Option<_>| if of.is_some() { Party::Pod(ip) } else { Party::Outside(ip) };
        let verdict =
            self.names.rules.judge(party(from_ip, &sender), party(to_ip, &receiver), port);
        let mut steps = Vec::new();
        let same = sender.as_ref().map(|(_, app)| app) == receiver.as_ref().map(|(_, app)| app);
        let sides = [
            (&sender, &to, 1, PolicyDenial::Sender),
            (&receiver, &from, 0, PolicyDenial::Receiver),
        ];
        for (side, other, at, against) in sides {
            let Some((node, app)) = side else { continue };
            let (namespace, name) = app;
            let Effective { allow, by_default } = self.effective(app);
            let (word, named) = [("from", &allow.from), ("to", &allow.to)][at];
            let whose = match by_default[at] {
                true => format!("`{word}` of the config object {namespace}/{}", Allow::DEFAULTS),
                false => format!("`{word}` in [allow] of {namespace}/{name}"),
            };
            let passes = verdict != Err(against);
            let rule = match named {
                _ if !shown(app) && passes => format!("{namespace}/{name} lets it pass"),
                _ if !shown(app) => format!("{namespace}/{name} refuses it"),
                _ if same => "replicas of one app reach each other".to_owned(),
                None => {
                    format!("{namespace}/{name} has no `{word}` in [allow], nor has its namespace")
                }
                Some(_) if passes => format!("{whose} names {other}"),
                Some(named) if named.is_empty() => format!("{whose} names nobody"),
                Some(named) => {
                    let named: Vec<String> = named.iter().map(ToString::to_string).collect();
                    format!("{whose} does not name {other}: it has {}", named.join(", "))
                }
            };
            steps.push(Step { node: node.clone(), passes, rule });
            // The other side is never asked.
            if !passes {
                break;
            }
        }
        Ok(Trace { from, to, passes: verdict.is_ok(), steps })
    }
}

/// Whom a list names, for the data thread.
fn allowed(index: &Index<'_>, home: &str, named: &[PeerSelector]) -> AllowList {
    let mut allowed = AllowList::default();
    for named in named {
        match named {
            PeerSelector::Apps(_) => allowed.apps.extend(index.named(home, named).0),
            PeerSelector::Range(ip, len) => allowed.ranges.extend(Prefix4::new(*ip, *len)),
            PeerSelector::On(who, ports) => {
                let who = self::allowed(index, home, std::slice::from_ref(who));
                allowed.on_ports.push((ports.clone(), who));
            }
        }
    }
    allowed
}
