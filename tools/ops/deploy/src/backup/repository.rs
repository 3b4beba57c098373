//! A restic repository: its address and credentials, and the app through which nodes reach it.

use std::path::PathBuf;

use abi::text::BYTE_ORDER_MARK;
use anyhow::{Context as _, Result, bail, ensure};
use client::types::{Node, Nodes, RepositoryAccess, RepositoryContent};
use client::{ErrorCode, routes};
use compact::BTreeMap;
use records::backup::{self, APP, BackupSettings, NAMESPACE, TASK_LABEL};
use records::{Key, Submission};
use sched::record::CORDON;

use crate::app::deployment::newest;
use crate::app::submit::submit_with;
use crate::deploy;
use crate::specs::{self, Input, Source};
use ops_context::context::Context;
use ops_context::report::Silent;
use ops_objects::image::resolve::Pull;
use ops_objects::values::{self, Kind, source};

/// It is pinned by digest when the app is signed.
const IMAGE: &str = "docker.io/restic/restic:0.18.1";
/// Credentials reach restic as environment variables.
const CREDENTIAL_BYTES_MAX: usize = 16 << 10;
/// The nodes that are asked whether they see the same directory.
const DIRECTORY_CHECKS_MAX: usize = 8;

/// What the command line says about opening a repository.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// `-` for standard input.
    pub password_file: Option<PathBuf>,
    pub ssh_key: Option<PathBuf>,
    pub known_hosts: Option<PathBuf>,
    pub ca_cert: Option<PathBuf>,
    pub image: Option<String>,
}

/// A repository that a node has opened.
pub struct Repository {
    pub access: RepositoryAccess,
    pub content: RepositoryContent,
    /// Connected to that node.
    pub through: Context,
}

/// One credential of a kind of repository.
struct Credential<'a> {
    secret: &'static str,
    file: Option<&'a PathBuf>,
    /// How to give it; `None` if it is optional.
    required: Option<&'static str>,
}

fn needs<'a>(address: &str, options: &'a Options) -> Result<Vec<Credential<'a>>> {
    let need = |secret, file: Option<&'a Option<PathBuf>>, required| Credential {
        secret,
        file: file.and_then(Option::as_ref),
        required,
    };
    let password = Some("give its password with --password-file FILE or in $RESTIC_PASSWORD");
    let mut needs = vec![need(backup::PASSWORD, Some(&options.password_file), password)];
    let is_sftp = address.starts_with("sftp:");
    if let Some(rest) = address.strip_prefix("s3:") {
        let keys = "give its keys in $AWS_ACCESS_KEY_ID and $AWS_SECRET_ACCESS_KEY";
        let rest = rest.split_once("://").map_or(rest, |(_, rest)| rest);
        let (host, bucket) = rest.split_once('/').unwrap_or((rest, ""));
        ensure!(!host.contains('@'), "an S3 address must not contain credentials: {keys}");
        ensure!(
            !host.is_empty() && !bucket.is_empty(),
            "the repository {address} lacks a host or a bucket: write s3:https://HOST/BUCKET"
        );
        needs.extend([
            need(backup::S3_KEY_ID, None, Some(keys)),
            need(backup::S3_SECRET, None, Some(keys)),
            need(backup::S3_REGION, None, None),
            need(backup::S3_TOKEN, None, None),
            need(backup::S3_LOOKUP, None, None),
            need(backup::CA_CERT, Some(&options.ca_cert), None),
        ]);
    } else if is_sftp {
        let hosts = "give the server's host key with --known-hosts FILE; `ssh-keyscan` prints it";
        needs.extend([
            need(backup::SSH_KEY, Some(&options.ssh_key), Some("give a key with --ssh-key FILE")),
            need(backup::KNOWN_HOSTS, Some(&options.known_hosts), Some(hosts)),
        ]);
    } else if !address.starts_with('/') || address.split('/').any(|part| part == "..") {
        bail!(
            "{address:?} is not a repository: write s3:https://HOST/BUCKET, sftp:USER@HOST:/PATH, \
             or the absolute path of a directory on the nodes"
        );
    }
    ensure!(
        is_sftp || (options.ssh_key.is_none() && options.known_hosts.is_none()),
        "--ssh-key and --known-hosts are for sftp: repositories"
    );
    ensure!(address.starts_with("s3:") || options.ca_cert.is_none(), "--cacert is for S3");
    Ok(needs)
}

/// Reads a credential from its file or variable, with the byte order mark of a UTF-8 file.
fn given(need: &Credential<'_>) -> Result<Option<String>> {
    let Some(path) = need.file else {
        let is_variable = need.secret == backup::PASSWORD || need.secret.starts_with("backup-s3-");
        let variable = backup::CREDENTIALS.iter().find(|(name, _)| *name == need.secret);
        let value = variable.filter(|_| is_variable).and_then(|(_, name)| std::env::var(name).ok());
        return Ok(value.filter(|value| !value.is_empty()));
    };
    let bytes = source::read(&source::Source::of_path(path), CREDENTIAL_BYTES_MAX)?.to_vec();
    // Restic keeps the line ends inside a password, and drops the space around it.
    let decode = if need.secret == backup::PASSWORD { abi::text::decode } else { abi::text::plain };
    let text = decode(bytes).ok();
    let text = text.as_deref().map(str::trim);
    let text = text.filter(|text| !without_mark(text).is_empty() && !text.contains('\0'));
    Ok(Some(text.with_context(|| format!("{} is empty or is not text", path.display()))?.into()))
}

fn without_mark(password: &str) -> &str {
    password.strip_prefix(BYTE_ORDER_MARK).map_or(password, str::trim_start)
}

/// Reads a password as `--password-file` does.
pub fn read_password(file: &PathBuf) -> Result<String> {
    let text = given(&Credential { secret: backup::PASSWORD, file: Some(file), required: None })?;
    Ok(without_mark(&text.unwrap_or_default()).to_owned())
}

pub async fn stored(context: &Context, secret: &str) -> Result<String> {
    let value = values::get(context, Kind::Secret, &format!("{NAMESPACE}/{secret}")).await?;
    Ok(String::from_utf8_lossy(&value).into_owned())
}

/// The credentials of a repository. Those that are not given are taken from the settings.
pub async fn access(
    context: &Context,
    address: &str,
    options: &Options,
    settings: &BackupSettings,
) -> Result<RepositoryAccess> {
    let (mut credentials, mut former_password) = (BTreeMap::new(), None);
    let key = Credential { secret: backup::S3_KEY_ID, file: None, required: None };
    let has_new_key = given(&key)?.is_some();
    for need in needs(address, options)? {
        let value = match (given(&need)?, need.required) {
            (Some(value), _) if need.secret == backup::PASSWORD => {
                // Releases up to 0.4 took a file's byte order mark for a part of the password.
                former_password =
                    Some(format!("{BYTE_ORDER_MARK}{}", value.trim_start_matches(BYTE_ORDER_MARK)));
                without_mark(&value).to_owned()
            }
            (Some(value), _) => value,
            // A session token is valid only with the key that it came with.
            (None, _) if need.secret == backup::S3_TOKEN && has_new_key => continue,
            (None, _) if settings.credentials.contains_key(need.secret) => {
                stored(context, need.secret).await?
            }
            (None, Some(advice)) => bail!("cannot open the repository {address}: {advice}"),
            (None, None) => continue,
        };
        credentials.insert(need.secret.to_owned(), value);
    }
    Ok(RepositoryAccess { repository: address.to_owned(), credentials, former_password })
}

/// Seals credentials for all nodes, and returns their revisions for the settings.
pub async fn store(context: &Context, access: &RepositoryAccess) -> Result<BTreeMap<String, u64>> {
    let mut revisions = BTreeMap::new();
    for (name, value) in &access.credentials {
        let key = Key::Sealed(NAMESPACE, name).to_string();
        values::seal_for(context, &key, value.as_bytes(), values::circle(&[])).await?;
        let record = context.record(&key).await?;
        revisions.insert(name.clone(), record.map_or(0, |record| record.rev));
    }
    Ok(revisions)
}

/// The nodes that can run restic now, each with a connection. The connected node comes first.
pub async fn runners(context: &Context) -> Result<Vec<(String, Context)>> {
    let Nodes { answered_by, mut nodes, .. } = context.endpoint.get(&routes::nodes()).await?;
    let runs_pods = |node: &Node| {
        node.state == "alive" && !node.tiebreaker && ["", CORDON].contains(&node.wish.as_str())
    };
    let storage = sched::spec::BuildFeature::Storage.to_string();
    nodes.retain(|node| runs_pods(node) && !node.built_without.contains(&storage));
    nodes.sort_by_key(|node| node.name != answered_by);
    let connect =
        |node: Node| Ok((node.name.clone(), context.at(context.way_to(&answered_by, &node.name)?)));
    nodes.into_iter().map(connect).collect()
}

/// The first of [`runners`].
pub async fn runner(context: &Context) -> Result<Context> {
    let first = runners(context).await?.into_iter().next();
    Ok(first
        .context("no node can run restic: all are down, drained or minimal; see `quelea node ls`")?
        .1)
}

/// Explains the refusal of a node that predates backups.
pub fn or_too_old(error: client::Error) -> anyhow::Error {
    match error {
        client::Error::Refused { code: ErrorCode::NoSuchRoute, .. } => anyhow::anyhow!(
            "a node's build is too old for this backup command: run `quelea node upgrade --all` first"
        ),
        error => error.into(),
    }
}

/// Deploys the app that runs restic, opens the repository through it, and applies `check`. If
/// anything fails, the app is put back as it was.
pub async fn open(
    context: &Context,
    mut access: RepositoryAccess,
    options: &Options,
    create: bool,
    check: impl Fn(&RepositoryContent) -> Result<()>,
) -> Result<Repository> {
    let through = runner(context).await?;
    let mut quiet = through.at(through.endpoint.clone());
    quiet.reporter = std::sync::Arc::new(Silent);
    let before = newest(&quiet, NAMESPACE, APP).await?;
    let is_changed = deploy_app(&quiet, options.image.as_deref(), before.as_ref()).await?;
    let opened = async {
        let path = format!("{}?create={create}", routes::inspect_repository());
        let content: RepositoryContent =
            through.endpoint.post(&path, &access).await.map_err(or_too_old)?;
        if content.unreadable > 0 {
            context.reporter().warn(&format!(
                "{} of the repository's backups cannot be read, and may be the newest; \
                 `restic check` names the damaged files",
                content.unreadable
            ));
        }
        check(&content)?;
        if let Some(former) = access.former_password.take().filter(|_| content.has_former_password)
        {
            access.credentials.insert(backup::PASSWORD.into(), former);
            context.note(
                "the repository's password begins with an invisible byte order mark, so restic \
                 alone cannot open it; run `quelea backup password --new-password-file FILE`",
            );
        }
        check_directory(context, &access, &content.id).await.map(|()| content)
    };
    match opened.await {
        Ok(content) => Ok(Repository { access, content, through }),
        Err(error) if !is_changed => Err(error),
        Err(error) => {
            if let Err(error) = put_back(&quiet, before).await {
                context.note(format!("the app {NAMESPACE}/{APP} remains: {error:#}"));
            }
            Err(error)
        }
    }
}

/// A directory of each node's own disk would hold a part of the backups, and be lost with it.
async fn check_directory(context: &Context, access: &RepositoryAccess, id: &str) -> Result<()> {
    if !access.repository.starts_with('/') {
        return Ok(());
    }
    for (node, other) in runners(context).await?.into_iter().take(DIRECTORY_CHECKS_MAX).skip(1) {
        let differs =
            || format!("the directory must be shared by all nodes, but on {node} it is not");
        let content = other.endpoint.post(&routes::inspect_repository(), access).await;
        let content: RepositoryContent = content.with_context(differs)?;
        ensure!(content.id == id, "{}: it holds another repository", differs());
    }
    Ok(())
}

fn document(image: &str) -> String {
    let image = toml::Value::from(image);
    format!(
        r#"# Written by `quelea backup enable`. A node runs this pod while it makes or restores a backup.
app = "{NAMESPACE}/{APP}"
kind = "daemon"
drain = "0s"
allow = {{ from = [] }}
place = {{ require = ["{TASK_LABEL}"], tolerate = ["*"] }}
update = {{ max_unavailable = "100%", watch = "0s" }}

[[container]]
name = "restic"
image = {image}
command = ["sleep", "2000000000"]
user = "0:0"
init = true
profile = "compat"
cpu = 0.001
read_only = true
stop = {{ grace = "2s" }}
tmpfs = [{{ path = "/tmp", size = "512Mi" }}, {{ path = "/flock", size = "1Gi" }}]
"#
    )
}

/// Returns whether the app has changed. Without `image`, one that is deployed stays.
async fn deploy_app(
    context: &Context,
    image: Option<&str>,
    before: Option<&Submission>,
) -> Result<bool> {
    let spec = before.map(Submission::spec).and_then(Result::ok);
    ensure!(
        before.is_none_or(|before| before.document.contains(TASK_LABEL)),
        "the app {NAMESPACE}/{APP} exists, and backups need that name; deploy it under another one"
    );
    let deployed = spec.and_then(|spec| Some(spec.containers.first()?.image.clone()));
    let document = document(image.or(deployed.as_deref()).unwrap_or(IMAGE));
    let is_current = |before: &&Submission| before.document == document && !before.stopped;
    // The flock may have got a node of another architecture since.
    let mut is_complete = true;
    for architecture in ops_objects::image::resolve::architectures(context, &[]).await {
        let machine = imagefs::oci::Platform::newest(&architecture);
        let images = before.map(Submission::image_records).transpose()?.unwrap_or_default();
        is_complete &= images.values().all(|image| image.for_machine(&machine).is_some());
    }
    if image.is_none() && is_complete && before.filter(is_current).is_some() {
        return Ok(false);
    }
    let spec = specs::parse(&document, "--image", context.reporter())?;
    let source = Source::new(APP.into(), document.clone(), spec);
    let is_offline = std::env::var_os("QUELEA_PULL").is_some_and(|it| it == "never");
    let input =
        Input { pull: if is_offline { Pull::Never } else { Pull::Missing }, ..Input::default() };
    let submission = deploy::resolve(context, &input, &source).await.context(
        "cannot get the image with restic; without access to its registry, import one and name it \
         with --image",
    )?;
    if before.filter(is_current).is_some_and(|before| before.images == submission.images) {
        return Ok(false);
    }
    submit_with(context, submission, false).await.map(|_| true)
}

async fn put_back(context: &Context, before: Option<Submission>) -> Result<()> {
    if let Some(before) = before {
        return submit_with(context, before, false).await.map(drop);
    }
    let key = Key::App(NAMESPACE, APP).to_string();
    let last = context.record(&key).await?;
    context.submit(&context.operator()?.record(&key, last.as_ref(), None)).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_malformed_address_is_refused_without_quoting_credentials() {
        let error = |address| needs(address, &Options::default()).err().map(|e| e.to_string());
        for fine in ["s3:s3.amazonaws.com/b", "s3:http://10.0.0.1:9000/b/p", "sftp:u@h:/p", "/b"] {
            assert_eq!(error(fine), None);
        }
        for wrong in ["", "backups", "/mnt/../etc", "rclone:b", "s3:", "s3:https://host"] {
            assert!(error(wrong).is_some(), "{wrong}");
        }
        assert!(!error("s3:https://key:hunter2@host/b").unwrap().contains("hunter2"));
    }
}
