//! Reads the registry logins of docker, podman and their credential helpers on this machine.

use std::ffi::OsString;
use std::io::Write as _;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use base64::prelude::{BASE64_STANDARD_NO_PAD, Engine as _};
use compact::BTreeMap;
use fetch::registry::IDENTITY;
use serde::Deserialize;
use zeroize::Zeroizing;

use ops_context::input;
use ops_context::report::Reporter;

/// The name under which Docker stores the login for Docker Hub.
const DOCKER: &str = "https://index.docker.io/v1/";

/// Docker's `config.json` or podman's `auth.json`. Absent fields may also be `null`.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct AuthFile {
    auths: Option<BTreeMap<String, Auth>>,
    cred_helpers: Option<BTreeMap<String, String>>,
    creds_store: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Auth {
    auth: Option<String>,
    username: Option<String>,
    password: Option<String>,
    identitytoken: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct HelperResponse {
    username: String,
    secret: String,
}

/// Returns the `user:password` that these tools would use for a registry or repository. An invalid
/// file is reported and skipped.
pub fn local_login(origin: &str, reporter: &dyn Reporter) -> Option<Zeroizing<String>> {
    let given = variable("DOCKER_AUTH_CONFIG").map(|text| text.into_encoded_bytes());
    let given = given.map(|bytes| ("$DOCKER_AUTH_CONFIG".to_owned(), bytes));
    let read = |file: PathBuf| match input::SETTINGS.read(&file) {
        Err(error) if error.kind() == std::io::ErrorKind::FileTooLarge => {
            reporter.note(&format!("ignoring the logins in {}: {error}", file.display()));
            None
        }
        bytes => Some((file.display().to_string(), bytes.ok()?)),
    };
    given.into_iter().chain(files().filter_map(read)).find_map(
        |(name, bytes)| match AuthFile::parse(&bytes) {
            Ok(entry) => entry.login(origin),
            Err(why) => {
                reporter.note(&format!("ignoring the logins in {name}: {why}"));
                None
            }
        },
    )
}

fn variable(name: &str) -> Option<OsString> {
    std::env::var_os(name).filter(|value| !value.is_empty())
}

/// Returns the auth files of docker and podman, in order of precedence.
fn files() -> impl Iterator<Item = PathBuf> {
    let path = |name: &str| variable(name).map(PathBuf::from);
    let home = path("HOME");
    let docker = path("DOCKER_CONFIG").or_else(|| Some(home.as_ref()?.join(".docker")));
    // Podman's location, which also works for root and under sudo.
    let user = nix::unistd::geteuid();
    let run = path("XDG_RUNTIME_DIR").map(|dir| dir.join("containers/auth.json"));
    let run = run.unwrap_or_else(|| format!("/run/containers/{user}/auth.json").into());
    let config = path("XDG_CONFIG_HOME").or_else(|| Some(home.as_ref()?.join(".config")));
    let files = [
        docker.map(|dir| dir.join("config.json")),
        path("REGISTRY_AUTH_FILE"),
        Some(run),
        config.map(|dir| dir.join("containers/auth.json")),
    ];
    files.into_iter().flatten()
}

impl AuthFile {
    fn parse(bytes: &[u8]) -> serde_json::Result<AuthFile> {
        serde_json::from_str(&abi::text::plain(bytes.into()).map_err(serde::de::Error::custom)?)
    }

    fn login(&self, origin: &str) -> Option<Zeroizing<String>> {
        let host = origin.split('/').next().unwrap_or(origin);
        // Docker and its helpers use a special name for Docker Hub.
        let server = if host == imagefs::DOCKER { DOCKER } else { host };
        let helpers = self.cred_helpers.iter().flatten();
        if let Some((_, helper)) = helpers.into_iter().find(|(key, _)| normalize(key) == host) {
            return run_helper(helper, server);
        }
        // The longest first, as podman does.
        let mut names: Vec<&str> =
            origin.match_indices('/').map(|(at, _)| &origin[..at]).chain([origin]).collect();
        names.reverse();
        let auths = self.auths.iter().flatten();
        let find = |name| auths.clone().find(|(key, _)| normalize(key) == name);
        let entry = names.into_iter().find_map(find);
        let store = self.creds_store.as_deref().filter(|store| !store.is_empty());
        entry
            .and_then(|(_, auth)| auth.login())
            .or_else(|| run_helper(store?, entry.map_or(server, |(key, _)| key.as_str())))
    }
}

impl Auth {
    /// Returns the login stored in the file itself.
    fn login(&self) -> Option<Zeroizing<String>> {
        let given = |text: &Option<String>| text.clone().filter(|text| !text.is_empty());
        if let Some(token) = given(&self.identitytoken) {
            return Some(Zeroizing::new(format!("{IDENTITY}:{token}")));
        }
        let written = match given(&self.auth) {
            Some(auth) => String::from_utf8(decode(&auth)?).ok()?,
            None => format!("{}:{}", given(&self.username)?, given(&self.password)?),
        };
        // A login needs both a user name and a password.
        let whole = written.split_once(':').is_some_and(|(u, p)| !u.is_empty() && !p.is_empty());
        whole.then(|| Zeroizing::new(written))
    }
}

/// Normalizes a registry key of these files.
fn normalize(key: &str) -> &str {
    let bare = match key.split_once("://") {
        // A key with a scheme is a URL, of which only the host counts.
        Some((_, rest)) => rest.split('/').next().unwrap_or_default(),
        None => key.trim_end_matches('/'),
    };
    match bare {
        "index.docker.io" | "index.docker.io/v1" | "registry-1.docker.io" => imagefs::DOCKER,
        bare => bare,
    }
}

/// Runs a credential helper's `get`, as docker does (docker-credential-helpers).
fn run_helper(helper: &str, name: &str) -> Option<Zeroizing<String>> {
    let mut command = Command::new(format!("docker-credential-{helper}"));
    command.arg("get").stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut child = command.spawn().ok()?;
    child.stdin.take()?.write_all(name.as_bytes()).ok()?;
    let output = child.wait_with_output().ok()?;
    let answer: HelperResponse = serde_json::from_slice(&output.stdout).ok()?;
    Some(Zeroizing::new(format!("{}:{}", answer.username, answer.secret)))
}

/// Decodes base64, with or without padding.
fn decode(text: &str) -> Option<Vec<u8>> {
    BASE64_STANDARD_NO_PAD.decode(text.trim_end_matches('=')).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn login(text: &str, origin: &str) -> Option<String> {
        AuthFile::parse(text.as_bytes()).unwrap().login(origin).map(|login| login.to_string())
    }

    #[test]
    fn logins_of_docker_and_podman_are_found() {
        let text = r#"{"auths":{
            "https://index.docker.io/v1/":{"auth":"YW5uOnNlY3JldA=="},
            "ghcr.io/acme":{"auth":"Ym9iOng="}, "ghcr.io":{"auth":"YW5uOnk="}, "quay.io":{}}}"#;
        assert_eq!(login(text, "docker.io/library/nginx").as_deref(), Some("ann:secret"));
        assert_eq!(login(text, "ghcr.io/acme/web").as_deref(), Some("bob:x"));
        assert_eq!(login(text, "ghcr.io/other").as_deref(), Some("ann:y"));
        assert_eq!(login(text, "quay.io/a"), None, "its helper has it, and there is none");
        assert_eq!(login(text, "example.org/a"), None);
        assert_eq!(decode("a b"), None);
    }

    #[test]
    fn logins_are_read_in_all_their_spellings() {
        let one = |auth: &str| login(&format!("{{\"auths\":{{{auth}}}}}"), "ghcr.io/a");
        for (auth, want) in [
            (r#""https://ghcr.io":{"auth":"YW5uOnk="}"#, Some("ann:y")),
            (r#""https://ghcr.io/v2/":{"auth":"YW5uOnk="}"#, Some("ann:y")),
            (r#""ghcr.io":{"username":"ann","password":"y"}"#, Some("ann:y")),
            (
                r#""ghcr.io":{"auth":"MDAwMDAwMDAtMDAwMC0wMDAwLTAwMDAtMDAwMDAwMDAwMDAwOg==","identitytoken":"eyJ"}"#,
                Some("<token>:eyJ"),
            ),
            // `ann`, and `ann:`
            (r#""ghcr.io":{"auth":"YW5u"}"#, None),
            (r#""ghcr.io":{"auth":"YW5uOg=="}"#, None),
        ] {
            assert_eq!(one(auth).as_deref(), want, "{auth}");
        }
        let text = "\u{feff}{\"auths\":{\"ghcr.io\":{\"auth\":\"YW5uOnk=\"}},\"credHelpers\":null}";
        assert_eq!(login(text, "ghcr.io").as_deref(), Some("ann:y"));
        assert!(AuthFile::parse(b"{").is_err());
    }
}
