//! A place on a server, with all that a node needs to mount it.

use std::net::SocketAddr;

use records::storage_class::{ClassError, Protocol, StorageClass, host_and_port};
use sched::Owner;
use serde::{Deserialize, Serialize};

use crate::Cause;

/// The place of one volume, or of a whole class. It has no `Debug`, because of its secret.
#[derive(Clone, Serialize, Deserialize)]
pub struct Share {
    pub(crate) protocol: Protocol,
    servers: Vec<String>,
    /// The path of the class, and that of the volume, which is the same or below it.
    pub(crate) class_path: String,
    pub(crate) path: String,
    pub(crate) options: Vec<String>,
    pub(crate) user: String,
    pub(crate) secret: String,
    subject: String,
}

impl Share {
    /// The place of a volume, or without one of the class. `secret` is the content of its secret.
    ///
    /// # Errors
    /// The class is invalid.
    pub fn new(
        class: &StorageClass,
        volume: Option<&Owner>,
        secret: &[u8],
    ) -> Result<Self, ClassError> {
        let protocol = class.check()?;
        let path = volume.map_or_else(|| class.path.clone(), |owner| class.path_of(owner));
        let place = format!("{protocol} {}", class.address(&path));
        Ok(Self {
            protocol,
            servers: class.servers.clone(),
            class_path: class.path.clone(),
            path,
            options: class.options.clone(),
            user: class.user.clone(),
            secret: String::from_utf8_lossy(secret).trim_end_matches(['\r', '\n']).to_owned(),
            subject: match volume {
                Some(owner) if protocol == Protocol::Drbd => format!("replicated volume {owner}"),
                Some(owner) => format!("volume {owner} on {place}"),
                None => place,
            },
        })
    }

    /// How messages name it.
    pub(crate) fn subject(&self) -> String {
        self.subject.clone()
    }

    /// The host name of the first server, without a port.
    pub(crate) fn host(&self) -> &str {
        let first = self.servers.first().and_then(|server| host_and_port(server));
        first.map_or("", |(host, _)| host)
    }

    /// The addresses of the servers; the kernel resolves no names. At least one must resolve.
    pub(crate) fn addresses(&self) -> Result<Vec<SocketAddr>, Cause> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(Cause::io("resolve the server's name"))?;
        let (mut found, mut failure) = (Vec::new(), Cause::NoAnswer);
        for (host, port) in self.servers.iter().filter_map(|server| host_and_port(server)) {
            let port = port.unwrap_or(self.protocol.default_port());
            let ips = match host.parse() {
                Ok(ip) => Ok(vec![ip]),
                Err(_) => runtime.block_on(quelea_http::addresses(host)),
            };
            match ips {
                Ok(ips) => found.extend(ips.first().map(|ip| SocketAddr::new(*ip, port))),
                Err(error) => {
                    failure = Cause::Resolve { host: host.into(), error: error.to_string() }
                }
            }
        }
        if found.is_empty() { Err(failure) } else { Ok(found) }
    }
}
