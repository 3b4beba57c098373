//! One host name and path of a proxy, on its way to becoming `[[publish]]` entries.

use compact::BTreeSet;
use sched::spec::PUBLISH_MAX;

use super::RouteError;
use crate::app::{PARSE_STEPS, invalid};
use crate::budget::Budget;
use crate::values::Values;
use crate::write::{Table, Toml};
use crate::{Source, ValueObject};

/// Keys that refuse clients. With `users`, they make a route guarded.
const GUARDS: [&str; 5] = ["from", "forward_auth", "client_ca", "rate_limit", "max_body"];
pub(crate) const REQUEST_HEADERS: &str = "request_headers";
pub(crate) const RESPONSE_HEADERS: &str = "response_headers";

/// How the proxy compares the path.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) enum PathMatch {
    #[default]
    Segments,
    Exact,
    /// `/admin` also matches `/admin.php`.
    Text,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Route {
    pub(crate) host: String,
    /// Empty for all paths.
    pub(crate) path: String,
    pub(crate) matching: PathMatch,
    pub(crate) port: u16,
    /// Empty for the default.
    pub(crate) tls: String,
    /// HTTP is served beside HTTPS.
    pub(crate) also_http: bool,
    /// Further keys of the entry.
    pub(crate) options: Table,
    /// The htpasswd file of `basic_auth`.
    pub(crate) users: Option<String>,
    /// Single paths that are redirected: path, target and status.
    pub(crate) redirects: Vec<(String, String, u64)>,
}

/// Where the secrets of routes go.
pub(crate) struct Secrets<'a> {
    pub(crate) values: &'a mut Values,
    pub(crate) budget: &'a Budget,
    pub(crate) namespace: &'a str,
    /// The service or object that has the routes.
    pub(crate) owner: &'a str,
}

impl Route {
    pub(crate) fn new(host: &str, port: u16, is_https: bool) -> Self {
        let tls = if is_https { "" } else { "none" }.to_owned();
        Self { host: host.to_ascii_lowercase(), port, tls, ..Self::default() }
    }

    /// A trailing slash ends the last segment.
    pub(crate) fn at(self, path: &str, matching: PathMatch) -> Self {
        let is_whole = matching == PathMatch::Text && (path.is_empty() || path.ends_with('/'));
        let matching = if is_whole { PathMatch::Segments } else { matching };
        Self { path: path.trim_end_matches('/').to_owned(), matching, ..self }
    }

    pub(crate) fn is_guarded(&self) -> bool {
        self.users.is_some() || GUARDS.iter().any(|key| self.options.get(key).is_some())
    }

    /// Sets a key that an entry can have only once, although the proxy may apply several.
    pub(crate) fn set_once(&mut self, key: &str, value: impl Into<Toml>) -> Result<(), RouteError> {
        let value = value.into();
        if self.options.get(key).is_some_and(|old| *old != value) {
            return Err(RouteError::Repeated { key: key.to_owned() });
        }
        self.options.set(key, value);
        Ok(())
    }

    pub(crate) fn set_users(&mut self, users: String) -> Result<(), RouteError> {
        match self.users.replace(users) {
            Some(_) => Err(RouteError::Repeated { key: "basic_auth".into() }),
            None => Ok(()),
        }
    }

    /// `side` is [`REQUEST_HEADERS`] or [`RESPONSE_HEADERS`]. An empty value removes the header.
    pub(crate) fn set_header(&mut self, side: &str, name: &str, value: &str) {
        self.options.set_in(side, &name.to_ascii_lowercase(), value);
    }

    /// What the path's prefix is at the app, without a trailing slash.
    pub(crate) fn forwarded_prefix(&self) -> String {
        self.options.text("rewrite").unwrap_or(&self.path).trim_end_matches('/').to_owned()
    }

    pub(crate) fn rewrite(&mut self, prefix: &str) {
        match prefix.trim_end_matches('/') {
            same if same == self.path => self.options.remove("rewrite"),
            "" => self.options.set("rewrite", "/"),
            prefix => self.options.set("rewrite", prefix),
        }
    }

    pub(crate) fn redirect(&mut self, to: &str, status: u64) {
        self.options.set("redirect_to", to);
        self.options.set("redirect_status", status);
    }

    /// The `match` key. A guard must cover at least what it covers in the proxy, in all spellings.
    fn match_key(&self) -> Option<&'static str> {
        match (self.matching, self.is_guarded()) {
            (PathMatch::Exact, false) => Some("exact"),
            (PathMatch::Text, true) => Some("text"),
            _ => None,
        }
    }

    /// The steps of the budget for making a copy.
    pub(crate) fn steps(&self) -> usize {
        let texts = self.host.len() + self.path.len() + self.users.as_ref().map_or(0, String::len);
        10 + (texts + self.options.size_bytes()) / 16
    }

    /// What two entries of one app must not share.
    pub(crate) fn place(&self) -> (&str, &str, bool) {
        (&self.host, &self.path, self.match_key() == Some("exact"))
    }

    fn table(&self, secrets: &mut Secrets<'_>) -> Table {
        let mut table = Table::default().with("host", self.host.as_str());
        let texts = [("path", &*self.path), ("match", self.match_key().unwrap_or_default())];
        for (key, value) in texts.into_iter().chain([("tls", &*self.tls)]) {
            if !value.is_empty() {
                table.set(key, value);
            }
        }
        table.set("to", u64::from(self.port));
        if self.also_http {
            table.set("redirect", false);
        }
        if let Some(users) = &self.users {
            let value = ValueObject {
                is_secret: true,
                namespace: secrets.namespace.to_owned(),
                name: format!("{}-users", secrets.owner),
                bytes: users.clone().into_bytes(),
                source: Source::Inline,
            };
            table.set("basic_auth", format!("secret:{}", secrets.values.add(value)));
        }
        table.0.extend(self.options.0.clone());
        table
    }
}

/// Appends the entries for these routes to an app's.
///
/// # Errors
/// The result would be no valid spec. Nothing is changed then.
pub(crate) fn publish(
    routes: &[Route],
    entries: &mut Vec<Table>,
    secrets: &mut Secrets<'_>,
) -> Result<(), RouteError> {
    let values_before = secrets.values.list.len();
    let new = new_entries(routes, entries, secrets);
    entries.extend(new.inspect_err(|_| secrets.values.truncate(values_before))?);
    Ok(())
}

fn new_entries(
    routes: &[Route],
    old: &[Table],
    secrets: &mut Secrets<'_>,
) -> Result<Vec<Table>, RouteError> {
    let mut new = Vec::new();
    for route in routes {
        secrets.budget.spend_on_route(route.steps() + old.len() / 4)?;
        let redirects = route.redirects.iter().map(|(path, to, status)| {
            let plain =
                Route { tls: route.tls.clone(), ..Route::new(&route.host, route.port, true) };
            let mut single = plain.at(path, PathMatch::Exact);
            single.redirect(to, *status);
            single
        });
        for table in redirects.chain([route.clone()]).map(|route| route.table(secrets)) {
            new.extend(Some(table).filter(|it| !old.contains(it) && !new.contains(it)));
        }
        if old.len() + new.len() > PUBLISH_MAX {
            return Err(RouteError::TooMany);
        }
    }
    // Only an entry for the same place, or for a plain port, can clash with a new one.
    let places = BTreeSet::from_iter(new.iter().map(|it| (it.text("host"), it.text("path"))));
    let may_clash = |it: &&Table| {
        it.get("host").is_none() || places.contains(&(it.text("host"), it.text("path")))
    };
    let list = Vec::from_iter(old.iter().filter(may_clash).chain(&new).cloned().map(Toml::from));
    secrets.budget.spend_on_route(PARSE_STEPS * (1 + list.len()) / 2)?;
    match invalid("publish", Toml::List(list)) {
        Some(diagnostic) => Err(RouteError::InvalidEntry { diagnostic }),
        None => Ok(new),
    }
}

/// Adds a route, or joins it with the one for the other scheme: proxies have a router for each.
///
/// # Errors
/// Another route has the same place and scheme, and differs.
pub(crate) fn merge(routes: &mut Vec<Route>, route: Route) -> Result<(), RouteError> {
    let Some(other) = routes.iter_mut().find(|other| other.place() == route.place()) else {
        routes.push(route);
        return if routes.len() > PUBLISH_MAX { Err(RouteError::TooMany) } else { Ok(()) };
    };
    let is_alike =
        *other == Route { tls: other.tls.clone(), also_http: other.also_http, ..route.clone() };
    match (other.tls == "none", route.tls == "none") {
        (one, two) if one == two && is_alike => {}
        (one, two) if one == two => {
            return Err(RouteError::Conflict { place: format!("{}{}", route.host, route.path) });
        }
        // If they differ, HTTP leads to HTTPS, so that it passes those guards.
        (true, _) => *other = Route { also_http: is_alike, ..route },
        (false, _) => other.also_http |= is_alike,
    }
    Ok(())
}

/// The entries of a comma-separated list.
pub(crate) fn list(text: &str) -> Vec<String> {
    text.split(',').map(str::trim).filter(|item| !item.is_empty()).map(str::to_owned).collect()
}
