//! Arguments of `quelea flock monitor`, `events`, `alert` and `dashboard`.

use std::net::SocketAddr;

use clap::{Args, Subcommand};

/// `quelea flock monitor`.
#[derive(Args, Debug)]
pub struct Monitor {
    /// Log destination: tcp://HOST:514 or udp://HOST:514 (syslog), journald, or http://HOST:4318
    /// (OTLP; /v1/logs is appended only to a URL without a path)
    #[arg(long, value_name = "DESTINATION")]
    pub logs: Option<String>,
    /// Webhook that receives alerts as JSON; all operators can read the URL
    #[arg(long, value_name = "URL")]
    pub webhook: Option<String>,
    /// URL of an outside monitor, which two nodes request every minute
    #[arg(long, value_name = "URL")]
    pub heartbeat: Option<String>,
    /// How long a problem must last before it raises an alert [default: 5m]
    #[arg(long, value_name = "TIME", value_parser = super::spellings::seconds)]
    pub alert_after: Option<u64>,
}

/// `quelea dashboard`.
#[derive(Args, Debug)]
pub struct Dashboard {
    /// Address to serve plain HTTP on; outside loopback only the read-only link works
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:7480")]
    pub listen: SocketAddr,
    /// Print the links without opening a browser
    #[arg(long)]
    pub no_open: bool,
}

/// `quelea events`.
#[derive(Args, Debug)]
pub struct Events {
    /// Stream new entries until interrupted
    #[arg(short, long)]
    pub follow: bool,
    /// Show only events since this time (2h, 03:12, 2026-01-31T03:12:00Z)
    #[arg(long, value_name = "TIME")]
    pub since: Option<String>,
    /// Show only this app and its replicas, as [NAMESPACE/]APP
    #[arg(long)]
    pub app: Option<String>,
    #[command(flatten)]
    pub labels: super::Labels,
    /// Show only this project
    #[arg(long, value_name = "NAMESPACE")]
    pub project: Option<String>,
    /// Show only what happened on or to this node (repeatable)
    #[arg(long, value_name = "NODE", value_delimiter = ',')]
    pub on: Vec<String>,
    /// Show only events with this reason, such as ContainerExited (repeatable)
    #[arg(long, value_name = "REASON", value_delimiter = ',')]
    pub reason: Vec<String>,
    /// Show only warnings
    #[arg(long)]
    pub warnings: bool,
    /// List all nodes' events, also with --node or `-o json`
    #[arg(long)]
    pub all: bool,
}

/// `quelea alert`.
#[derive(Subcommand, Debug)]
pub enum AlertAction {
    /// List the current alerts
    Ls(super::Watch),
    /// Keep alerts from the webhook for a time
    ///
    /// An alert whose problem outlasts the silence fires then.
    ///
    /// Example: quelea alert silence all n3 --for 2h --comment 'new disk'
    Silence {
        #[command(flatten)]
        of: SilenceTarget,
        /// How long the silence lasts
        #[arg(long = "for", value_name = "DURATION", default_value = "1h", value_parser = super::spellings::seconds)]
        duration: u64,
        /// The reason, for other operators
        #[arg(long, default_value = "")]
        comment: String,
    },
    /// End a silence
    Unsilence(SilenceTarget),
    /// List the silences
    Silences,
}

/// The alerts of a silence.
#[derive(Args, Debug)]
pub struct SilenceTarget {
    /// Name of the alert, such as NodeDown, or `all`
    pub alert: String,
    /// Its subject as `quelea alert ls` shows it, or a namespace as `shop/` [default: all]
    pub subject: Option<String>,
}
