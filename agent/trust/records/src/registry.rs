//! Registry settings: a route for each prefix of image names, and logins, which are sealed values.
//!
//! The login for `ghcr.io/acme` is the value `x/<namespace>/registry.ghcr.io+acme`, in the form
//! `user:password`. Logins in `default` apply to the whole flock, and others only to their
//! namespace.

use zeroize::Zeroizing;

/// The name prefix of sealed logins.
pub const LOGIN: &str = "registry.";

sched::tagged! {
    /// The route for images with a name prefix: the body of `m/<prefix>`.
    pub struct RegistryRoute("registry settings", max gossip::BODY_MAX_BYTES) {
        /// `https://HOST[:PORT][/FOLDER]`, tried in order before the registry itself.
        1 => mirrors: Vec<String>,
        /// Use only the mirrors.
        2 => strict: bool,
        /// PEM certificates trusted for the registry and its mirrors.
        3 => authorities: String,
    }
}

/// The name under which a login for images with this prefix is sealed.
#[must_use]
pub fn login_name(prefix: &str) -> String {
    format!("{LOGIN}{}", prefix.replace('/', "+"))
}

/// The image prefix of a login's name; `None` for other sealed values.
#[must_use]
pub fn login_prefix(name: &str) -> Option<String> {
    let prefix = name.strip_prefix(LOGIN)?;
    // A slash marks a page of wrapped keys, not the login itself.
    (!prefix.contains('/')).then(|| prefix.replace('+', "/"))
}

/// Splits a decrypted login into user and password.
#[must_use]
pub fn read_login(value: &[u8]) -> Option<(String, Zeroizing<String>)> {
    let (user, password) = std::str::from_utf8(value).ok()?.split_once(':')?;
    Some((user.to_owned(), Zeroizing::new(password.to_owned())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_login_has_the_name_of_its_prefix_and_reads_back() {
        for prefix in ["docker.io", "ghcr.io/acme/web", "reg.example:5000/a"] {
            let name = login_name(prefix);
            assert_eq!(login_prefix(&name).as_deref(), Some(prefix));
            let key = crate::Key::Sealed("shop", &name).to_string();
            assert_eq!(crate::Key::parse(&key), Some(crate::Key::Sealed("shop", &name)));
        }
        assert_eq!(login_prefix("registry.ghcr.io/1"), None, "further keys");
        assert_eq!(login_prefix("registry"), None);
        let (user, password) = read_login(b"ann:a:b").unwrap();
        assert_eq!((user.as_str(), password.as_str()), ("ann", "a:b"));
        assert!(read_login(b"ann").is_none() && read_login(b"\xff:x").is_none());
    }
}
