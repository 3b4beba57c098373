//! What the flock's map says of registries, opened by who asks them: routes, and the logins of the namespaces that an image is for.

use std::net::SocketAddr;
use std::sync::Arc;

use client::opener::Opener;
use gossip::Record;
use records::Key;
use records::registry::{RegistryRoute, login_prefix, read_login};

use super::hosts::{Login, Route, Settings};

/// A login as it is sealed.
#[derive(Clone, Debug)]
pub struct SealedLogin {
    /// `x/<namespace>/registry.<prefix>`
    pub record: Record,
    /// Wrapped keys beyond the record's room.
    pub pages: Vec<Record>,
    /// Who can hand on the key if it was sealed before this node had one.
    pub holders: Vec<(String, SocketAddr)>,
}

/// What the flock knows of the registry of an image.
#[derive(Clone, Debug, Default)]
pub struct RegistryAccess {
    /// Records `m/<prefix>`.
    pub routes: Vec<Record>,
    /// Of two for one prefix the later one counts.
    pub logins: Vec<SealedLogin>,
}

impl RegistryAccess {
    /// Which versions it is made of.
    #[must_use]
    pub fn versions(&self) -> Vec<(Arc<str>, u64)> {
        let logins = self.logins.iter().map(|login| &login.record);
        self.routes.iter().chain(logins).map(|record| (record.key.clone(), record.rev)).collect()
    }

    /// What a client goes by, and why logins cannot be used here.
    #[must_use]
    pub fn settings(&self, base: &Settings, opener: &Opener) -> (Settings, Vec<String>) {
        let (mut settings, mut lacks) = (base.clone(), Vec::new());
        settings.routes.extend(self.routes.iter().filter_map(route));
        for SealedLogin { record, pages, holders } in &self.logins {
            let Some(prefix) = prefix_of(record) else { continue };
            match opener.open_record(record, pages, holders) {
                Ok(value) => settings.logins.extend(login(&prefix, &value)),
                Err(reason) => lacks.push(reason),
            }
        }
        (settings, lacks)
    }
}

/// The prefix that a sealed record is a login for.
#[must_use]
pub fn prefix_of(record: &Record) -> Option<String> {
    match Key::parse(&record.key)? {
        Key::Sealed(_, name) => login_prefix(name),
        _ => None,
    }
}

/// A route from its record; one that was deleted or cannot be read is none.
#[must_use]
pub fn route(record: &Record) -> Option<Route> {
    let Some(Key::Registry(prefix)) = Key::parse(&record.key) else { return None };
    let RegistryRoute { mirrors, strict, authorities } =
        RegistryRoute::decode(record.body.as_deref()?).ok()?;
    Some(Route { prefix: prefix.to_owned(), mirrors, strict, authorities })
}

/// A login from its opened value.
#[must_use]
pub fn login(prefix: &str, value: &[u8]) -> Option<Login> {
    let (user, password) = read_login(value)?;
    Some(Login { prefix: prefix.to_owned(), user, password })
}
