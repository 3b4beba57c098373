//! Traefik's HTTP middlewares, as route options. A setting that is not known here is refused.

use regex_lite::Regex;

use crate::routes::{Labels, REQUEST_HEADERS, RESPONSE_HEADERS, Route, RouteError, list};
use crate::scalar::truth;

/// The settings of `headers` that are the value of a response header.
const HEADER_VALUES: [(&str, &str); 7] = [
    ("customframeoptionsvalue", "x-frame-options"),
    ("custombrowserxssvalue", "x-xss-protection"),
    ("contentsecuritypolicy", "content-security-policy"),
    ("contentsecuritypolicyreportonly", "content-security-policy-report-only"),
    ("referrerpolicy", "referrer-policy"),
    ("permissionspolicy", "permissions-policy"),
    ("featurepolicy", "feature-policy"),
];
/// Those that turn one on.
const HEADER_SWITCHES: [(&str, &str, &str); 3] = [
    ("framedeny", "x-frame-options", "DENY"),
    ("contenttypenosniff", "x-content-type-options", "nosniff"),
    ("browserxssfilter", "x-xss-protection", "1; mode=block"),
];
/// The paths that Nextcloud's and Mastodon's guides redirect.
const WELL_KNOWN: [&str; 5] = ["carddav", "caldav", "webfinger", "nodeinfo", "host-meta"];

/// One middleware. Settings are taken from it until none is left.
pub(super) struct Middleware<'a> {
    pub(super) name: &'a str,
    pub(super) kind: String,
    /// Keys in lower case, without the kind.
    settings: Labels,
}

impl<'a> Middleware<'a> {
    /// `all` has keys such as `stripprefix.prefixes`.
    pub(super) fn new(name: &'a str, all: &Labels) -> Option<Self> {
        let kind = all.keys().next()?.split('.').next()?.to_owned();
        let settings = all.iter().filter(|(key, _)| **key != kind).map(|(key, value)| {
            let setting = key.strip_prefix(&kind).and_then(|rest| rest.strip_prefix('.'));
            (setting.unwrap_or(key).to_owned(), value.trim().to_owned())
        });
        Some(Self { name, settings: settings.collect(), kind })
    }

    fn take(&mut self, key: &str) -> String {
        self.settings.remove(key).unwrap_or_default()
    }

    fn is_on(&mut self, key: &str) -> bool {
        truth(&self.take(key)) == Some(true)
    }

    /// Also as `key[0]`, `key[1]`.
    pub(super) fn take_list(&mut self, key: &str) -> Vec<String> {
        let entries = self.settings.extract_if(.., |own, _| own.split('[').next() == Some(key));
        entries.flat_map(|(_, value)| list(&value)).collect()
    }

    /// Drops the settings that begin with one of these.
    fn ignore(&mut self, prefixes: &[&str]) {
        self.settings.retain(|key, _| !prefixes.iter().any(|prefix| key.starts_with(prefix)));
    }

    fn unsupported(&self, setting: &str) -> RouteError {
        let setting = format!("{}.{setting}", self.kind).trim_end_matches('.').to_owned();
        RouteError::Middleware { name: self.name.to_owned(), setting }
    }

    pub(super) fn apply(mut self, route: &mut Route) -> Result<(), RouteError> {
        match self.kind.as_str() {
            // The ingress redirects to HTTPS and retries by itself.
            "redirectscheme" | "retry" => self.settings.clear(),
            "compress" => {
                self.settings.clear();
                route.options.set("compress", true);
            }
            "stripprefix" => self.strip_prefix(route)?,
            "addprefix" => {
                let prefix = self.take("prefix");
                route.rewrite(&format!(
                    "{}{}",
                    prefix.trim_end_matches('/'),
                    route.forwarded_prefix()
                ));
            }
            "redirectregex" => self.redirect(route)?,
            "headers" => self.headers(route),
            "ipallowlist" | "ipwhitelist" => {
                self.ignore(&["rejectstatuscode"]);
                route.set_once("from", self.take_list("sourcerange"))?;
            }
            "basicauth" => {
                self.ignore(&["realm"]);
                if self.is_on("removeheader") {
                    route.set_header(REQUEST_HEADERS, "authorization", "");
                }
                route.set_users(self.take_list("users").join("\n") + "\n")?;
            }
            "forwardauth" => self.forward_auth(route)?,
            "ratelimit" => self.rate_limit(route)?,
            "buffering" => {
                self.ignore(&["mem", "retryexpression"]);
                let bytes = self.take("maxrequestbodybytes");
                if !matches!(bytes.as_str(), "" | "0") {
                    route.set_once("max_body", bytes)?;
                }
            }
            _ => return Err(self.unsupported("")),
        }
        self.settings.keys().next().map_or(Ok(()), |setting| Err(self.unsupported(setting)))
    }

    fn strip_prefix(&mut self, route: &mut Route) -> Result<(), RouteError> {
        self.ignore(&["forceslash"]);
        let own = route.forwarded_prefix();
        for prefix in self.take_list("prefixes") {
            let prefix = prefix.trim_end_matches('/');
            if let Some(rest) = own.strip_prefix(prefix) {
                route.rewrite(&format!("/{}", rest.trim_start_matches('/')));
                break;
            } else if prefix.starts_with(&own) {
                // Only some of the route's requests have it.
                return Err(self.unsupported("prefixes"));
            }
        }
        Ok(())
    }

    fn headers(&mut self, route: &mut Route) {
        self.ignore(&[
            "ssl",
            "forcestsheader",
            "hostsproxyheaders",
            "isdevelopment",
            "addvaryheader",
        ]);
        for (setting, name, value) in HEADER_SWITCHES {
            if self.is_on(setting) {
                route.set_header(RESPONSE_HEADERS, name, value);
            }
        }
        for (setting, name) in HEADER_VALUES {
            if let Some(value) = self.settings.remove(setting) {
                route.set_header(RESPONSE_HEADERS, name, &value);
            }
        }
        let seconds = self.take("stsseconds");
        let flags = [("stsincludesubdomains", "; includeSubDomains"), ("stspreload", "; preload")];
        let flags = String::from_iter(flags.iter().filter(|it| self.is_on(it.0)).map(|it| it.1));
        if !matches!(seconds.as_str(), "" | "0") {
            let value = format!("max-age={seconds}{flags}");
            route.set_header(RESPONSE_HEADERS, "strict-transport-security", &value);
        }
        let sides = [
            ("customrequestheaders.", REQUEST_HEADERS),
            ("customresponseheaders.", RESPONSE_HEADERS),
        ];
        for (prefix, side) in sides {
            for (key, value) in self.settings.extract_if(.., |key, _| key.starts_with(prefix)) {
                route.set_header(side, &key[prefix.len()..], &value);
            }
        }
    }

    fn forward_auth(&mut self, route: &mut Route) -> Result<(), RouteError> {
        // The service would be asked about another path than in Traefik.
        if route.options.get("rewrite").is_some() {
            return Err(self.unsupported("address after a change of the path"));
        }
        self.ignore(&["trustforwardheader", "authrequestheaders", "maxresponsebodysize"]);
        // The ingress passes on all of the service's cookies.
        self.ignore(&["addauthcookiestoresponse"]);
        route.set_once("forward_auth", self.take("address"))?;
        let headers = self.take_list("authresponseheaders");
        if !headers.is_empty() {
            route.set_once("auth_headers", headers)?;
        }
        self.settings
            .remove("authsigninurl")
            .map_or(Ok(()), |url| route.set_once("auth_signin", url))
    }

    fn rate_limit(&mut self, route: &mut Route) -> Result<(), RouteError> {
        let (average, period, burst) =
            (self.take("average"), self.take("period"), self.take("burst"));
        if matches!(average.as_str(), "" | "0") {
            return Ok(());
        }
        let unit = if period.ends_with(char::is_alphabetic) { "" } else { "s" };
        route.set_once("rate_limit", format!("{average}/{period}{unit}"))?;
        route.set_once("rate_burst", burst.parse::<u64>().unwrap_or(1).max(1))
    }

    /// Tries the expression on sample URLs, and knows two kinds: one that moves all paths of the
    /// route, and one that moves the root or well-known paths.
    fn redirect(&mut self, route: &mut Route) -> Result<(), RouteError> {
        const SAMPLES: [&str; 2] = ["/q7/x.y?z=1", "/Zq9"];
        let (pattern, replacement) = (self.take("regex"), self.take("replacement"));
        let status = if self.is_on("permanent") { 301 } else { 302 };
        let regex = Regex::new(&pattern).map_err(|_| self.unsupported("regex"))?;
        let site =
            format!("{}://{}", if route.tls == "none" { "http" } else { "https" }, route.host);
        let target = |path: &str| {
            let url = format!("{site}{path}");
            regex.is_match(&url).then(|| regex.replace_all(&url, &replacement).into_owned())
        };
        let singles = WELL_KNOWN.map(|name| format!("/.well-known/{name}"));
        let singles = singles.into_iter().chain([format!("{}/", route.path)]);
        let singles = singles.filter(|path| path.starts_with(&route.path));
        let singles =
            Vec::from_iter(singles.filter_map(|it| Some((it.clone(), target(&it)?, status))));
        match SAMPLES.map(|rest| target(&format!("{}{rest}", route.path))) {
            [Some(one), Some(two)] if one == two => route.redirect(&one, status),
            [Some(one), Some(two)] => {
                match (one.strip_suffix(SAMPLES[0]), two.strip_suffix(SAMPLES[1])) {
                    (Some(one), Some(two)) if one == two => {
                        route.redirect(&format!("{one}/*"), status)
                    }
                    _ => return Err(self.unsupported("regex")),
                }
            }
            [None, None] if !singles.is_empty() => route.redirects.extend(singles),
            // It is meant for the other names of its router.
            [None, None] if pattern.contains("//www") && !route.host.starts_with("www") => {}
            _ => return Err(self.unsupported("regex")),
        }
        Ok(())
    }
}
