//! HTTP basic authentication (RFC 7617) against the lines of an htpasswd file.
//!
//! Password hashes are slow by design. They are computed one at a time beside the worker threads,
//! and credentials that have passed are remembered.

use std::collections::HashSet;
use std::sync::{Mutex, PoisonError};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use crypt3_rs::crypt::{apr1, bcrypt};
use hyper::HeaderMap;
use hyper::header::AUTHORIZATION;
use ring::digest::{self, SHA1_FOR_LEGACY_USE_ONLY, SHA256};
use subtle::ConstantTimeEq as _;
use tokio::sync::Semaphore;

use crate::pages::Page;

/// Remembered credentials. When there are more, all are forgotten.
const REMEMBERED_MAX: usize = 4096;
/// Requests that wait for a hash. Further ones get 429.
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
    queue: Semaphore,
    hashing: Semaphore,
}

impl Default for Passwords {
    fn default() -> Self {
        let (queue, hashing) = (Semaphore::new(WAITING_MAX), Semaphore::new(1));
        Self { remembered: Mutex::default(), queue, hashing }
    }
}

impl Passwords {
    pub(crate) async fn check(&self, users: &str, headers: &HeaderMap) -> Result<(), Page> {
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
        let _place = self.queue.try_acquire().map_err(|_| Page::TooManyRequests { wait_s: 1 })?;
        let _turn = self.hashing.acquire().await;
        if is_remembered() {
            return Ok(());
        }
        let hash = hash.to_owned();
        let result = tokio::task::spawn_blocking(move || matches(&password, &hash)).await;
        if !result.unwrap_or(false) || own.is_none() {
            return Err(Page::Unauthorized);
        }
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
            assert_eq!(passwords.check(USERS, &headers).await.is_ok(), passes, "{credentials}");
            assert!(passwords.check("", &headers).await.is_err());
        }
    }

    #[test]
    fn mistakes_in_the_file_are_named_by_line() {
        assert_eq!(check_users("\n# nobody\n"), Err(UsersError::Empty));
        assert_eq!(check_users(&format!("{USERS}eve:plain")), Err(UsersError::Line(6)));
        assert_eq!(check_users(&USERS.replace("$04$", "$31$")), Err(UsersError::Line(2)));
    }
}
