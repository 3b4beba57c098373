//! The ingress and its peers on one node, with the same certificate and the same app behind them.

use std::fs::{self, read_to_string};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use pebble::{Daemon, in_netns, self_signed};
use testkit::Flock;

use super::{HOST, until};
use crate::run;

const APP: &str = r#"app = "web"
update = { watch = "200ms" }
container = [{ name = "web", image = "hello", ready = { tcp = ":8080" } }]
publish = [{ host = "shop.example.com", to = 8080, tls = "secret:tls" }]
"#;
const NGINX: &str = r#"daemon off; master_process off; pid nginx.pid; error_log stderr;
events { worker_connections 4096; }
http {
    access_log off;
    keepalive_requests 100000000;
    upstream app { server APP; keepalive 256; }
    server {
        listen 1443 ssl http2;
        ssl_protocols TLSv1.3;
        ssl_certificate tls.crt;
        ssl_certificate_key tls.key;
        location / {
            proxy_pass http://app;
            proxy_http_version 1.1;
            proxy_set_header Connection "";
            proxy_set_header X-Forwarded-For $remote_addr;
        }
    }
}
"#;
const CADDY: &str = "{
    admin off
    auto_https off
}
https://shop.example.com:2443 {
    tls tls.crt tls.key
    reverse_proxy APP
}
";
const TRAEFIK: &str = r#"tls.certificates = [{ certFile = "tls.crt", keyFile = "tls.key" }]
http.routers.app = { rule = "Host(`shop.example.com`)", service = "app", tls = {} }
http.services.app.loadBalancer.servers = [{ url = "http://APP" }]
"#;
/// Program, port, configuration file and its text, arguments.
const PEERS: [(&str, u16, &str, &str, &str); 3] = [
    ("nginx", 1443, "nginx.conf", NGINX, "-p . -c nginx.conf"),
    ("caddy", 2443, "Caddyfile", CADDY, "run"),
    (
        "traefik",
        3443,
        "routes.toml",
        TRAEFIK,
        "--entrypoints.web.address=:3443 --providers.file.filename=routes.toml --global.checknewversion=false",
    ),
];

pub(super) struct Proxy {
    pub(super) name: &'static str,
    pub(super) port: u16,
    pub(super) pid: String,
    _daemon: Option<Daemon>,
}

pub(super) fn node(flock: &Flock) -> PathBuf {
    flock.run_dir().join("nodes/n1/pid")
}

/// Returns the PIDs of the ingress processes of n1.
pub(super) fn ingress_processes(flock: &Flock) -> Result<Vec<String>> {
    let init = read_to_string(node(flock))?;
    let args = ["--ns", init.trim(), "--nslist", "net", "-f", "^quelea-ingress"];
    Ok(run::output(Command::new("pgrep").args(args))?.lines().map(str::to_owned).collect())
}

/// A flock of one node with the app.
pub(super) fn ours(built: &Path) -> Result<(Flock, Proxy)> {
    let flock = Flock::start(built, 1)?;
    flock.import_hello()?;
    let [cert, key] = self_signed(&flock.dir.join("tls"), &format!("DNS:{HOST}"))?;
    fs::write(flock.path("tls.pem"), read_to_string(cert)? + &read_to_string(key)?)?;
    fs::write(flock.path("web.toml"), APP)?;
    flock.quelea(&["secret", "set", "tls", "--from-file", &flock.path("tls.pem")])?;
    flock.quelea(&["run", &flock.path("web.toml")])?;
    answers(&flock, "quelea", 443)?;
    let pid = ingress_processes(&flock)?.concat();
    Ok((flock, Proxy { name: "quelea", port: 443, pid, _daemon: None }))
}

pub(super) fn peers(flock: &Flock) -> Result<Vec<Proxy>> {
    let ps: serde_json::Value = serde_json::from_str(&flock.quelea(&["ps", "-o", "json"])?)?;
    let app = format!("{}:8080", ps["pods"][0]["ip"].as_str().context("the app has no pod")?);
    let peers = PEERS.iter().map(|&(name, port, file, config, args)| {
        ensure!(run::is_there(name), "{name} is not in PATH: conda-forge has it");
        fs::write(flock.path(file), config.replace("APP", &app))?;
        let mut command = in_netns(&node(flock), name);
        command.args(args.split(' ')).current_dir(&flock.dir).env("HOME", &flock.dir);
        let daemon = Daemon::spawn(&mut command, &flock.dir.join("peer.log"))?;
        answers(flock, name, port)
            .with_context(|| read_to_string(flock.path("peer.log")).unwrap_or_default())?;
        Ok(Proxy { name, port, pid: daemon.0.id().to_string(), _daemon: Some(daemon) })
    });
    peers.collect()
}

fn answers(flock: &Flock, name: &str, port: u16) -> Result<()> {
    let mut curl = in_netns(&node(flock), "curl");
    curl.args(["-fsS", "--connect-to", "::127.0.0.1:", "--cacert", &flock.path("tls.crt")]);
    curl.arg(format!("https://{HOST}:{port}/"));
    until(&format!("{name} answers"), || run::output(&mut curl).is_ok())
}
