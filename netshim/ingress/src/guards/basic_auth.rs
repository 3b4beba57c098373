//! HTTP basic authentication (RFC 7617) against the lines of an htpasswd file.
//!
//! Password hashes are slow by design. They are computed one at a time beside the worker threads,
//! and credentials that have passed are remembered. Apps take turns, and so do the clients of each.

use std::collections::HashSet;
use std::net::{IpAddr, SocketAddrV4};
use std::pin::pin;
use std::sync::{Arc, Mutex, PoisonError};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use crypt3_rs::crypt::{apr1, bcrypt};
use hyper::HeaderMap;
use hyper::header::AUTHORIZATION;
use limits::{Limit, Limiter, Owner, Reading};
use ring::digest::{self, SHA1_FOR_LEGACY_USE_ONLY, SHA256};
use subtle::ConstantTimeEq as _;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::gates::Gates;
use crate::pages::Page;

/// Remembered credentials. When there are more, all are forgotten.
const REMEMBERED_MAX: usize = 4096;
/// Requests that wait for a hash. Beyond that, one of them gets 429.
const WAITING_MAX: usize = 128;
const CREDENTIALS_BYTES_MAX: usize = 1024;
/// Caddy's default, which takes about a second.
const BCRYPT_COST_MAX: u32 = 14;

/// Why a text is no usable htpasswd file. It never quotes the text.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum UsersError {
    #[error("it lists no user; write one with `htpasswd -nB USER`")]
    Empty,
    #[error(
        "line {0} is not USER:HASH with a bcrypt hash (of cost {BCRYPT_COST_MAX} at most), an apr1 \
         or a SHA-1 hash; write it with `htpasswd -nB USER`"
    )]
    Line(usize),
}

/// The lines that are not blank or comments, each with its number.
fn lines(users: &str) -> impl Iterator<Item = (&str, usize)> {
    let lines = users.trim_start_matches('\u{feff}').lines().map(str::trim).zip(1..);
    lines.filter(|(line, _)| !line.is_empty() && !line.starts_with('#'))
}

fn entry(line: &str) -> Option<(&str, &str)> {
    let (user, hash) = line.split_once(':')?;
    let is_known = match hash.split('$').collect::<Vec<_>>()[..] {
        ["", "2a" | "2b" | "2y", cost, rest] => {
            rest.len() == 53 && cost.parse().is_ok_and(|cost| (4..=BCRYPT_COST_MAX).contains(&cost))
        }
        ["", "apr1", _, rest] => rest.len() == 22,
        _ => hash.strip_prefix("{SHA}").is_some_and(|rest| rest.len() == 28),
    };
    (is_known && hash.is_ascii()).then_some((user, hash))
}

/// Checks an htpasswd file.
///
/// # Errors
/// Its first mistake. The users of the other lines can still log in.
pub fn check_users(users: &str) -> Result<(), UsersError> {
    match lines(users).find(|(line, _)| entry(line).is_none()) {
        Some((_, number)) => Err(UsersError::Line(number)),
        None => lines(users).next().map(drop).ok_or(UsersError::Empty),
    }
}

fn matches(password: &[u8], hash: &str) -> bool {
    if let Some(expected) = hash.strip_prefix("{SHA}") {
        let actual = STANDARD.encode(digest::digest(&SHA1_FOR_LEGACY_USE_ONLY, password));
        return actual.as_bytes().ct_eq(expected.as_bytes()).into();
    }
    match hash.starts_with("$apr1$") {
        true => apr1::verify(password, hash),
        false => bcrypt::verify(password, hash),
    }
}

/// The user and the password. A request with several such headers has none, since the app might
/// read another one than was checked.
fn credentials(headers: &HeaderMap) -> Option<(Vec<u8>, Vec<u8>)> {
    let mut all = headers.get_all(AUTHORIZATION).iter();
    let (Some(only), None) = (all.next(), all.next()) else { return None };
    let (scheme, encoded) = only.to_str().ok()?.split_once(' ')?;
    if !scheme.eq_ignore_ascii_case("basic") || encoded.len() > CREDENTIALS_BYTES_MAX {
        return None;
    }
    let mut user = STANDARD.decode(encoded.trim()).ok()?;
    let password = user.split_off(user.iter().position(|byte| *byte == b':')? + 1);
    user.pop();
    // bcrypt repeats a password with NULs in between, so such a repetition would match too.
    (!password.contains(&0)).then_some((user, password))
}

pub(crate) struct Passwords {
    /// Digests of a hash and the password that has matched it.
    remembered: Mutex<HashSet<Vec<u8>>>,
    queue: Limiter,
    gates: Gates,
    hashing: Arc<Semaphore>,
}

impl Default for Passwords {
    fn default() -> Self {
        let queue = Limiter::new(Limit::IngressPasswordChecks, WAITING_MAX);
        let (remembered, gates) = Default::default();
        Self { remembered, queue, gates, hashing: Arc::new(Semaphore::new(1)) }
    }
}

impl Passwords {
    pub(crate) fn reading(&self) -> Reading {
        self.queue.reading()
    }

    /// Waits for the right to compute a hash. `None` if the request is evicted from the queue.
    async fn turn(&self, app: SocketAddrV4, client: IpAddr) -> Option<Vec<OwnedSemaphorePermit>> {
        let owner = Owner::new(Some(app), client);
        let gates = [self.gates.of(app, Some(owner.client)), self.gates.of(app, None)];
        let pass = pin!(async {
            let mut permits = Vec::new();
            for gate in gates.into_iter().chain([self.hashing.clone()]) {
                permits.extend(gate.acquire_owned().await);
            }
            permits
        });
        let place = self.queue.enter(owner);
        place.eviction().guard(pass).await
    }

    pub(crate) async fn check(
        &self,
        users: &str,
        headers: &HeaderMap,
        (app, client): (SocketAddrV4, IpAddr),
    ) -> Result<(), Page> {
        let (user, password) = credentials(headers).ok_or(Page::Unauthorized)?;
        let entries = || lines(users).filter_map(|(line, _)| entry(line));
        let own = entries().find(|(name, _)| name.as_bytes() == user);
        // An unknown user takes as long as a known one.
        let (_, hash) = own.or_else(|| entries().next()).ok_or(Page::Unauthorized)?;
        let key = digest::digest(&SHA256, &[hash.as_bytes(), b"\0", &password].concat());
        let remembered = || self.remembered.lock().unwrap_or_else(PoisonError::into_inner);
        let is_remembered = || own.is_some() && remembered().contains(key.as_ref());
        if is_remembered() {
            return Ok(());
        }
        let turn = self.turn(app, client).await.ok_or(Page::TooManyRequests { wait_s: 1 })?;
        if is_remembered() {
            return Ok(());
        }
        let hash = hash.to_owned();
        // The turn lasts until the hash is done, even if the client hangs up.
        let result = tokio::task::spawn_blocking(move || (matches(&password, &hash), turn)).await;
        let (Ok((true, _turn)), Some(_)) = (result, own) else { return Err(Page::Unauthorized) };
        let mut remembered = remembered();
        if remembered.len() >= REMEMBERED_MAX {
            remembered.clear();
        }
        remembered.insert(key.as_ref().to_vec());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Made by `htpasswd -nb` with `-B -C 4`, `-m` and `-s`. All passwords are `sesame`.
    const USERS: &str = "# staff\r\nann:$2y$04$AFX/B5OnqtVajgBKRWG/4eaCQRr50JaL5xn.IDxBvj9yAn8bdB7c.\r\n\
                         bob:$apr1$4XpNU08H$ik0eoHke/aIKLSc4g74CW/\n\ncat:{SHA}CEo1Ae3vaEXy8eQZjsOiuBz1xrw=\n";

    fn from(app: u8, client: u8) -> (SocketAddrV4, IpAddr) {
        (SocketAddrV4::new([10, 191, 0, app].into(), 80), [192, 0, 2, client].into())
    }

    #[tokio::test]
    async fn a_flood_of_logins_neither_evicts_nor_precedes_those_of_others() {
        let passwords = Arc::new(Passwords::default());
        let held = passwords.hashing.clone().acquire_owned().await.unwrap();
        let (sender, mut results) = tokio::sync::mpsc::unbounded_channel();
        let flood = [from(1, 1); WAITING_MAX + 10];
        for (app, client) in flood.into_iter().chain([from(1, 2), from(2, 1)]) {
            let (passwords, sender) = (passwords.clone(), sender.clone());
            tokio::spawn(async move {
                let turn = passwords.turn(app, client).await;
                sender.send(((app, client), turn.is_some())).unwrap();
            });
        }
        for _ in 0..12 {
            assert_eq!(results.recv().await, Some((from(1, 1), false)));
        }
        let (port, client) = from(1, 1);
        let Reading { used, refused, holder, .. } = passwords.reading();
        assert_eq!((used, refused), (WAITING_MAX as u64, 12));
        assert_eq!(holder, Some(limits::Holder::Port { port, client: Some(client) }));
        drop(held);
        let mut order = Vec::new();
        while order.len() < WAITING_MAX {
            order.extend(results.recv().await);
        }
        assert!([from(1, 2), from(2, 1)].iter().all(|it| order[..4].contains(&(*it, true))));
        assert!(order.iter().all(|(_, has_passed)| *has_passed));
        assert_eq!(passwords.reading().used, 0);
    }

    #[tokio::test]
    async fn each_kind_of_hash_admits_its_password_alone() {
        assert_eq!(check_users(USERS), Ok(()));
        let passwords = Passwords::default();
        for (credentials, passes) in [
            ("ann:sesame", true),
            ("bob:sesame", true),
            ("cat:sesame", true),
            ("ann:sesame", true),
            ("dan:sesame", false),
            ("ann:sesame\0sesame", false),
            ("ann:", false),
            ("bob:Sesame", false),
            ("cat:sesame ", false),
            ("ann", false),
        ] {
            let value = format!("bAsic {}", STANDARD.encode(credentials)).parse().unwrap();
            let headers = HeaderMap::from_iter([(AUTHORIZATION, value)]);
            assert_eq!(
                passwords.check(USERS, &headers, from(1, 1)).await.is_ok(),
                passes,
                "{credentials}"
            );
            assert!(passwords.check("", &headers, from(1, 1)).await.is_err());
        }
    }

    #[test]
    fn mistakes_in_the_file_are_named_by_line() {
        assert_eq!(check_users("\n# nobody\n"), Err(UsersError::Empty));
        assert_eq!(check_users(&format!("{USERS}eve:plain")), Err(UsersError::Line(6)));
        assert_eq!(check_users(&USERS.replace("$04$", "$31$")), Err(UsersError::Line(2)));
    }
}
