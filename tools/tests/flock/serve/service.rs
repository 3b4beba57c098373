//! A running `quelea serve`, and curl as its client.

use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::fs::PermissionsExt;
use std::process::{Child, Command, Stdio};

use serde_json::Value;

use crate::support::Flock;

/// Adds a role to the service's directory.
pub(super) fn role(flock: &Flock, name: &str, rights: &str) {
    flock.line(&format!(
        "flock operator add {name} {rights} --out {}",
        flock.path(&format!("team/{name}"))
    ));
}

pub(super) fn token(flock: &Flock, name: &str, role: &str) -> String {
    flock.line(&format!("serve token add {name} --role {role}")).trim().to_owned()
}

/// It is killed on drop.
pub(super) struct Service {
    child: Child,
    pub(super) url: String,
}

impl Service {
    pub(super) fn start(flock: &Flock) -> Self {
        Self::with_settings(flock, "")
    }

    /// It has a variable, and a builder that leaves the file `built`.
    pub(super) fn with_settings(flock: &Flock, settings: &str) -> Self {
        flock.file("team/serve.toml", &format!("listen = '127.0.0.1:0'\n{settings}"));
        let builder = flock.file("docker", &format!("#!/bin/sh\n: >{}\n", flock.path("built")));
        std::fs::set_permissions(builder, PermissionsExt::from_mode(0o755)).unwrap();
        let mut command = flock.command(&["serve", &flock.path("team")]);
        command.env("LEAK", "from-the-server").env("PATH", &flock.dir).env("TMPDIR", &flock.dir);
        let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
        let mut line = String::new();
        BufReader::new(child.stdout.take().unwrap()).read_line(&mut line).unwrap();
        Self { url: line.split(' ').nth(1).expect("it has not started").to_owned(), child }
    }

    /// The processes of its uploads.
    pub(super) fn children(&self) -> Vec<i32> {
        let threads = std::fs::read_dir(format!("/proc/{}/task", self.child.id())).unwrap();
        let lists =
            threads.flatten().flat_map(|it| std::fs::read_to_string(it.path().join("children")));
        String::from_iter(lists).split_whitespace().map(|pid| pid.parse().unwrap()).collect()
    }

    pub(super) fn client<'a>(&'a self, token: &'a str) -> Client<'a> {
        Client { url: &self.url, token }
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

pub(super) struct Answer {
    pub(super) status: u16,
    pub(super) text: String,
    pub(super) json: Value,
}

impl Answer {
    #[track_caller]
    pub(super) fn expect(&self, status: u16) -> &Value {
        assert_eq!(self.status, status, "{}", self.text);
        &self.json
    }
}

pub(super) struct Client<'a> {
    url: &'a str,
    token: &'a str,
}

impl Client<'_> {
    /// `request` is a method and a path. A path without a leading slash is below the projects.
    pub(super) fn send(&self, request: &str, headers: &[&str], body: &str) -> Answer {
        let (method, path) = request.split_once(' ').unwrap();
        let base = if path.starts_with('/') { "" } else { "/api/v1/projects/" };
        let mut curl = Command::new("curl");
        curl.args(["-s", "--noproxy", "*", "-m", "200", "-w", "\n%{http_code}", "-X", method]);
        curl.args(["-H", &format!("Authorization: Bearer {}", self.token)]);
        curl.args(headers.iter().flat_map(|header| ["-H", header]));
        if !body.is_empty() {
            curl.args(["--data-binary", "@-"]);
        }
        curl.arg(format!("{}{base}{path}", self.url));
        let mut child = curl.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        child.stdin.take().unwrap().write_all(body.as_bytes()).unwrap();
        let output = String::from_utf8(child.wait_with_output().unwrap().stdout).unwrap();
        let (text, status) = output.rsplit_once('\n').unwrap();
        let json = serde_json::from_str(text).unwrap_or_default();
        Answer { status: status.parse().unwrap(), text: text.to_owned(), json }
    }

    pub(super) fn get(&self, path: &str) -> Answer {
        self.send(&format!("GET {path}"), &[], "")
    }

    pub(super) fn json(&self, request: &str, body: &Value) -> Answer {
        self.send(request, &["Content-Type: application/json"], &body.to_string())
    }
}
