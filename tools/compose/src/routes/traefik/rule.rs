//! Traefik's rule language, as far as it names hosts, paths and client addresses.

use crate::routes::{PathMatch, Route, RouteError};

/// Alternatives of one rule, and levels of parentheses.
const TERMS_MAX: usize = 64;
const DEPTH_MAX: usize = 8;

/// One alternative of a rule: conditions that all hold.
#[derive(Clone, Default)]
struct Term<'a> {
    host: Option<&'a str>,
    path: Option<(&'a str, PathMatch)>,
    clients: Option<Vec<&'a str>>,
}

impl Term<'_> {
    /// `None` if both have a condition of the same kind.
    fn and(&self, other: &Self) -> Option<Self> {
        fn one<T: Clone>(a: &Option<T>, b: &Option<T>) -> Option<Option<T>> {
            (a.is_none() || b.is_none()).then(|| a.clone().or(b.clone()))
        }
        let (host, path) = (one(&self.host, &other.host)?, one(&self.path, &other.path)?);
        Some(Self { host, path, clients: one(&self.clients, &other.clients)? })
    }
}

struct Parser<'a>(&'a str);

impl<'a> Parser<'a> {
    fn eat(&mut self, token: &str) -> bool {
        self.0.trim_start().strip_prefix(token).map(|rest| self.0 = rest).is_some()
    }

    fn alternatives(&mut self, depth: usize) -> Option<Vec<Term<'a>>> {
        let mut all = Vec::new();
        loop {
            let mut terms = self.operand(depth)?;
            while self.eat("&&") {
                let others = self.operand(depth)?;
                let pairs = terms.iter().flat_map(|a| others.iter().map(|b| a.and(b)));
                terms = pairs.collect::<Option<Vec<_>>>().filter(|it| it.len() <= TERMS_MAX)?;
            }
            all.extend(terms);
            if all.len() > TERMS_MAX || !self.eat("||") {
                return Some(all).filter(|all| all.len() <= TERMS_MAX);
            }
        }
    }

    fn operand(&mut self, depth: usize) -> Option<Vec<Term<'a>>> {
        if self.eat("(") {
            let inner = self.alternatives(depth.checked_sub(1)?)?;
            return self.eat(")").then_some(inner);
        }
        let (name, rest) = self.0.trim_start().split_once('(')?;
        let mut arguments = Vec::new();
        self.0 = rest;
        while arguments.is_empty() || self.eat(",") {
            let quote = ["`", "\""].into_iter().find(|quote| self.eat(quote))?;
            let (argument, rest) = self.0.split_once(quote)?;
            self.0 = rest;
            arguments.push(argument);
        }
        (self.eat(")") && arguments.len() <= TERMS_MAX).then_some(())?;
        let term = |text: &'a str| match name.trim() {
            "Host" => Some(Term { host: Some(text), ..Term::default() }),
            // Traefik 2 has variables in paths.
            _ if text.contains('{') => None,
            "PathPrefix" => Some(Term { path: Some((text, PathMatch::Text)), ..Term::default() }),
            "Path" => Some(Term { path: Some((text, PathMatch::Exact)), ..Term::default() }),
            _ => None,
        };
        match name.trim() {
            "ClientIP" => Some(vec![Term { clients: Some(arguments), ..Term::default() }]),
            _ => arguments.into_iter().map(term).collect(),
        }
    }
}

/// A route for each host and path of a rule.
pub(super) fn routes(rule: &str, port: u16, is_https: bool) -> Result<Vec<Route>, RouteError> {
    let unsupported = || RouteError::Rule { rule: rule.to_owned() };
    let mut parser = Parser(rule);
    let terms = parser.alternatives(DEPTH_MAX).filter(|_| parser.0.trim().is_empty());
    let mut routes: Vec<Route> = Vec::new();
    for term in terms.ok_or_else(unsupported)? {
        let (path, matching) = term.path.unwrap_or_default();
        let mut route =
            Route::new(term.host.ok_or_else(unsupported)?, port, is_https).at(path, matching);
        let has_clients = |other: &&mut Route| {
            (&other.host, &other.path) == (&route.host, &route.path) && other.is_guarded()
        };
        match (term.clients, routes.iter_mut().find(has_clients)) {
            (Some(clients), Some(other)) => {
                clients.into_iter().for_each(|range| other.options.push("from", range));
            }
            (clients, _) => {
                clients.into_iter().flatten().for_each(|range| route.options.push("from", range));
                routes.push(route);
            }
        }
    }
    Ok(routes)
}
