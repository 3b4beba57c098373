//! Registry settings from the replicated map: routes, and the encrypted logins of an image's
//! namespaces.

use std::net::SocketAddr;
use std::sync::Arc;

use client::opener::Opener;
use gossip::Record;
use records::Key;
use records::registry::{RegistryRoute, login_prefix, read_login};

use super::hosts::{Login, Route, Settings};

/// An encrypted login.
#[derive(Clone, Debug)]
pub struct SealedLogin {
    /// `x/<namespace>/registry.<prefix>`
    pub record: Record,
    /// Wrapped keys that do not fit into the record.
    pub pages: Vec<Record>,
    /// Nodes that can rewrap the key if the login was encrypted before this node had a key.
    pub holders: Vec<(String, SocketAddr)>,
}

/// The records needed to access an image's registry.
#[derive(Clone, Debug, Default)]
pub struct RegistryAccess {
    /// Records `m/<prefix>`.
    pub routes: Vec<Record>,
    /// Of two logins for one prefix, the later wins.
    pub logins: Vec<SealedLogin>,
}

impl RegistryAccess {
    /// The keys and revisions of its records.
    #[must_use]
    pub fn versions(&self) -> Vec<(Arc<str>, u64)> {
        let logins = self.logins.iter().map(|login| &login.record);
        self.routes.iter().chain(logins).map(|record| (record.key.clone(), record.rev)).collect()
    }

    /// Returns the client settings, and an error for each login that cannot be decrypted here.
    #[must_use]
    pub fn settings(&self, base: &Settings, opener: &Opener) -> (Settings, Vec<String>) {
        let (mut settings, mut login_errors) = (base.clone(), Vec::new());
        settings.routes.extend(self.routes.iter().filter_map(route));
        for SealedLogin { record, pages, holders } in &self.logins {
            let Some(prefix) = prefix_of(record) else { continue };
            match opener.open_record(record, pages, holders) {
                Ok(value) => settings.logins.extend(login(&prefix, &value)),
                Err(error) => login_errors.push(error.to_string()),
            }
        }
        (settings, login_errors)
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

/// Decodes a route; `None` if it is deleted or malformed.
#[must_use]
pub fn route(record: &Record) -> Option<Route> {
    let Some(Key::Registry(prefix)) = Key::parse(&record.key) else { return None };
    let RegistryRoute { mirrors, strict, authorities } =
        RegistryRoute::decode(record.body.as_deref()?).ok()?;
    Some(Route { prefix: prefix.to_owned(), mirrors, strict, authorities })
}

/// Decodes a decrypted login.
#[must_use]
pub fn login(prefix: &str, value: &[u8]) -> Option<Login> {
    let (user, password) = read_login(value)?;
    Some(Login { prefix: prefix.to_owned(), user, password })
}
