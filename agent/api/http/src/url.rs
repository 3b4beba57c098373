//! Absolute HTTP URLs, and the resolution of redirects.

use std::fmt::Write as _;

use hyper::Uri;

/// A text that is not a usable URL.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum UrlError {
    /// It breaks the syntax of RFC 3986.
    #[error("invalid URL {text:?}: {reason}")]
    Syntax { text: String, reason: String },
    /// Its scheme is missing or not HTTP.
    #[error("invalid URL {text:?}: it must start with https:// or http://")]
    Scheme { text: String },
    /// It has no host, or has credentials.
    #[error("invalid URL {text:?}: expected a host without a user name or password")]
    Authority { text: String },
    /// A redirect would drop TLS.
    #[error("refusing a redirect from https to http://{host}")]
    Downgrade { host: String },
}

/// `http` or `https`, a host, a port, a path with its query.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Url {
    tls: bool,
    authority: String,
    path: String,
}

impl Url {
    /// Reads an absolute URL.
    ///
    /// # Errors
    /// The text is not an `http` or `https` URL with a host.
    pub fn parse(text: &str) -> Result<Url, UrlError> {
        let uri = text.parse::<Uri>().map_err(|error| UrlError::Syntax {
            text: text.to_owned(),
            reason: error.to_string(),
        })?;
        let tls = match uri.scheme_str() {
            Some("https") => true,
            Some("http") => false,
            _ => return Err(UrlError::Scheme { text: text.to_owned() }),
        };
        let authority = uri.authority().map(ToString::to_string).unwrap_or_default();
        if authority.is_empty() || authority.contains('@') {
            return Err(UrlError::Authority { text: text.to_owned() });
        }
        let path = uri.path_and_query().map_or("/", |path| path.as_str()).to_owned();
        Ok(Url { tls, authority, path })
    }

    /// Resolves a `Location` header against this URL (RFC 3986, section 5.2).
    ///
    /// # Errors
    /// The result is not a URL, or leads from `https` to `http`.
    pub fn join(&self, to: &str) -> Result<Url, UrlError> {
        let scheme = if self.tls { "https" } else { "http" };
        let to = match to {
            _ if to.starts_with("//") => Url::parse(&format!("{scheme}:{to}"))?,
            _ if to.split(['/', '?']).next().is_some_and(|first| first.contains(':')) => {
                Url::parse(to)?
            }
            _ => return Url::parse(&format!("{scheme}://{}{}", self.authority, self.beside(to))),
        };
        // A registry on loopback may use plain HTTP even though the URL says https.
        if self.tls && !to.tls && !(self.is_loopback() && to.is_loopback()) {
            return Err(UrlError::Downgrade { host: to.authority });
        }
        Ok(to)
    }

    /// Resolves a relative path against this URL's.
    fn beside(&self, to: &str) -> String {
        let own = self.path.split('?').next().unwrap_or_default();
        let folder = own.rfind('/').and_then(|end| own.get(..=end)).unwrap_or("/");
        let (path, query) = to.split_at(to.find('?').unwrap_or(to.len()));
        let path = match path {
            "" => own.to_owned(),
            _ if path.starts_with('/') => path.to_owned(),
            _ => format!("{folder}{path}"),
        };
        let mut parts: Vec<&str> = Vec::new();
        for part in path.split('/').skip(1) {
            match part {
                "." => {}
                ".." => drop(parts.pop()),
                part => parts.push(part),
            }
        }
        format!("/{}{query}", parts.join("/"))
    }

    /// Adds a parameter, escaped already.
    pub fn add_query(&mut self, name: &str, value: &str) {
        let sign = if self.path.contains('?') { '&' } else { '?' };
        // Writing to a String cannot fail.
        let _ = write!(self.path, "{sign}{name}={value}");
    }

    /// The host, with its port where one is named.
    #[must_use]
    pub fn host(&self) -> &str {
        &self.authority
    }

    /// The path with its query.
    #[must_use]
    pub fn path(&self) -> &str {
        &self.path
    }

    /// The same URL with the scheme `http`.
    pub(crate) fn without_tls(&self) -> Url {
        Url { tls: false, ..self.clone() }
    }

    /// Whether the scheme is `https`.
    #[must_use]
    pub fn is_tls(&self) -> bool {
        self.tls
    }

    /// Whether both have the same scheme, host and port.
    #[must_use]
    pub fn same_host(&self, other: &Url) -> bool {
        let ((host, port), (other_host, other_port)) = (self.parts(), other.parts());
        self.tls == other.tls && port == other_port && host.eq_ignore_ascii_case(other_host)
    }

    /// Host without a port, and the port.
    pub(crate) fn parts(&self) -> (&str, u16) {
        let default = if self.tls { 443 } else { 80 };
        match self.authority.rsplit_once(':') {
            Some((host, port)) if !port.ends_with(']') => {
                (host.trim_matches(['[', ']']), port.parse().unwrap_or(default))
            }
            _ => (self.authority.trim_matches(['[', ']']), default),
        }
    }

    /// Whether the host is `localhost` or a loopback address.
    #[must_use]
    pub fn is_loopback(&self) -> bool {
        let host = self.parts().0;
        host == "localhost" || host.parse::<std::net::IpAddr>().is_ok_and(|ip| ip.is_loopback())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redirects_resolve_and_never_leave_tls() {
        let url = Url::parse("https://r.example:5000/v2/a?b=c").unwrap();
        assert_eq!(
            (url.host(), url.path(), url.parts()),
            ("r.example:5000", "/v2/a?b=c", ("r.example", 5000))
        );
        assert_eq!(url.join("/x").unwrap().host(), "r.example:5000");
        assert_eq!(url.join("https://blobs.example/y").unwrap().parts(), ("blobs.example", 443));
        let downgrade = UrlError::Downgrade { host: "blobs.example".into() };
        assert_eq!(url.join("http://blobs.example/y"), Err(downgrade));
        assert!(url.join("ftp://a/").is_err());
        for (to, host, path) in [
            ("//blobs.example/y", "blobs.example", "/y"),
            ("c/d?e=f:g", "r.example:5000", "/v2/c/d?e=f:g"),
            ("../c/./d", "r.example:5000", "/c/d"),
            ("?x=1", "r.example:5000", "/v2/a?x=1"),
        ] {
            let led = url.join(to).unwrap();
            assert_eq!((led.host(), led.path(), led.is_tls()), (host, path, true), "{to}");
        }
        for bad in ["", "r.example", "https://", "https://a:b@c/", "https:///x"] {
            assert!(Url::parse(bad).is_err(), "{bad}");
        }
        for (text, loopback) in [
            ("http://localhost:1", true),
            ("http://127.9.0.1", true),
            ("http://[::1]:5000", true),
            ("http://10.0.0.1", false),
        ] {
            assert_eq!(Url::parse(text).unwrap().is_loopback(), loopback, "{text}");
        }
        let same = |a, b| Url::parse(a).unwrap().same_host(&Url::parse(b).unwrap());
        assert!(same("https://r.example/a", "https://R.example:443/b"));
        assert!(!same("https://r.example/a", "http://r.example:443/a"));
        assert!(!same("https://r.example/a", "https://r.example:444/a"));
        let mut url = Url::parse("https://auth/token").unwrap();
        url.add_query("a", "1");
        url.add_query("b", "2");
        assert_eq!(url.path(), "/token?a=1&b=2");
    }
}
