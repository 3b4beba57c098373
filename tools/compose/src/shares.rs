//! Network volumes that a file names with their server. Each becomes a storage class of its own,
//! for that one volume.

use std::fmt;

use sched::Owner;

use crate::note::{Notes, Weight};
use crate::yaml::{At, Node};
use crate::{Error, Flock, volume_name};

/// An export, share or image that is one named volume.
#[derive(Clone, PartialEq, Eq)]
pub struct Share {
    /// The name of its storage class, which the specs refer to.
    pub class: String,
    pub owner: Owner,
    /// `nfs`, `smb`, `rbd` or `iscsi`.
    pub protocol: &'static str,
    /// `HOST[:PORT]`.
    pub servers: Vec<String>,
    pub path: String,
    pub options: Vec<String>,
    pub user: String,
    pub password: Option<String>,
}

impl fmt::Debug for Share {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} {}:{} {}",
            self.protocol,
            self.servers.join(","),
            self.path,
            self.options.join(",")
        )
    }
}

pub(crate) fn has_chap(iscsi: &Node) -> bool {
    crate::load::is_true(iscsi, "chapAuthSession")
}

fn server(host: &str, port: Option<&str>) -> String {
    let host = if host.contains(':') && !host.starts_with('[') {
        format!("[{host}]")
    } else {
        host.to_owned()
    };
    port.map_or_else(|| host.clone(), |port| format!("{host}:{port}"))
}

/// Splits mount options. In a password, two commas stand for one, as in the kernel's SMB client.
fn split_options(text: &str) -> Vec<String> {
    let (mut options, mut option, mut rest) = (Vec::new(), String::new(), text.chars().peekable());
    while let Some(c) = rest.next() {
        if c != ',' || (option.trim_start().starts_with("pass") && rest.next_if_eq(&',').is_some())
        {
            option.push(c);
        } else {
            options.push(std::mem::take(&mut option));
        }
    }
    options.push(option);
    options
}

impl Share {
    fn new(owner: &Owner, protocol: &'static str, path: &str) -> Self {
        let name = format!("{}/{}", owner.namespace, owner.app);
        let path = if path == "/" { path } else { path.trim_end_matches('/') };
        Self {
            class: volume_name::hashed(&name, &name),
            owner: owner.clone(),
            protocol,
            servers: Vec::new(),
            path: path.to_owned(),
            options: Vec::new(),
            user: String::new(),
            password: None,
        }
    }

    /// Takes mount options, of which some say where the server is and who logs in.
    fn with_options<'a>(mut self, host: &str, options: impl Iterator<Item = &'a str>) -> Self {
        let (mut host, mut port) = (host, None);
        for option in options.map(str::trim).filter(|option| !option.is_empty()) {
            match option.split_once('=') {
                Some(("addr" | "ip", value)) => host = value,
                Some(("port", value)) => port = Some(value).filter(|port| *port != "0"),
                Some(("username" | "user", value)) => {
                    // mount.cifs(8) also takes `USER%PASSWORD`.
                    let (user, password) = value.split_once('%').unzip();
                    user.unwrap_or(value).clone_into(&mut self.user);
                    self.password = self.password.or(password.map(str::to_owned));
                }
                Some(("password" | "pass", value)) => self.password = Some(value.to_owned()),
                _ => self.options.push(option.to_owned()),
            }
        }
        self.servers = vec![server(host, port)];
        self
    }

    /// The share of a Compose volume with `driver_opts`, if it is one.
    pub(crate) fn of_driver_opts(owner: &Owner, volume: &Node) -> Result<Option<Self>, Error> {
        let Some(node) = volume.get("driver_opts") else { return Ok(None) };
        let text = |key| node.text_at(key).unwrap_or_default();
        let (device, options) = (text("device").replace('\\', "/"), text("o"));
        let (protocol, parts, form) = match text("type").as_str() {
            "nfs" | "nfs4" => {
                let at = device.find(":/").map(|at| (&device[..at], &device[at + 1..]));
                let whole = device.starts_with('/').then_some(("", device.as_str()));
                ("nfs", at.or(whole), "device: \":/PATH\" and o: \"addr=SERVER\"")
            }
            "cifs" | "smb3" => (
                "smb",
                device.strip_prefix("//").and_then(|d| d.split_once('/')),
                "device: \"//SERVER/SHARE\"",
            ),
            _ => return Ok(None),
        };
        let options = split_options(&options);
        let share = parts.map(|(host, path)| {
            Self::new(owner, protocol, path).with_options(host, options.iter().map(String::as_str))
        });
        let Some(share) = share.filter(|share| !share.servers[0].is_empty()) else {
            let error = Error::at(&node.at, "`driver_opts` does not name a server and a path");
            return Err(error.help(format!("set {form}")));
        };
        if share.options.iter().any(|option| option.starts_with("cred")) {
            let error =
                Error::at(&node.at, "`credentials` names a file, which the nodes do not have");
            return Err(error.help("use o: \"username=NAME,password=${PASSWORD}\""));
        }
        Ok(Some(share))
    }

    /// The share of a PersistentVolume's `spec` or a pod's volume, if it names a server. `key`
    /// returns an entry of a Secret.
    pub(crate) fn of_kubernetes(
        owner: &Owner,
        source: &Node,
        key: impl Fn(&Node, &str) -> Option<String>,
    ) -> Option<Self> {
        let options = source.strings_at("mountOptions");
        let options = options.iter().flat_map(|option| option.split(','));
        if let Some(nfs) = source.get("nfs") {
            let share = Self::new(owner, "nfs", &nfs.text_at("path")?);
            return Some(share.with_options(&nfs.text_at("server")?, options));
        }
        if let Some(iscsi) = source.get("iscsi") {
            let chap = |name| key(iscsi.get("secretRef").filter(|_| has_chap(iscsi))?, name);
            let path = format!("{}/{}", iscsi.text_at("iqn")?, iscsi.integer_at::<u16>("lun")?);
            return Some(Self {
                servers: vec![iscsi.text_at("targetPortal")?],
                user: chap("node.session.auth.username").unwrap_or_default(),
                password: chap("node.session.auth.password"),
                ..Self::new(owner, "iscsi", &path)
            });
        }
        let rbd = source.get("rbd")?;
        let pool = rbd.text_at("pool").unwrap_or_else(|| "rbd".into());
        Some(Self {
            servers: rbd.strings_at("monitors"),
            user: rbd.text_at("user").unwrap_or_else(|| "admin".into()),
            password: rbd.get("secretRef").and_then(|secret| key(secret, "key")),
            ..Self::new(owner, "rbd", &format!("{pool}/{}", rbd.text_at("image")?))
        })
    }

    /// `None` if the volume has files on a node's disk already, from a time when shares were not
    /// supported: they stay in use.
    pub(crate) fn unless_on_disk(
        self,
        flock: &Flock,
        has_local: bool,
        at: &At,
        notes: &mut Notes,
    ) -> Option<Self> {
        if !flock.is_on_disk(&self.owner, has_local) {
            return Some(self);
        }
        let note = "the server is not used: the volume has files on a node's disk already; to use \
                    the server, give the volume another name";
        notes.add(Weight::Differs, "volumes", &self.owner.app, at, note);
        None
    }
}
