//! Arguments of `quelea monitor` and `quelea dashboard`.

use std::net::SocketAddr;

use clap::Args;

/// `quelea monitor`.
#[derive(Args, Debug)]
pub struct Monitor {
    /// Log destination: tcp://HOST:514 or udp://HOST:514 (syslog), journald, or http://HOST:4318
    /// (OTLP)
    #[arg(long, value_name = "DESTINATION")]
    pub logs: Option<String>,
    /// Webhook that receives alerts as JSON; all operators can read the URL
    #[arg(long, value_name = "URL")]
    pub webhook: Option<String>,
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
