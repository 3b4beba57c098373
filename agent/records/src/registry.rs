//! How images of other places are reached: a route for a prefix of their names, and logins, which are sealed values.
//!
//! A login for `ghcr.io/acme` is the value `x/<namespace>/registry.ghcr.io+acme`, in the form `user:password`. The namespace `default`
//! has those of the whole flock; any other has those of its own apps.

use zeroize::Zeroizing;

/// What names of sealed logins begin with. No other secret has a dot in its name.
pub const LOGIN: &str = "registry.";

sched::tagged! {
    /// How images are reached whose names begin so: the body of `m/<prefix>`.
    pub struct RegistryRoute("how a registry is reached", max gossip::BODY_MAX_BYTES) {
        /// `https://HOST[:PORT][/FOLDER]`, asked in this order, before the registry itself.
        1 => mirrors: Vec<String>,
        /// The registry itself is never asked.
        2 => strict: bool,
        /// Certificates in PEM that may vouch for it and its mirrors.
        3 => authorities: String,
    }
}

/// The name under which a login for images with this prefix is sealed.
#[must_use]
pub fn login_name(prefix: &str) -> String {
    format!("{LOGIN}{}", prefix.replace('/', "+"))
}

/// The prefix that a sealed value is a login for, if it is one.
#[must_use]
pub fn login_prefix(name: &str) -> Option<String> {
    let prefix = name.strip_prefix(LOGIN)?;
    // Behind a slash are further keys of it.
    (!prefix.contains('/')).then(|| prefix.replace('+', "/"))
}

/// A name and a password, from an opened login.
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
