//! Checks out the newest commit of a branch with the system's `git`.

use std::fs::{File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;

use super::Settings;
use ops_context::input;
use ops_context::redact;
use ops_context::workspace::Workspace;

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A longer subject is cut.
const SUBJECT_CHARS_MAX: usize = 100;
/// In a Git hook, these would point our commands at the hook's repository.
const REPOSITORY_VARIABLES: [&str; 7] = [
    "GIT_DIR",
    "GIT_COMMON_DIR",
    "GIT_WORK_TREE",
    "GIT_INDEX_FILE",
    "GIT_OBJECT_DIRECTORY",
    "GIT_ALTERNATE_OBJECT_DIRECTORIES",
    "GIT_QUARANTINE_PATH",
];
/// See gitcredentials(7). The token is in the environment, because all users can list arguments.
const CREDENTIAL_HELPER: &str =
    r#"!f() { printf 'username=%s\npassword=%s\n' "$QUELEA_GIT_USER" "$QUELEA_GIT_TOKEN"; }; f"#;

/// A commit with its files, which are removed on drop.
pub(super) struct Commit {
    pub(super) id: String,
    pub(super) subject: String,
    /// The work tree. It has no `.git`.
    pub(super) root: PathBuf,
    /// The server's list of the branch just before the clone.
    refs: String,
    _workspace: Workspace,
}

/// `SCHEME://AUTHORITY` of an HTTP URL.
pub(super) fn http_server(url: &str) -> Option<String> {
    let (scheme, rest) = url.split_once("://")?;
    let is_http = ["http", "https"].iter().any(|it| scheme.eq_ignore_ascii_case(it));
    is_http.then(|| format!("{scheme}://{}", rest.split('/').next().unwrap_or(rest)))
}

/// Refuses a URL with credentials, since it is shown in the status, the log and the app's spec.
pub(super) fn check_url(url: &str) -> Result<()> {
    let user = url.split_once("://").and_then(|(_, rest)| rest.split_once('@'));
    let has_password = user.is_some_and(|(user, _)| user.contains(':'));
    ensure!(
        !has_password && http_server(url).is_none_or(|server| !server.contains('@')),
        "the repository's URL has credentials; leave them out, and pass --username and --token-file"
    );
    Ok(())
}

/// The directory that `git clone` would create. Compose names a project after it.
fn directory_name(url: &str) -> &str {
    let url = url.trim_end_matches('/').trim_end_matches(".git").trim_end_matches('/');
    let name = url.rsplit(['/', ':']).next();
    name.filter(|name| !["", ".", ".."].contains(name)).unwrap_or("repository")
}

/// Returns the newest commit of the branch, unless that is `known`.
///
/// Each commit is a new shallow clone. So a force push is no special case, nothing grows with the
/// history, and a killed `git` leaves no lock behind.
pub(super) async fn newer(settings: &Settings, known: Option<&Commit>) -> Result<Option<Commit>> {
    let (workspace, origin) = (Workspace::create()?, &settings.origin);
    let token = settings.files.token.as_deref().map(read_token).transpose()?;
    let git = Git { settings, dir: workspace.path(), token };
    let refs = git.run(&mut git.list_branch()).await?;
    match &origin.branch {
        _ if !refs.is_empty() => {}
        Some(name) => bail!("the repository has no branch or tag {name}"),
        None => bail!("the repository has no default branch; push a commit, or pass --branch"),
    }
    if known.is_some_and(|known| known.refs == refs && refs.contains(&known.id)) {
        return Ok(None);
    }
    let mut clone = git.remote();
    clone.args(["clone", "--quiet", "--bare", "--no-local", "--depth=1", "--template="]);
    clone.args(origin.branch.iter().map(|name| format!("--branch={name}")));
    git.run(clone.args(["--", &origin.url]).arg(git.dir.join("git"))).await?;
    let root = git.dir.join("tree").join(directory_name(&origin.url));
    std::fs::create_dir_all(&root).with_context(|| format!("cannot create {}", root.display()))?;
    git.run(git.local(&root).args(["read-tree", "--reset", "-u", "HEAD"])).await?;
    set_modes(&root).with_context(|| format!("cannot set the modes in {}", root.display()))?;
    let head = git.run(git.local(&root).args(["log", "-1", "--format=%H %s"])).await?;
    let (id, subject) = head.split_once(' ').unwrap_or((&head, ""));
    let subject = subject.chars().filter(|c| !c.is_control()).take(SUBJECT_CHARS_MAX).collect();
    Ok(Some(Commit { id: id.to_owned(), subject, root, refs, _workspace: workspace }))
}

/// Gives a work tree the modes that Git stores. A checkout has those of this process's umask.
fn set_modes(root: &Path) -> io::Result<()> {
    let mut next = vec![root.to_owned()];
    while let Some(path) = next.pop() {
        let found = path.symlink_metadata()?;
        if !found.is_symlink() {
            let mode = if found.permissions().mode() & 0o100 == 0 { 0o644 } else { 0o755 };
            std::fs::set_permissions(&path, Permissions::from_mode(mode))?;
        }
        if found.is_dir() {
            path.read_dir()?.try_for_each(|entry| entry.map(|entry| next.push(entry.path())))?;
        }
    }
    Ok(())
}

fn read_token(path: &Path) -> Result<String> {
    let text = input::SETTINGS.read_text(path);
    let text = text.with_context(|| format!("cannot read the token in {}", path.display()))?;
    let token = text.trim();
    ensure!(token.lines().count() == 1, "{} must hold a token on one line", path.display());
    Ok(token.to_owned())
}

struct Git<'a> {
    settings: &'a Settings,
    dir: &'a Path,
    token: Option<String>,
}

impl Git<'_> {
    /// A command that talks to the server. The user's own Git and SSH settings apply.
    fn remote(&self) -> Command {
        let (mut git, Settings { origin, username, files, .. }) =
            (Command::new("git"), self.settings);
        for name in REPOSITORY_VARIABLES {
            git.env_remove(name);
        }
        git.env("GIT_TERMINAL_PROMPT", "0").envs(files.ca.iter().map(|it| ("GIT_SSL_CAINFO", it)));
        if let (Some(token), Some(server)) = (&self.token, http_server(&origin.url)) {
            // No other helper may store the token, and no server after a redirect gets it.
            let helper = format!("credential.{server}.helper={CREDENTIAL_HELPER}");
            git.args(["-c", "credential.helper=", "-c", &helper]);
            git.env("QUELEA_GIT_USER", username).env("QUELEA_GIT_TOKEN", token);
        }
        let mut options = String::new();
        if let Some(key) = &files.ssh_key {
            options.push_str(r#" -o IdentitiesOnly=yes -i "$QUELEA_SSH_KEY""#);
            git.env("QUELEA_SSH_KEY", key);
        }
        if let Some(hosts) = &files.known_hosts {
            options.push_str(r#" -o "UserKnownHostsFile=\"$QUELEA_KNOWN_HOSTS\"""#);
            git.env("QUELEA_KNOWN_HOSTS", hosts);
        }
        if !options.is_empty() {
            let ssh = format!("ssh -o BatchMode=yes -o StrictHostKeyChecking=yes{options}");
            git.env("GIT_SSH_COMMAND", ssh);
        }
        git
    }

    /// Lists the branch or tag with its commit. Git applies the patterns in the client. Only the
    /// flags keep the server from sending all other refs too, such as those of pull requests.
    fn list_branch(&self) -> Command {
        let (mut git, origin) = (self.remote(), &self.settings.origin);
        match &origin.branch {
            Some(name) => git.args(["ls-remote", "--heads", "--tags", "--", &origin.url]).args([
                format!("refs/heads/{name}"),
                format!("refs/tags/{name}"),
                format!("refs/tags/{name}^{{}}"),
            ]),
            None => git.args(["ls-remote", "--", &origin.url, "HEAD"]),
        };
        git
    }

    /// A command on the clone. It has no settings, so `.gitattributes` can start no filter.
    fn local(&self, tree: &Path) -> Command {
        let mut git = Command::new("git");
        git.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
        git.env("GIT_CONFIG_NOSYSTEM", "1").current_dir(tree);
        git.env("GIT_DIR", self.dir.join("git")).env("GIT_WORK_TREE", tree);
        git
    }

    /// Returns a command's output. That goes through files, which no stray child can hold open.
    async fn run(&self, command: &mut Command) -> Result<String> {
        let (out, err) = (self.dir.join("stdout"), self.dir.join("stderr"));
        command.stdin(Stdio::null()).stdout(File::create(&out)?).stderr(File::create(&err)?);
        let child = command.process_group(0).spawn().context("cannot run git; install it")?;
        let (mut group, start) = (ProcessGroup(child), Instant::now());
        let timeout = self.settings.git_timeout;
        let status = loop {
            if let Some(status) = group.0.try_wait()? {
                break status;
            }
            ensure!(
                start.elapsed() < timeout,
                "git has not finished after {timeout:?}; check the server, or raise --git-timeout"
            );
            tokio::time::sleep(POLL_INTERVAL).await;
        };
        let output = input::SETTINGS.read(if status.success() { out } else { err })?;
        let output = String::from_utf8_lossy(&output).trim().to_owned();
        match &self.token {
            _ if status.success() => Ok(output),
            _ if output.is_empty() => bail!("git has failed with {status}"),
            // A server may quote what it was sent.
            Some(token) => bail!("{}", output.replace(token, redact::HIDDEN)),
            None => bail!("{output}"),
        }
    }
}

/// On drop, it kills a `git` that still runs, with its `ssh` or `git-remote-https`.
struct ProcessGroup(Child);

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        if let Ok(None) = self.0.try_wait() {
            let _ = killpg(Pid::from_raw(self.0.id().cast_signed()), Signal::SIGKILL);
            let _ = self.0.wait();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_server_sends_no_pull_requests_for_a_named_branch() {
        let (workspace, mut settings) = (Workspace::create().unwrap(), Settings::default());
        let (dir, trace) = (workspace.path(), workspace.path().join("trace"));
        let script = "git init -q -b main repository; cd repository
            git -c user.name=a -c user.email=a@example.com commit -q --allow-empty -m first
            git update-ref refs/pull/1/head HEAD";
        let mut shell = Command::new("sh");
        shell.args(["-ec", script]).current_dir(dir).env("GIT_CONFIG_GLOBAL", "/dev/null");
        assert!(shell.status().unwrap().success());
        settings.origin.url = format!("file://{}/repository", dir.display());
        settings.origin.branch = Some("main".into());
        let mut list = Git { settings: &settings, dir, token: None }.list_branch();
        let listed = list.env("GIT_TRACE_PACKET", &trace).output().unwrap().stdout;
        assert!(listed.ends_with(b"refs/heads/main\n"));
        let packets = std::fs::read_to_string(trace).unwrap();
        assert!(packets.contains("refs/heads/main") && !packets.contains("refs/pull"), "{packets}");
    }

    #[test]
    fn urls_name_a_directory_and_have_no_credentials() {
        for url in ["https://h:8/a/shop.git/", "git@h:shop", "ssh://git@h:22/shop", "/shop/.git"] {
            check_url(url).unwrap();
            assert_eq!(directory_name(url), "shop", "{url}");
        }
        assert_eq!(directory_name("../.."), "repository");
        for url in ["https://a:hunter2/x@h/r", "HTTPS://hunter2@h/r", "ssh://a:hunter2@h/r"] {
            assert!(!check_url(url).unwrap_err().to_string().contains("hunter2"), "{url}");
        }
    }
}
