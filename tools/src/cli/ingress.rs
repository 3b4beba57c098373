//! The arguments of `quelea ingress`, and `--publish`.

use std::fmt;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::str::FromStr;

use clap::{Args, Subcommand};
use toml::{Table, Value};

#[derive(Subcommand, Debug)]
pub enum Ingress {
    /// List host names with their apps, certificates, traffic and errors
    Ls,
    /// Print the CA certificate that clients must trust for `tls = "internal"`
    Ca,
    /// Change and print the ingress settings; an empty value restores the default
    Set(Box<IngressSet>),
    /// Order a new certificate for a host now, even after a failed attempt
    Renew {
        /// Host name
        host: String,
    },
}

#[derive(Args, Debug)]
pub struct IngressSet {
    /// URL of the ACME directory, or `staging` for Let's Encrypt's test CA [default: Let's Encrypt]
    #[arg(long, value_name = "URL")]
    pub acme_directory: Option<String>,
    /// CA certificate (PEM) that verifies a private ACME directory
    #[arg(long, value_name = "FILE", value_parser = PathBuf::from_str)]
    pub acme_ca: Option<PathBuf>,
    /// Contact address for a new ACME account
    #[arg(long)]
    pub email: Option<String>,
    /// Key id for external account binding
    #[arg(long, value_name = "ID", requires = "eab_secret")]
    pub eab_kid: Option<String>,
    /// Name of the secret with the HMAC key for external account binding
    #[arg(long, value_name = "NAME", requires = "eab_kid")]
    pub eab_secret: Option<String>,
    /// DNS-01 hook on the ingress nodes, run as PROGRAM present|cleanup FQDN VALUE
    #[arg(long, value_name = "PROGRAM")]
    pub dns_hook: Option<String>,
    /// IPv4 addresses or ranges of load balancers that send the PROXY protocol
    #[arg(long, value_name = "CIDR,...", value_delimiter = ',')]
    pub proxy_protocol: Option<Vec<String>>,
    /// Idle timeout of client connections [default: 60s]
    #[arg(long, value_name = "TIME")]
    pub client_timeout: Option<String>,
}

/// One `--publish` value as a `[[publish]]` entry. The spec parser validates hosts and paths.
#[derive(Clone, Debug, PartialEq)]
pub struct PortMapping(pub Table);

impl PortMapping {
    /// The container's port, unless it is UDP.
    #[must_use]
    pub fn tcp_port(&self) -> Option<u16> {
        let to = self.0.get("to").filter(|_| !self.0.contains_key("protocol"))?;
        to.as_integer()?.try_into().ok()
    }
}

impl FromStr for PortMapping {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        const FORMS: &str = "write HOST[/PATH]:PORT[/https|/http] as in shop.example.com:80/https, or [IP:]NODE_PORT:PORT[/tcp|/udp] as in 8080:80";
        let port = |text: &str| {
            let port = text.parse::<u16>().ok().filter(|port| *port > 0);
            port.map(|port| Value::from(i64::from(port))).ok_or(FORMS)
        };
        let (outer, inner) = text.trim().rsplit_once(':').ok_or(FORMS)?;
        let (to, protocol) = inner.split_once('/').unwrap_or((inner, ""));
        let mut entry = vec![("to", port(to)?)];
        let is_host = outer.contains(char::is_alphabetic) && !outer.contains(':');
        match (is_host, protocol.to_ascii_lowercase().as_str()) {
            (true, "" | "https") | (false, "" | "tcp") => {}
            (true, "http") => entry.push(("tls", "none".into())),
            (false, "udp") => entry.push(("protocol", "udp".into())),
            _ => return Err(FORMS.into()),
        }
        if is_host {
            let (host, path) = outer.split_at(outer.find('/').unwrap_or(outer.len()));
            entry.push(("host", host.into()));
            entry.extend((!path.is_empty()).then(|| ("path", path.into())));
        } else if let Some((ip, outer)) = outer.split_once(':') {
            ip.parse::<Ipv4Addr>().map_err(|_| FORMS)?;
            entry.extend([("address", ip.into()), ("port", port(outer)?)]);
        } else {
            entry.push(("port", port(outer)?));
        }
        Ok(Self(entry.into_iter().map(|(key, value)| (key.to_owned(), value)).collect()))
    }
}

impl fmt::Display for PortMapping {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = |key| self.0.get(key).and_then(Value::as_str).unwrap_or_default();
        let number = |key| self.0.get(key).and_then(Value::as_integer).unwrap_or_default();
        if self.0.contains_key("host") {
            let scheme = if text("tls") == "none" { "http" } else { "https" };
            return write!(f, "{}{}:{}/{scheme}", text("host"), text("path"), number("to"));
        }
        let colon = if text("address").is_empty() { "" } else { ":" };
        let udp = if text("protocol") == "udp" { "/udp" } else { "" };
        write!(f, "{}{colon}{}:{}{udp}", text("address"), number("port"), number("to"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mappings_of_docker_and_uncloud_round_trip() {
        for (text, entry) in [
            ("a.com:80/https", "host = 'a.com'\nto = 80"),
            ("a.com/api:80/http", "host = 'a.com'\npath = '/api'\nto = 80\ntls = 'none'"),
            ("8080:80", "port = 8080\nto = 80"),
            ("127.0.0.1:53:5/udp", "address = '127.0.0.1'\nport = 53\nto = 5\nprotocol = 'udp'"),
        ] {
            let mapping: PortMapping = text.parse().unwrap();
            assert_eq!((mapping.to_string().as_str(), mapping.0), (text, entry.parse().unwrap()));
        }
        for text in [
            "80",
            "a.com",
            "a.com:0",
            "443:80/https",
            "a.com:53/udp",
            "localhost:80:80",
            "https://a.com:80",
            "10.0.0.1:80",
        ] {
            assert!(text.parse::<PortMapping>().is_err(), "{text}");
        }
    }
}
