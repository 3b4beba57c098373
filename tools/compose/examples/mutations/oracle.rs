//! The programs that decide whether a file is valid, and what its values are.

use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use std::{env, fs};

use anyhow::{Context as _, Result, bail, ensure};
use serde_json::Value;

const TOKEN: &str = "mutations";
const START_TIMEOUT: Duration = Duration::from_secs(1200);

/// The object or the project as the oracle has understood it, or its reason for refusing it.
pub(crate) type Answer = Result<Value, String>;

pub(crate) trait Oracle {
    fn judge(&mut self, document: &str) -> Result<Answer>;
}

/// `docker compose config`, which needs no daemon.
pub(crate) struct Compose {
    pub(crate) dir: PathBuf,
}

impl Oracle for Compose {
    fn judge(&mut self, document: &str) -> Result<Answer> {
        fs::write(self.dir.join("compose.yaml"), document)?;
        let mut command = Command::new("docker-compose");
        command.env_clear().env("PATH", env::var("PATH")?).env("HOME", "/").current_dir(&self.dir);
        let output = command.args(["--profile", "*", "config", "--format", "json"]).output();
        let output = output.context("cannot run docker-compose")?;
        if !output.status.success() {
            let errors = String::from_utf8_lossy(&output.stderr);
            return Ok(Err(errors.trim_end().lines().last().unwrap_or_default().to_owned()));
        }
        Ok(Ok(serde_json::from_slice(&output.stdout)?))
    }
}

/// A child process that ends with its owner.
struct Server(Child);

impl Server {
    fn start(dir: &Path, line: &str) -> Result<Self> {
        let mut words = line.split_whitespace();
        let program = words.next().unwrap_or_default();
        let log = fs::File::create(dir.join(format!("{program}.log")))?;
        let child = Command::new(program).args(words).current_dir(dir).stderr(log).spawn();
        child.map(Self).with_context(|| format!("cannot run {program}"))
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// kube-apiserver with its etcd. Objects are created with `dryRun`.
pub(crate) struct Kubernetes {
    servers: [Server; 2],
}

impl Kubernetes {
    /// Their ports are fixed, so the caller needs a network namespace of its own.
    pub(crate) fn start(dir: &Path) -> Result<Self> {
        fs::write(dir.join("tokens.csv"), format!("{TOKEN},admin,1,system:masters\n"))?;
        let key = Command::new("openssl").args(["genrsa", "2048"]).output()?;
        fs::write(dir.join("accounts.key"), key.stdout)?;
        let etcd = Server::start(dir, "etcd --data-dir=etcd --unsafe-no-fsync")?;
        let api = Server::start(
            dir,
            "kube-apiserver --etcd-servers=http://127.0.0.1:2379 --bind-address=127.0.0.1 \
             --advertise-address=192.0.2.1 --endpoint-reconciler-type=none --cert-dir=api \
             --token-auth-file=tokens.csv --service-cluster-ip-range=10.96.0.0/12 \
             --service-account-issuer=https://kubernetes.default.svc --allow-privileged \
             --service-account-key-file=accounts.key \
             --service-account-signing-key-file=accounts.key \
             --disable-admission-plugins=ServiceAccount,NamespaceLifecycle",
        )?;
        let (mut cluster, began) = (Self { servers: [api, etcd] }, Instant::now());
        while !matches!(request("/readyz", None), Ok(text) if text == "ok") {
            let has_ended =
                cluster.servers.iter_mut().any(|it| !matches!(it.0.try_wait(), Ok(None)));
            ensure!(
                !has_ended && began.elapsed() < START_TIMEOUT,
                "see the logs in {}",
                dir.display()
            );
            std::thread::sleep(Duration::from_secs(1));
        }
        Ok(cluster)
    }
}

fn request(path: &str, body: Option<&str>) -> Result<String> {
    let mut curl = Command::new("curl");
    curl.args([
        "-sk",
        "--noproxy",
        "*",
        "--oauth2-bearer",
        TOKEN,
        "-H",
        "Content-Type: application/yaml",
    ]);
    curl.args(body.map(|_| ["--data-binary", "@-"]).into_iter().flatten());
    let curl = curl.arg(format!("https://127.0.0.1:6443{path}"));
    let mut child = curl.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    child.stdin.take().context("no pipe")?.write_all(body.unwrap_or_default().as_bytes())?;
    let mut answer = String::new();
    child.stdout.take().context("no pipe")?.read_to_string(&mut answer)?;
    ensure!(child.wait()?.success(), "curl failed for {path}");
    Ok(answer)
}

impl Oracle for Kubernetes {
    fn judge(&mut self, document: &str) -> Result<Answer> {
        let field = |key| document.lines().find_map(|it| it.strip_prefix(key)).unwrap_or_default();
        let (version, kind) = (field("apiVersion: "), field("kind: ").to_lowercase());
        let plural = match kind.strip_suffix('y') {
            Some(stem) => format!("{stem}ies"),
            None => format!("{kind}{}", if kind.ends_with('s') { "es" } else { "s" }),
        };
        let root = if version == "v1" { "api" } else { "apis" };
        let is_global = ["priorityclass", "persistentvolume"].contains(&kind.as_str());
        let scope = if is_global { "" } else { "/namespaces/default" };
        let path = format!("/{root}/{version}{scope}/{plural}?dryRun=All&fieldValidation=Strict");
        let answer: Value = serde_json::from_str(&request(&path, Some(document))?)?;
        match (answer["kind"] == "Status", answer["code"].as_u64()) {
            (false, _) => Ok(Ok(answer)),
            (true, Some(400 | 403 | 422 | 500)) => {
                Ok(Err(answer["message"].as_str().unwrap_or_default().into()))
            }
            _ => bail!("{path}: {answer}"),
        }
    }
}

/// Keeps the answers of an oracle in a file, and starts it only for a new question.
pub(crate) struct Cache<'a> {
    path: PathBuf,
    answers: serde_json::Map<String, Value>,
    start: &'a dyn Fn() -> Result<Box<dyn Oracle>>,
    oracle: Option<Box<dyn Oracle>>,
}

impl<'a> Cache<'a> {
    pub(crate) fn new(path: PathBuf, start: &'a dyn Fn() -> Result<Box<dyn Oracle>>) -> Self {
        let answers = fs::read(&path).ok().and_then(|it| serde_json::from_slice(&it).ok());
        Self { path, answers: answers.unwrap_or_default(), start, oracle: None }
    }

    pub(crate) fn judge(&mut self, document: &str) -> Result<Answer> {
        if !self.answers.contains_key(document) {
            let oracle = match &mut self.oracle {
                Some(oracle) => oracle,
                None => self.oracle.insert((self.start)()?),
            };
            let answer = oracle.judge(document)?.unwrap_or_else(Value::String);
            self.answers.insert(document.to_owned(), answer);
        }
        Ok(match &self.answers[document] {
            Value::String(reason) => Err(reason.clone()),
            object => Ok(object.clone()),
        })
    }
}

impl Drop for Cache<'_> {
    fn drop(&mut self) {
        if self.oracle.is_some() {
            let _ = fs::write(&self.path, Value::Object(self.answers.clone()).to_string());
        }
    }
}
