//! The service's directory: `serve.toml`, the files that it names, and one bundle for each role.
//!
//! An installation gets all of that packed into one file.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, Result, bail, ensure};
use compact::BTreeMap;
use identity::OperatorKey;
use quelea_http::Url;
use rustls::sign::CertifiedKey;
use serde::{Deserialize, Serialize};

use ops_context::input;
use ops_context::workspace::Workspace;

pub const FILE: &str = "serve.toml";
pub(super) const PORT: u16 = 7443;
/// What the service reads of a bundle. The last two may be absent.
const BUNDLE_FILES: [&str; 6] =
    ["operator.key", "operator.pem", "ca.pem", "flock.json", "hosts.json", "known-nodes"];

/// `serve.toml`. Paths are relative to its directory.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Settings {
    /// The address at which people open the service.
    pub(super) url: Option<String>,
    pub(super) listen: Option<SocketAddr>,
    pub(super) certificate: Option<String>,
    pub(super) key: Option<String>,
    /// A proxy ends TLS, so plain HTTP is allowed outside loopback.
    pub(super) behind_proxy: bool,
    /// Each as `NAME@ADDRESS`.
    pub(super) nodes: Vec<String>,
    /// CA certificates for the provider and the forges, beside the machine's.
    pub(super) provider_ca: Option<String>,
    pub(super) oidc: Option<Oidc>,
    pub(super) ci: Vec<CiRule>,
}

/// The provider through which people sign in.
#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Oidc {
    pub(super) issuer: String,
    pub(super) client_id: String,
    pub(super) client_secret_file: Option<String>,
    pub(super) scopes: Option<Vec<String>>,
    pub(super) groups_claim: Option<String>,
    /// By group.
    pub(super) roles: BTreeMap<String, String>,
}

/// The jobs of one branch, which sign in with their forge's token.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct CiRule {
    pub(super) issuer: String,
    pub(super) audience: String,
    pub(super) repository: String,
    pub(super) branch: String,
    pub(super) role: String,
    /// Names can be registered again, and ids cannot.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) repository_id: Option<Id>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) owner_id: Option<Id>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) environment: Option<String>,
    /// The path of the workflow's file in the repository.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) workflow: Option<String>,
    /// What may have started the job; by default, what only those who can write to the branch can.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) events: Option<Vec<String>>,
}

/// Forges send ids as text, and people write them as numbers.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(untagged, expecting = "an id, such as 74 or \"74\"")]
pub(super) enum Id {
    Number(u64),
    Text(String),
}

impl Id {
    pub(super) fn is(&self, text: &str) -> bool {
        match self {
            Self::Number(number) => text == number.to_string(),
            Self::Text(own) => !text.is_empty() && own == text,
        }
    }
}

/// Everything that the service reads at its start.
#[derive(Clone, Serialize, Deserialize)]
pub struct Setup {
    pub(super) settings: Settings,
    /// The files that the settings name, by that name.
    files: BTreeMap<String, String>,
    /// By role, the files of its bundle.
    roles: BTreeMap<String, BTreeMap<String, String>>,
    /// By role, where its bundle is. Empty if it was packed.
    #[serde(skip)]
    dirs: BTreeMap<String, PathBuf>,
}

/// The roles' bundles on disk.
pub(super) struct Bundles {
    pub(super) dirs: BTreeMap<String, PathBuf>,
    _unpacked: Option<Workspace>,
}

fn read(path: &Path) -> Result<String> {
    input::SETTINGS.read_text(path).with_context(|| format!("cannot read {}", path.display()))
}

/// Fails for a bundle whose holder could make further keys.
fn check_is_limited(dir: &Path) -> Result<()> {
    ensure!(
        !dir.join("ca.key").exists(),
        "{} has the flock's ca.key, which the service must never hold. Give it a directory with \
         limited keys: `quelea flock operator add ROLE --verb VERBS --out DIR/ROLE`",
        dir.display()
    );
    Ok(())
}

impl Setup {
    /// Reads a directory, or a packed one.
    ///
    /// # Errors
    /// A file is missing or invalid, or the directory has no role.
    pub fn read(path: &Path) -> Result<Self> {
        let setup = match path.is_file() {
            true => serde_json::from_str(&read(path)?).ok().with_context(|| {
                format!("{} is a file; pass the directory with the roles' keys", path.display())
            })?,
            false => Self::read_directory(&std::path::absolute(path)?)?,
        };
        setup.check().with_context(|| format!("invalid {}", path.join(FILE).display()))?;
        Ok(setup)
    }

    fn read_directory(dir: &Path) -> Result<Self> {
        check_is_limited(dir)?;
        let entries = std::fs::read_dir(dir);
        let entries = entries.with_context(|| format!("cannot read {}", dir.display()))?;
        let file = Some(dir.join(FILE)).filter(|file| file.exists());
        let text = file.as_deref().map(read).transpose()?.unwrap_or_default();
        let settings: Settings = toml::from_str(&text)
            .with_context(|| format!("invalid {}", dir.join(FILE).display()))?;

        let secret = settings.oidc.as_ref().and_then(|oidc| oidc.client_secret_file.as_ref());
        let named = [&settings.certificate, &settings.key, &settings.provider_ca];
        let (mut files, mut roles, mut dirs) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
        for name in named.into_iter().flatten().chain(secret) {
            files.insert(name.clone(), read(&dir.join(name))?);
        }
        for bundle in entries.flatten().map(|entry| entry.path()) {
            if !bundle.join("flock.json").exists() {
                continue;
            }
            check_is_limited(&bundle)?;
            let key = OperatorKey::open(&bundle);
            let key =
                key.with_context(|| format!("cannot read the key in {}", bundle.display()))?;
            let present = BUNDLE_FILES.into_iter().filter(|file| bundle.join(file).exists());
            let texts = present.map(|file| Ok((file.to_owned(), read(&bundle.join(file))?)));
            roles.insert(key.name().to_owned(), texts.collect::<Result<_>>()?);
            if let Some(other) = dirs.insert(key.name().to_owned(), bundle.clone()) {
                let [one, other] = [bundle, other].map(|dir| dir.display().to_string());
                bail!("{one} and {other} both have a key of {}; delete the old one", key.name());
            }
        }
        ensure!(
            !roles.is_empty(),
            "{0} has no role; add one with `quelea flock operator add ROLE --verb deploy,secret \
             --namespace PROJECT --out {0}/ROLE`",
            dir.display()
        );
        Ok(Self { settings, files, roles, dirs })
    }

    fn check(&self) -> Result<()> {
        let Settings { url, certificate, key, nodes, oidc, ci, .. } = &self.settings;
        ensure!(certificate.is_some() || key.is_none(), "`key` needs `certificate`");
        ensure!(oidc.is_none() || url.is_some(), "[oidc] needs `url`, the service's own address");
        let issuers = oidc.iter().map(|it| &it.issuer).chain(ci.iter().map(|it| &it.issuer));
        for text in issuers.chain(url) {
            let parsed = Url::parse(text)?;
            ensure!(parsed.is_tls() || parsed.is_loopback(), "{text} must begin with https://");
        }
        if let Some(url) = url {
            ensure!(
                Url::parse(url)?.path() == "/",
                "{url} has a path; give the service a host name"
            );
        }
        if let Some(node) = nodes.iter().find(|node| !node.contains('@')) {
            bail!("`nodes` has {node:?}; write NAME@ADDRESS");
        }
        let groups = oidc.iter().flat_map(|oidc| oidc.roles.values());
        for role in groups.chain(ci.iter().map(|rule| &rule.role)) {
            let known = Vec::from_iter(self.roles()).join(", ");
            ensure!(self.roles.contains_key(role), "no role {role}; there are keys for {known}");
        }
        if let Some(name) = &self.settings.provider_ca {
            ensure!(quelea_http::are_authorities(self.file(name)), "{name} has no CA certificate");
        }
        Ok(())
    }

    /// The names of the roles.
    pub fn roles(&self) -> impl Iterator<Item = &str> {
        self.roles.keys().map(String::as_str)
    }

    /// The content of a file that the settings name.
    pub(super) fn file(&self, name: &str) -> &str {
        self.files.get(name).map_or("", String::as_str)
    }

    /// `url`, without a final slash.
    #[must_use]
    pub fn url(&self) -> Option<&str> {
        self.settings.url.as_deref().map(|url| url.trim_end_matches('/'))
    }

    pub(super) fn listen(&self) -> SocketAddr {
        let is_public = self.settings.certificate.is_some();
        let ip = if is_public { Ipv4Addr::UNSPECIFIED } else { Ipv4Addr::LOCALHOST };
        self.settings.listen.unwrap_or((ip, PORT).into())
    }

    /// `None` for plain HTTP.
    pub(super) fn certificate(&self) -> Result<Option<Arc<CertifiedKey>>> {
        let Settings { certificate, key, behind_proxy, .. } = &self.settings;
        let Some(name) = certificate else {
            ensure!(
                *behind_proxy || self.listen().ip().is_loopback(),
                "tokens would reach {} without encryption. In {FILE}, set `certificate` and \
                 `key`, or `behind_proxy = true` if a proxy ends TLS",
                self.listen()
            );
            return Ok(None);
        };
        let text = format!("{}\n{}", self.file(name), key.as_ref().map_or("", |it| self.file(it)));
        let chain = pki::chain::read(text.as_bytes());
        Ok(Some(chain.with_context(|| format!("cannot use the certificate {name}"))?))
    }

    /// As the service runs behind the flock's ingress.
    pub(super) fn for_ingress(mut self) -> Self {
        let settings = &mut self.settings;
        for name in [settings.certificate.take(), settings.key.take()].into_iter().flatten() {
            self.files.remove(&name);
        }
        (settings.listen, settings.behind_proxy) =
            (Some((Ipv4Addr::UNSPECIFIED, PORT).into()), true);
        self
    }

    pub(super) fn pack(&self) -> Result<zeroize::Zeroizing<Vec<u8>>> {
        Ok(serde_json::to_vec(self)?.into())
    }

    pub(super) fn bundles(&self) -> Result<Bundles> {
        if !self.dirs.is_empty() {
            return Ok(Bundles { dirs: self.dirs.clone(), _unpacked: None });
        }
        let (workspace, mut dirs) = (Workspace::create()?, BTreeMap::new());
        for (number, (role, files)) in self.roles.iter().enumerate() {
            let dir = workspace.path().join(number.to_string());
            identity::make_private_dir(&dir)?;
            for (name, text) in files.iter().filter(|it| BUNDLE_FILES.contains(&it.0.as_str())) {
                let written = std::fs::write(dir.join(name), text);
                written.with_context(|| format!("cannot write to {}", dir.display()))?;
            }
            dirs.insert(role.clone(), dir);
        }
        Ok(Bundles { dirs, _unpacked: Some(workspace) })
    }
}
