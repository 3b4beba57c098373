//! Chooses the hosts to request an image from: the mirrors in order, then the registry. No IO.

use std::fmt;

use imagefs::Remote;
use quelea_http::{Proxy, Url};
use zeroize::Zeroizing;

/// Where the API of `docker.io` is.
const DOCKER_API: &str = "registry-1.docker.io";

/// Proxy, mirrors and logins for registry access.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    pub proxy: Option<Proxy>,
    /// Use the proxy for `localhost` too: in a dev flock a node's own loopback has no registry.
    pub proxy_loopback: bool,
    pub routes: Vec<Route>,
    pub logins: Vec<Login>,
}

/// Settings for the repositories below a prefix.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Route {
    /// `docker.io`, `ghcr.io/acme`.
    pub prefix: String,
    /// `https://HOST[:PORT][/FOLDER]`, asked first, in this order.
    pub mirrors: Vec<String>,
    /// Use only the mirrors.
    pub strict: bool,
    /// CA certificates in PEM, trusted in addition to the machine's.
    pub authorities: String,
}

/// The user name that marks a password as an identity token, to be exchanged for access tokens (as
/// in Docker).
pub const IDENTITY: &str = "<token>";

/// Credentials for the repositories below a prefix.
#[derive(Clone, PartialEq, Eq)]
pub struct Login {
    /// `docker.io`, `ghcr.io/acme`.
    pub prefix: String,
    pub user: String,
    /// The password or token.
    pub password: Zeroizing<String>,
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Login({} at {})", self.user, self.prefix)
    }
}

impl Login {
    /// `user:password`
    pub(super) fn words(&self) -> Zeroizing<String> {
        Zeroizing::new(format!("{}:{}", self.user, self.password.as_str()))
    }
}

impl Settings {
    /// The CA certificates of all routes.
    pub(super) fn authorities(&self) -> String {
        self.routes.iter().map(|route| route.authorities.as_str()).collect::<Vec<_>>().join("\n")
    }
}

/// Whether an origin starts with a prefix, comparing whole path components.
#[must_use]
pub fn covers(prefix: &str, origin: &str) -> bool {
    let rest = origin.strip_prefix(prefix.trim_end_matches('/'));
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// A registry or mirror that has a repository.
#[derive(Clone, Debug)]
pub(super) struct Target<'a> {
    pub(super) base: Url,
    pub(super) repository: String,
    pub(super) login: Option<&'a Login>,
    /// A mirror's 404 does not mean that the registry lacks the image.
    pub(super) is_mirror: bool,
    /// The command that adds a CA for this image, for errors.
    pub(super) trust_command: String,
}

impl fmt::Display for Target<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.base.host(), self.repository)
    }
}

impl Target<'_> {
    /// The key in the token cache.
    pub(super) fn token_key(&self) -> String {
        let user = self.login.map(|login| login.user.as_str()).unwrap_or_default();
        format!("{user}@{self}")
    }
}

/// The hosts to try for an image, in order.
pub(super) fn targets<'a>(settings: &'a Settings, remote: &Remote) -> Vec<Target<'a>> {
    let origin = remote.origin();
    let routes = settings.routes.iter().filter(|route| covers(&route.prefix, &origin));
    let route = routes.max_by_key(|route| route.prefix.len());
    let login = |host: &str, repository: &str| {
        let origin = format!("{host}/{repository}");
        let fitting = settings.logins.iter().filter(|login| covers(&login.prefix, &origin));
        fitting.max_by_key(|login| login.prefix.len())
    };
    let command = trust_command(route, &remote.host);
    let mut found = Vec::new();
    for mirror in route.iter().flat_map(|route| &route.mirrors) {
        // Mirror URLs were validated when they were set.
        let Ok(url) = Url::parse(mirror) else { continue };
        let folder = url.path().trim_matches('/');
        let repository = match folder {
            "" => remote.repository.clone(),
            folder => format!("{folder}/{}", remote.repository),
        };
        let login = login(url.host(), &repository);
        found.push(Target {
            base: url,
            repository,
            login,
            is_mirror: true,
            trust_command: command.clone(),
        });
    }
    if !route.is_some_and(|route| route.strict) {
        let host = if remote.host == imagefs::DOCKER { DOCKER_API } else { &remote.host };
        if let Ok(base) = Url::parse(&format!("https://{host}")) {
            let login = login(&remote.host, &remote.repository);
            let repository = remote.repository.clone();
            found.push(Target {
                base,
                repository,
                login,
                is_mirror: false,
                trust_command: command,
            });
        }
    }
    found
}

/// A node uses only the CAs of prefixes that cover the image, also for a mirror, a token server or
/// blob storage. `image registry set` replaces a prefix's settings, so the command repeats its
/// mirrors.
fn trust_command(route: Option<&Route>, host: &str) -> String {
    let mut words = vec!["quelea image registry set", route.map_or(host, |route| &route.prefix)];
    if let Some(route) = route {
        words.extend(route.mirrors.iter().flat_map(|mirror| ["--mirror", mirror]));
        words.extend(route.strict.then_some("--only-mirrors"));
    }
    words.join(" ") + " --ca FILE"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_advised_command_covers_the_image_and_keeps_its_mirrors() {
        let mirrors = vec!["https://harbor.example/hub".to_owned()];
        let route = Route { prefix: "docker.io".into(), mirrors, strict: true, ..Route::default() };
        let settings = Settings { routes: vec![route], ..Settings::default() };
        for (image, words) in [
            ("registry.example/shop/web:1", "registry.example"),
            ("registry.example:5000/web", "registry.example:5000"),
            ("nginx", "docker.io --mirror https://harbor.example/hub --only-mirrors"),
        ] {
            let found = targets(&settings, &Remote::parse(image).unwrap());
            assert_eq!(
                found[0].trust_command,
                format!("quelea image registry set {words} --ca FILE")
            );
        }
    }

    fn asked(settings: &Settings, reference: &str) -> Vec<String> {
        let remote = Remote::parse(reference).unwrap();
        let target = |t: Target<'_>| match t.login {
            Some(login) => format!("{}@{t}", login.user),
            None => t.to_string(),
        };
        targets(settings, &remote).into_iter().map(target).collect()
    }

    #[test]
    fn mirrors_come_first_and_the_longest_prefix_decides() {
        let route = |prefix: &str, mirrors: &[&str], strict| Route {
            prefix: prefix.into(),
            mirrors: mirrors.iter().map(|m| (*m).to_owned()).collect(),
            strict,
            ..Route::default()
        };
        let login = |prefix: &str, user: &str| Login {
            prefix: prefix.into(),
            user: user.into(),
            password: Zeroizing::new("p".into()),
        };
        let settings = Settings {
            routes: vec![
                route("docker.io", &["https://m1:5000", "https://harbor/hub"], false),
                route("docker.io/acme", &["https://m2"], true),
            ],
            logins: vec![login("harbor", "h"), login("docker.io", "d"), login("ghcr.io/a", "g")],
            ..Settings::default()
        };
        assert_eq!(
            asked(&settings, "nginx"),
            [
                "m1:5000/library/nginx",
                "h@harbor/hub/library/nginx",
                "d@registry-1.docker.io/library/nginx"
            ]
        );
        assert_eq!(asked(&settings, "acme/web"), ["m2/acme/web"]);
        assert_eq!(asked(&settings, "acmes/web").len(), 3, "whole parts only");
        assert_eq!(asked(&settings, "ghcr.io/a/b"), ["g@ghcr.io/a/b"]);
        assert_eq!(asked(&settings, "ghcr.io/ab/b"), ["ghcr.io/ab/b"]);
        assert!(!format!("{settings:?}").contains("password"), "never printed");
    }
}
