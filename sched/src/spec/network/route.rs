//! What the ingress does with the requests of one `[[publish]]` entry, besides forwarding them.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::Web;
use crate::spec::ValueError;

/// Browsers give up after about 20.
const REDIRECTS_MAX: usize = 16;

/// A network address and its prefix length.
pub type IpRange = (IpAddr, u8);

/// The default changes nothing, and is all that older builds know.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RouteOptions {
    pub path_match: PathMatch,
    /// Replaces the path prefix.
    pub rewrite: Option<String>,
    /// A URL or an absolute path, perhaps ending in `/*`, and the status.
    pub redirect_to: Option<(String, u16)>,
    /// Names in lower case. An empty value removes the header.
    pub request_headers: Vec<(String, String)>,
    pub response_headers: Vec<(String, String)>,
    pub from: Option<Vec<IpRange>>,
    pub trusted_proxies: Vec<IpRange>,
    /// The secret with an htpasswd file.
    pub basic_auth: Option<String>,
    pub forward_auth: Option<ForwardAuth>,
    /// The mean microseconds between two requests of a client, and its burst.
    pub rate_limit: Option<(u64, u32)>,
    pub sticky_cookie: Option<String>,
    pub scheme: Scheme,
    pub compress: bool,
}

/// How `path` is compared with a request's.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum PathMatch {
    #[default]
    Segments,
    Exact,
    Text,
}

/// The protocol that the replicas speak.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Scheme {
    #[default]
    Http,
    Https,
    H2c,
}

/// An app that decides on each request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForwardAuth {
    /// One of its DNS names.
    pub name: String,
    pub port: u16,
    /// With the query.
    pub path: String,
    /// The headers of its answer that the app gets, in lower case.
    pub headers: Vec<String>,
    /// Where clients are sent in place of a 401.
    pub signin: Option<String>,
}

/// Parses `192.0.2.0/24`, `2001:db8::/32`, or a single address.
///
/// # Errors
/// The text is neither.
pub fn ip_range(text: &str) -> Result<IpRange, ValueError> {
    let invalid = || ValueError::Cidr(text.to_owned());
    let (address, len) = text.trim().split_once('/').unzip();
    let address: IpAddr = address.unwrap_or(text.trim()).parse().map_err(|_| invalid())?;
    let bits = if address.is_ipv4() { 32 } else { 128 };
    let len = len.map_or(Some(bits), |len| len.parse().ok().filter(|len| *len <= bits));
    Ok((address, len.ok_or_else(invalid)?))
}

impl Web {
    /// Whether some clients are refused.
    #[must_use]
    pub fn is_guarded(&self) -> bool {
        let RouteOptions { from, basic_auth, forward_auth, .. } = &*self.options;
        self.client_ca.is_some() || from.is_some() || basic_auth.is_some() || forward_auth.is_some()
    }

    /// The rest of a path that this entry matches.
    fn rest<'a>(&self, path: &'a str) -> Option<&'a str> {
        let rest = path.strip_prefix(self.path.trim_end_matches('/'))?;
        let matches = match self.options.path_match {
            PathMatch::Segments => rest.is_empty() || rest.starts_with('/'),
            PathMatch::Exact => rest.is_empty() || rest == "/",
            PathMatch::Text => true,
        };
        matches.then_some(rest)
    }

    /// A host of this entry from which redirects never end, if `all` are the published entries.
    #[must_use]
    pub fn redirect_loop(&self, all: &[&Self]) -> Option<&str> {
        self.options.redirect_to.as_ref()?;
        let is_endless = |host: &&String| {
            let start = (host.replace('*', "any"), self.path.clone());
            let hops = std::iter::successors(Some(start), |(host, path)| follow(all, host, path));
            hops.take(REDIRECTS_MAX).count() == REDIRECTS_MAX
        };
        self.hosts.iter().find(is_endless).map(String::as_str)
    }
}

/// The host and path to which a request is redirected, if it is.
fn follow(all: &[&Web], host: &str, path: &str) -> Option<(String, String)> {
    let wildcard = host.split_once('.').map(|(_, domain)| format!("*.{domain}"));
    let has = |web: &Web, name: &str| web.hosts.iter().any(|own| own == name);
    let name = if all.iter().any(|web| has(web, host)) { host } else { wildcard.as_deref()? };
    let matching = all.iter().filter(|web| has(web, name) && web.rest(path).is_some());
    let web =
        matching.max_by_key(|it| (it.path.len(), it.options.path_match == PathMatch::Exact))?;
    let (to, _) = web.options.redirect_to.as_ref()?;
    let to = to.strip_suffix('*').map_or(to.clone(), |base| {
        format!("{base}{}", web.rest(path).unwrap_or_default().trim_start_matches('/'))
    });
    let to = to.split(['?', '#']).next().unwrap_or_default();
    let Some((_, url)) = to.split_once("://").filter(|_| !to.starts_with('/')) else {
        return Some((host.to_owned(), to.to_owned()));
    };
    let (host, path) = url.split_once('/').unwrap_or((url, ""));
    Some((host.to_ascii_lowercase(), format!("/{path}")))
}

#[cfg(test)]
mod tests {
    use crate::Spec;

    fn has_loop(entries: &[&str]) -> bool {
        let entries =
            entries.iter().map(|it| format!("[[publish]]\nto = 80\n{}\n", it.replace(", ", "\n")));
        let text = format!(
            "app = 'a'\ncontainer = [{{ name = 'c', image = 'i' }}]\n{}",
            String::from_iter(entries)
        );
        let spec = Spec::parse(&text, "").unwrap();
        let all = Vec::from_iter(spec.publish.iter().filter_map(|publish| publish.web.as_ref()));
        all[0].redirect_loop(&all).is_some()
    }

    #[test]
    fn endless_redirects_are_found() {
        assert!(has_loop(&["host = 'a.de', redirect_to = '/app'"]));
        assert!(has_loop(&["host = 'a.de', redirect_to = 'https://A.de/x/*'"]));
        assert!(has_loop(&["host = '*.a.de', redirect_to = 'https://www.a.de'"]));
        let there = "host = 'a.de', redirect_to = 'https://b.de/*'";
        assert!(has_loop(&[there, "host = 'b.de', redirect_to = 'http://a.de/'"]));
        assert!(!has_loop(&[there]) && !has_loop(&[there, "host = 'b.de'"]));
        assert!(!has_loop(&["host = 'a.de', match = 'exact', redirect_to = '/app'"]));
        assert!(!has_loop(&[
            "host = 'a.de', redirect_to = '/app'",
            "host = 'a.de', path = '/app'"
        ]));
    }
}
