//! The stage `serve`: `quelea serve` beside a browser, a real provider, a fuzzer and many clients.

use std::io::{BufRead as _, BufReader};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, Result};
use testkit::Flock;

use crate::bench::dashboard;
use crate::packages::{self, Requirement};
use crate::run;
use crate::test::Run;

/// Glewlwyd is the provider, and its pages need these libraries.
pub(crate) const PROGRAMS: &[Requirement] = &[
    ("glewlwyd", "glewlwyd"),
    ("/usr/share/javascript/jquery", "libjs-jquery"),
    ("/usr/share/nodejs/bootstrap", "libjs-bootstrap4"),
    ("/usr/share/nodejs/popper.js", "libjs-popper.js"),
    ("/usr/share/fonts-fork-awesome", "fonts-fork-awesome"),
    ("sqlite3", "sqlite3"),
    ("openssl", "openssl"),
];
const PYTHON_PACKAGES: [&str; 3] =
    ["schemathesis==4.32.*", "openapi-python-client==0.29.*", "openapi-spec-validator==0.9.*"];

/// Returns the directory with the Python programs that judge and use the schema.
pub(crate) fn python_tools() -> Result<PathBuf> {
    packages::python::install("api-tools", &PYTHON_PACKAGES)
}

/// A service on loopback with a role for all projects. It is killed on drop.
struct Service {
    child: Child,
    url: String,
}

impl Service {
    fn start(flock: &Flock) -> Result<Self> {
        let (dir, role) = (flock.path("team"), flock.path("team/all"));
        flock.quelea(&[
            "flock",
            "operator",
            "add",
            "all",
            "--verb",
            "deploy,secret",
            "--out",
            &role,
        ])?;
        let mut child = flock.command(&["serve", &dir]).stdout(Stdio::piped()).spawn()?;
        let mut line = String::new();
        BufReader::new(child.stdout.take().context("no output")?).read_line(&mut line)?;
        Ok(Self {
            url: line.split(' ').nth(1).context("the service has not started")?.into(),
            child,
        })
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Runs a check beside a new flock, on its link, from where nothing else can be reached.
fn on_link(check: impl FnOnce(&Flock) -> Result<()> + Send) -> Result<()> {
    let built = match std::env::var_os("QUELEA_BUILT") {
        Some(dir) => dir.into(),
        None => run::build_tests()?.dir.clone(),
    };
    let flock = Flock::start(&built, 2)?;
    flock.import_hello()?;
    flock.on_link(|| check(&flock))?
}

fn token(flock: &Flock, name: &str) -> Result<String> {
    Ok(flock.quelea(&["serve", "token", "add", name, "--role", "all"])?.trim().into())
}

/// Fails for a 5xx answer, and for any that the schema does not describe.
fn schema() -> Result<()> {
    let (tools, dir) = (python_tools()?, run::root().join("tools/xtask/src/serve"));
    let document = run::root().join("docs/reference/openapi.json");
    run::check(Command::new(tools.join("openapi-spec-validator")).arg(document))?;
    on_link(|flock| {
        let service = Service::start(flock)?;
        let project = flock.path("compose.yaml");
        std::fs::write(&project, "services: { web: { image: hello } }")?;
        for name in ["shop", "spare"] {
            flock.quelea(&["run", &project, "--project", name, "--detach"])?;
        }
        let mut fuzzer = Command::new(tools.join("schemathesis"));
        fuzzer.arg("--config-file").arg(dir.join("schemathesis.toml")).arg("run");
        fuzzer.arg(format!("{}/openapi.json", service.url)).current_dir(&flock.dir);
        run::check(fuzzer.env("TOKEN", token(flock, "fuzzer")?).env("no_proxy", "*"))
    })
}

fn load() -> Result<()> {
    on_link(|flock| {
        let service = Service::start(flock)?;
        let mut script = Command::new("python3");
        script.arg(run::root().join("tools/xtask/src/serve/load.py"));
        script.args([&service.url, &service.child.id().to_string()]).env("no_proxy", "*");
        run::check(script.env("TOKEN", token(flock, "load")?))
    })
}

fn uploads() -> Result<()> {
    on_link(|flock| {
        let service = Service::start(flock)?;
        let tokens = (0..=8).map(|number| token(flock, &format!("client{number}")));
        let tokens = tokens.collect::<Result<Vec<_>>>()?.join(" ");
        let mut script = Command::new("python3");
        script.arg(run::root().join("tools/xtask/src/serve/uploads.py"));
        script.args([&service.url, &service.child.id().to_string()]).env("no_proxy", "*");
        run::check(script.env("TOKENS", tokens))
    })
}

fn browser() -> Result<()> {
    let modules = dashboard::browser_packages()?;
    on_link(|flock| {
        let mut node = Command::new("timeout");
        node.args(["1200", "node", "tools/serve/dashboard/test/team.mjs"]).current_dir(run::root());
        node.env("QUELEA", flock.program()).env("PACKAGES", modules).env("SCRATCH", &flock.dir);
        run::check(flock.of(packages::expose(&mut node)))
    })
}

pub(crate) fn stage(run: &mut Run) -> Result<()> {
    run.check("browser", browser)?;
    run.check("schema", schema)?;
    run.check("load", load)?;
    run.check("uploads", uploads)
}
