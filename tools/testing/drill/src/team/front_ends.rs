//! The command line, the HTTP API and `sync` of one dev flock.

use std::path::Path;
use std::process::{Child, Stdio};
use std::time::UNIX_EPOCH;

use anyhow::{Context as _, Result, bail, ensure};
use serde_json::{Value, json};

use super::files;
use super::model::{Fault, Model, Part, Versions, Way};
use crate::flock::Flock;
use crate::operator::Setup;

/// Enters the network of the flock's link, where the service listens.
const ON_LINK: &str = "nsenter -n -t $(cat /run/quelea-dev/$QUELEA_DEV/supervisor.pid)";
const LIMITED: &str = "--flock team/shop --node n1@10.77.0.1";
/// How long a service of [`Fault::Late`] exits.
const LATE_S: u64 = 7;
/// A failure is waited for this long. A former version that crashes may recover until then.
const TIMEOUT_S: u64 = 40;

pub(super) struct Team {
    pub(super) flock: Flock,
    service: Child,
    token: String,
    /// The last start time of a late service.
    not_before_s: u64,
}

/// What a front end has reported.
pub(super) struct Answer {
    /// In the words of the HTTP API.
    pub(super) state: &'static str,
    pub(super) text: String,
}

impl Drop for Team {
    fn drop(&mut self) {
        let _ = self.service.kill().and_then(|()| self.service.wait());
    }
}

fn sh(flock: &Flock, line: &str) -> Result<(Option<i32>, String, String)> {
    let output = flock.command(Path::new("sh")).args(["-c", line]).output()?;
    let [stdout, stderr] =
        [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it).into_owned());
    Ok((output.status.code(), stdout, stderr))
}

fn state_in(text: &str) -> &'static str {
    match () {
        () if text.contains("is undone") || text.contains("rolled back") => "undone",
        () if text.contains("is paused") => "paused",
        () => "failed",
    }
}

impl Team {
    pub(super) fn start(setup: &Setup) -> Result<Self> {
        let mut flock = Flock::start(&setup.binaries, &setup.workload, 1)?;
        flock.shell("quelea flock operator add shop --verb deploy,secret --namespace shop,blog --out team/shop")?;
        flock.shell(
            "quelea run workload --name bank/web -p bank.test:80 --replicas 0 -d -- /workload",
        )?;
        flock.shell(
            "echo 'nodes = [\"n1@10.77.0.1\"]' >team/serve.toml && git init -q repository",
        )?;
        let token = sh(&flock, "quelea serve token add drill --role shop")?.1.trim().to_owned();
        let mut serve = flock.command(Path::new("sh"));
        serve.args(["-c", &format!("exec {ON_LINK} quelea serve team")]);
        let service = serve.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
        let team = Self { flock, service, token, not_before_s: 0 };
        super::eventually(|| team.get("/session").map(drop))?;
        Ok(team)
    }

    fn curl(&self, path: &str, options: &str) -> Result<(String, String)> {
        let (token, url) = (&self.token, format!("http://127.0.0.1:7443/api/v1{path}"));
        let line = format!(
            "{ON_LINK} curl -s --noproxy '*' -w '\\n%{{http_code}}' -H 'Authorization: Bearer {token}' {options} '{url}'"
        );
        let answer = sh(&self.flock, &line)?.1;
        let (body, status) = answer.rsplit_once('\n').context("curl has printed no status")?;
        Ok((status.to_owned(), body.to_owned()))
    }

    fn get(&self, path: &str) -> Result<Value> {
        let (status, body) = self.curl(path, "")?;
        ensure!(status == "200", "the API refuses: {path}: {status} {body}");
        Ok(serde_json::from_str(&body)?)
    }

    fn post(&mut self, path: &str, options: &str) -> Result<Answer> {
        let (status, text) = self.curl(path, &format!("-X POST {options}"))?;
        self.flock.script.push(format!("# POST {path}: {status} {text}"));
        let message =
            serde_json::from_str::<Value>(&text).unwrap_or_default()["message"].to_string();
        let state = match status.as_str() {
            "200" => "succeeded",
            "202" => "progressing",
            _ => state_in(&message),
        };
        Ok(Answer { state, text })
    }

    fn quelea(&mut self, way: Way, line: &str) -> Result<Answer> {
        let line = match way {
            Way::Administrator => format!("quelea {line}"),
            _ => format!("{ON_LINK} quelea {LIMITED} {line}"),
        };
        let (code, stdout, stderr) = sh(&self.flock, &line)?;
        let text = stdout + &stderr;
        self.flock
            .script
            .push(format!("{line}\n# {}\n# ({code:?})", text.trim_end().replace('\n', "\n# ")));
        let state = match code {
            Some(0) => "succeeded",
            Some(3) => "undone",
            _ if way == Way::Git => {
                state_in(text.lines().rfind(|it| it.contains("commit ")).unwrap_or(""))
            }
            _ => "failed",
        };
        Ok(Answer { state, text })
    }

    fn write(&mut self, versions: &Versions, fault: Fault) -> Result<Value> {
        if fault == Fault::Late {
            self.not_before_s = UNIX_EPOCH.elapsed()?.as_secs() + LATE_S;
        }
        let data = if fault == Fault::Poison { "poison" } else { "" };
        let compose = files::compose(versions, data, self.not_before_s);
        for (path, text) in &compose {
            self.flock.write(&format!("repository/{path}"), text)?;
        }
        for (path, text) in files::others(versions) {
            self.flock.write(&format!("others/{path}"), &text)?;
        }
        Ok(json!({ "files": compose, "paths": ["compose.yaml"] }))
    }

    pub(super) fn deploy_all(&mut self, versions: &Versions) -> Result<()> {
        self.write(versions, Fault::None)?;
        self.flock.shell(
            "cd repository && git add -A && git -c user.name=d -c user.email=d@d commit -qm first",
        )?;
        self.flock.shell("quelea run repository/compose.yaml && quelea run others/report.toml")?;
        self.flock.shell("quelea run others/api.yaml others/settings.yaml")
    }

    pub(super) fn deploy(
        &mut self,
        versions: &Versions,
        part: Part,
        way: Way,
        fault: Fault,
    ) -> Result<Answer> {
        let (upload, file) = (self.write(versions, fault)?, files::path(part));
        let dir = if file == "compose.yaml" { "repository" } else { "others" };
        let orphans = if dir == "repository" { " --remove-orphans" } else { "" };
        match way {
            Way::Http => {
                std::fs::write(self.flock.dir.join("upload.json"), upload.to_string())?;
                let path = format!(
                    "/projects/shop/deploy?wait={TIMEOUT_S}&pull=never&remove_orphans=true"
                );
                self.post(&path, "-H 'Content-Type: application/json' --data-binary @upload.json")
            }
            Way::Git => {
                self.flock.shell("cd repository && git add -A && git -c user.name=d -c user.email=d@d commit -qm edit")?;
                self.quelea(
                    way,
                    &format!("sync $PWD/repository {file} --once --timeout {TIMEOUT_S}{orphans}"),
                )
            }
            _ => self.quelea(way, &format!("run {dir}/{file} --timeout {TIMEOUT_S}{orphans}")),
        }
    }

    pub(super) fn rollback(&mut self, way: Way) -> Result<Answer> {
        match way {
            Way::Http => self.post(&format!("/projects/shop/rollback?wait={TIMEOUT_S}"), ""),
            _ => self.quelea(way, &format!("rollback shop/ --timeout {TIMEOUT_S}")),
        }
    }

    /// A node collects unused images after its start.
    pub(super) fn expire_content(&mut self) -> Result<()> {
        self.flock.shell("quelea node set all images.unused_hours=0")?;
        self.flock.power_off("n1")?;
        self.flock.power_on()
    }

    pub(super) fn store_foreign_route(&mut self, number: u32) -> Result<()> {
        let name = format!("site{number}");
        self.flock.write("blog/route.yaml", &files::foreign_route(&name))?;
        self.flock.write(
            "blog/site.yaml",
            &files::deployment("blog", &name, "0", ", ports: [{ containerPort: 80 }]"),
        )?;
        self.quelea(Way::LimitedKey, "run blog/route.yaml --force routes -d")?;
        self.quelea(Way::Administrator, "run blog/site.yaml -d")?;
        let routes = sh(&self.flock, "quelea ingress ls")?.1;
        ensure!(!routes.contains("blog/"), "a stored route has gained rights: {routes}");
        self.quelea(Way::Administrator, "rm blog/route.yaml").map(drop)
    }

    /// The pods run the model's versions, and each front end says so.
    pub(super) fn check(&self, model: &Model) -> Result<()> {
        let of =
            |parts: &[Part]| Vec::from_iter(parts.iter().map(|it| model.running.of(*it))).join(" ");
        for (app, parts) in [
            ("web", &[Part::Web, Part::Site][..]),
            ("app", &[Part::Source]),
            ("report", &[Part::Report]),
            ("api", &[Part::Api, Part::Setting]),
        ] {
            let (_, runs, error) =
                sh(&self.flock, &format!("quelea exec shop/{app}.0 -- /workload show"))?;
            ensure!(
                runs.trim() == of(parts),
                "{app} runs another version: {runs}{error}, not {}",
                of(parts)
            );
            if app != "app" {
                let spec = self.get(&format!("/projects/shop/apps/{app}"))?["spec"]
                    .to_string()
                    .replace(['\'', '\\'], "\"")
                    .replace("\"\"", "\"");
                let version = format!("VERSION = \"{}\"", model.running.of(parts[0]));
                ensure!(spec.contains(&version), "the API shows another version: {app}: {spec}");
            }
        }
        self.check_front_ends(model)
    }

    pub(super) fn check_front_ends(&self, model: &Model) -> Result<()> {
        let history: Value =
            serde_json::from_str(&sh(&self.flock, "quelea app history shop/ -o json")?.1)?;
        let Some(last) = history.as_array().and_then(|all| all.last()) else { bail!("no history") };
        let api = self.get(&format!("/projects/shop/revisions/{}", last["revision"]))?;
        ensure!(api["state"] == model.state, "the API disagrees: {api}, not {}", model.state);
        let words: &[&str] = match model.state {
            "succeeded" => &["served"],
            // A retired orphan that the release has deleted stays deleted.
            "undone" if last["deleted"] != json!([]) => &["undone", "partial"],
            "undone" => &["undone"],
            _ => &["partial", "failed"],
        };
        let agrees = words.iter().any(|word| last["ended"] == *word)
            && last.get("state").is_none_or(|it| it == model.state);
        ensure!(agrees, "the history disagrees: {last}, not {}", model.state);
        Ok(())
    }
}
