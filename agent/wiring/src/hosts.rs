//! Which namespace owns a host name, and whose routes are served on it (ADR 031). Pure: nodes that
//! know the same records reach the same answer.

use compact::BTreeMap;
use records::HostShares;
use sched::Spec;
use sched::spec::Web;

use crate::addresses::AppKey;

/// See [`records::Submission::host_owners`].
pub type HostOwners = BTreeMap<String, String>;

/// One route of an app on a host name.
#[derive(Debug)]
struct Route<'a> {
    app: &'a AppKey,
    since_ms: u64,
    web: &'a Web,
    /// The name's owner when the app was admitted; `None` from an older client.
    owner: Option<&'a str>,
}

#[derive(Debug)]
struct Host<'a> {
    owner: &'a str,
    routes: Vec<Route<'a>>,
}

/// A host name whose owner has not agreed to a route.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "host name {host} belongs to namespace {owner}, which does not share it with {namespace}; use \
     another name, or have an operator with `deploy` in {owner} run `quelea ingress share '{host}' \
     --with {namespace}`"
)]
pub struct ForeignHost {
    pub host: String,
    pub owner: String,
    pub namespace: String,
}

/// The host names of a flock, those of stopped apps too.
#[derive(Debug, Default)]
pub struct Hosts<'a> {
    hosts: BTreeMap<&'a str, Host<'a>>,
    /// By owner.
    shares: BTreeMap<&'a str, HostShares>,
}

/// Whether `wildcard` is one, and stands for `host`.
fn covers(wildcard: &str, host: &str) -> bool {
    let domains = wildcard.strip_prefix("*.").zip(host.split_once('.'));
    domains.is_some_and(|(domain, (_, rest))| domain == rest)
}

impl<'a> Hosts<'a> {
    /// Takes each app with its age, its spec and the owners that its submission names.
    pub fn new(
        apps: impl IntoIterator<Item = (&'a AppKey, u64, &'a Spec, &'a HostOwners)>,
        shares_of: impl Fn(&str) -> HostShares,
    ) -> Self {
        let mut all = Self::default();
        for (app, since_ms, spec, owners) in apps {
            for (web, host) in spec.webs().flat_map(|web| web.hosts.iter().map(move |it| (web, it)))
            {
                let route =
                    Route { app, since_ms, web, owner: owners.get(host).map(String::as_str) };
                all.hosts
                    .entry(host)
                    .or_insert(Host { owner: "", routes: Vec::new() })
                    .routes
                    .push(route);
            }
        }
        for Host { owner, routes } in all.hosts.values_mut() {
            // Submissions disagree only if two took a free name at once. Where none names an owner,
            // the name is of the site that has its root.
            let rank = |it: &&Route<'a>| {
                (it.owner.is_none(), it.owner.is_none() && it.web.path != "/", it.since_ms, it.app)
            };
            *owner = routes.iter().min_by_key(rank).map_or("", |it| it.owner.unwrap_or(&it.app.0));
            all.shares.entry(owner).or_insert_with(|| shares_of(owner));
        }
        all
    }

    /// `None` if no app publishes the name.
    #[must_use]
    pub fn owner(&self, host: &str) -> Option<&'a str> {
        self.hosts.get(host).map(|host| host.owner)
    }

    /// The namespaces that a name is shared with.
    #[must_use]
    pub fn shared_with(&self, host: &str) -> Vec<String> {
        let shares = self.owner(host).and_then(|owner| self.shares.get(owner));
        shares.into_iter().flat_map(|shares| shares.allowed(host)).map(str::to_owned).collect()
    }

    /// Passes the owner of a name. For others its decision counts, or else `is_implied`.
    fn consent(
        &self,
        host: &str,
        namespace: &str,
        is_implied: &dyn Fn(&Host<'a>) -> bool,
    ) -> Result<(), ForeignHost> {
        let Some(held) = self.hosts.get(host).filter(|held| held.owner != namespace) else {
            return Ok(());
        };
        let decision = self.shares.get(held.owner).and_then(|it| it.decision(host, namespace));
        match decision.unwrap_or_else(|| is_implied(held)) {
            true => Ok(()),
            false => Err(ForeignHost {
                host: host.into(),
                owner: held.owner.into(),
                namespace: namespace.into(),
            }),
        }
    }

    /// Checks that a stored app's routes on a name are to be served.
    ///
    /// # Errors
    /// The owner has withdrawn the name, or the app has lost a race for it.
    pub fn check_served(&self, host: &str, app: &AppKey) -> Result<(), ForeignHost> {
        self.consent(host, &app.0, &|held| held.admitted().any(|route| route.app == app))
    }

    /// Checks a route that is submitted. `may_deploy` has the rights of its operator.
    ///
    /// # Errors
    /// It would take requests from a name of another namespace.
    pub fn check_new(
        &self,
        (host, web): (&str, &Web),
        namespace: &str,
        may_deploy: &dyn Fn(&str) -> bool,
    ) -> Result<(), ForeignHost> {
        if self.hosts.contains_key(host) {
            let is_same = |it: &Route<'_>| {
                let same_match = it.web.options.path_match == web.options.path_match;
                it.app.0 == namespace && it.web.path == web.path && same_match
            };
            let is_implied =
                |held: &Host<'a>| may_deploy(held.owner) || held.admitted().any(is_same);
            return self.consent(host, namespace, &is_implied);
        }
        // An exact name hides a wildcard, and the wildcard gets its requests while it is stopped.
        let mut related = self.hosts.keys().filter(|it| covers(it, host) || covers(host, it));
        related.try_for_each(|name| self.consent(name, namespace, &|held| may_deploy(held.owner)))
    }
}

impl<'a> Host<'a> {
    /// The routes that were admitted under this owner, or before names had owners.
    fn admitted(&self) -> impl Iterator<Item = &Route<'a>> {
        self.routes.iter().filter(|route| route.owner.is_none_or(|owner| owner == self.owner))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type App = (AppKey, u64, Spec, HostOwners);

    /// `route` is a host name with a path. An empty `owner` is a submission of an older client.
    fn app(namespace: &str, since_ms: u64, route: &str, owner: &str) -> App {
        let (host, path) = route.split_once('/').unwrap();
        let text = format!(
            "app = '{namespace}/a'\ncontainer = [{{ name = 'c', image = 'i' }}]\n\
             publish = [{{ host = '{host}', path = '/{path}', to = 80 }}]"
        );
        let owners = (!owner.is_empty()).then(|| (host.to_owned(), owner.to_owned()));
        let spec = Spec::parse(&text, "").unwrap();
        ((namespace.into(), "a".into()), since_ms, spec, owners.into_iter().collect())
    }

    /// `shares` are those of the namespace `shop`.
    fn hosts<'a>(apps: &'a [App], shares: &str) -> Hosts<'a> {
        let of = |owner: &str| {
            HostShares::from_body(if owner == "shop" { shares } else { "" }.as_bytes())
        };
        Hosts::new(
            apps.iter().map(|(key, since_ms, spec, owners)| (key, *since_ms, spec, owners)),
            of,
        )
    }

    fn may_publish(hosts: &Hosts<'_>, namespace: &str, route: &str) -> bool {
        let spec = app(namespace, 9, route, "").2;
        let web = spec.webs().next().unwrap();
        hosts.check_new((&web.hosts[0], web), namespace, &|own| own == namespace).is_ok()
    }

    #[test]
    fn a_name_shared_under_a_release_keeps_its_paths_and_gets_no_more() {
        let apps = [app("ci", 1, "s.test/api", ""), app("shop", 2, "s.test/", "")];
        let all = hosts(&apps, "");
        assert_eq!(all.owner("s.test"), Some("shop"));
        assert_eq!(all.check_served("s.test", &apps[0].0), Ok(()));
        assert!(may_publish(&all, "ci", "s.test/api") && may_publish(&all, "shop", "s.test/login"));
        assert!(!may_publish(&all, "ci", "s.test/login") && !may_publish(&all, "x", "s.test/api"));
        assert!(may_publish(&hosts(&apps, "s.test ci allow"), "ci", "s.test/login"));
        let withdrawn = hosts(&apps, "s.test ci deny");
        assert!(withdrawn.check_served("s.test", &apps[0].0).is_err());
        assert!(!may_publish(&withdrawn, "ci", "s.test/api"));
    }

    #[test]
    fn a_guest_does_not_become_the_owner() {
        let apps = [app("ci", 1, "s.test/", "shop"), app("shop", 2, "s.test/shop", "")];
        assert_eq!(hosts(&apps, "").owner("s.test"), Some("shop"));
        assert_eq!(hosts(&apps[..1], "").owner("s.test"), Some("shop"), "its site is deleted");
    }

    #[test]
    fn the_loser_of_a_race_is_not_served_and_gains_nothing_by_submitting_again() {
        let apps = [app("ci", 2, "s.test/login", "ci"), app("shop", 1, "s.test/", "shop")];
        let all = hosts(&apps, "");
        assert!(all.check_served("s.test", &apps[0].0).is_err());
        assert!(!may_publish(&all, "ci", "s.test/login"));
    }

    #[test]
    fn wildcards_and_their_names_protect_each_other() {
        let apps = [app("shop", 1, "*.s.test/", "shop"), app("blog", 1, "www.b.test/", "blog")];
        let all = hosts(&apps, "");
        assert!(!may_publish(&all, "ci", "www.s.test/") && !may_publish(&all, "ci", "*.b.test/"));
        assert!(may_publish(&all, "ci", "s.test/") && may_publish(&all, "ci", "ci.b.test/"));
        assert!(may_publish(&hosts(&apps, "*.s.test ci allow"), "ci", "www.s.test/"));
    }
}
