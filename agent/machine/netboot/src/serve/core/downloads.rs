//! Decides on HTTP requests: who may have a machine's script, configuration and keys, and when.

use super::{
    Answer, ConfigHandout, Core, Delivery, MachineState, PEERS_MAX, Stage, Token, own_path,
};
use crate::bootdir::{self, FIRMWARE, UKI};
use crate::serve::{
    dhcp::Mac,
    event::Event,
    http::{self, KEYS, Target},
    rack::Machine,
};
use crate::{grub, ipxe};
use abi::Arch;
use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    time::Duration,
};

/// The least time that a machine has from its configuration to its keys, in which its kernel
/// starts and its link comes up again.
const KEYS_WINDOW: Duration = Duration::from_secs(600);
/// What a request for a machine's script from GRUB is called in messages.
const GRUB_SCRIPT: &str = "grub.cfg";

/// A request for a file of one machine.
struct Download<'a> {
    now: Duration,
    peer: Ipv4Addr,
    peer_mac: Option<Mac>,
    mac: Mac,
    arch: Arch,
    machine: Machine,
    /// GRUB has none: it does not see the DHCP reply of a proxy.
    token: Option<Token>,
    file: &'static str,
    request: &'a http::Request,
}

impl Download<'_> {
    fn event(&self, what: &'static str, detail: &str) -> Vec<Event> {
        let event = Event::new(what, self.mac).machine(&self.machine.name);
        vec![event.address(self.peer.into()).detail(detail)]
    }

    fn refuse(&self, why: &str) -> (Answer, Vec<Event>) {
        let Self { file, mac, .. } = self;
        let events = self.event("refused", &format!("{file}: {why}"));
        (Answer::Refuse(403, format!("{file} of {mac}: {why}")), events)
    }

    fn has(&self, token: &Token) -> bool {
        self.token.is_some_and(|own| subtle::ConstantTimeEq::ct_eq(&own[..], token).into())
    }
}

impl Core {
    /// Handles an HTTP request from `peer`. `peer_mac` is its hardware address, if known.
    pub fn http(
        &mut self,
        now: Duration,
        peer: Ipv4Addr,
        peer_mac: Option<Mac>,
        request: &http::Request,
        new_token: &mut dyn FnMut() -> Token,
    ) -> (Answer, Vec<Event>) {
        let not_found = |what: &str| (Answer::Refuse(404, format!("{what} not found")), Vec::new());
        let (mac, token, file) = match http::target(&request.path) {
            None => return not_found("file"),
            Some(Target::Index) => return (Answer::Text(self.index()), Vec::new()),
            Some(Target::Grub(None)) => {
                return (Answer::Text(grub::FIRST_SCRIPT.into()), Vec::new());
            }
            Some(Target::File(arch, name)) => {
                let who = peer_mac.filter(|mac| self.seen.contains_key(mac) && !request.head);
                let event = who.map(|mac| {
                    let machine = self.name_of(mac);
                    Event::new("fetch", mac).machine(&machine).address(peer.into()).detail(name)
                });
                let arch = arch.unwrap_or(self.config.first_arch());
                return (Answer::File(arch, name), event.into_iter().collect());
            }
            Some(Target::Grub(Some(mac))) => (mac, None, GRUB_SCRIPT),
            Some(Target::Machine { mac, token, file }) => (mac, Some(token), file),
        };
        let Some(machine) = self.machine(mac) else { return not_found("machine") };
        let arch = self.seen.get(&mac).map(|seen| seen.arch).unwrap_or_default();
        let download = Download { now, peer, peer_mac, mac, arch, machine, token, file, request };
        if file == KEYS { self.keys(&download) } else { self.own(download, new_token) }
    }

    fn gets_keys(&self, machine: &Machine) -> bool {
        self.config.credentials && machine.maintenance.is_none()
    }

    /// Why a request for files that lead to keys does not come from their machine.
    fn impostor(&self, download: &Download<'_>) -> Option<String> {
        let is_relayed = self.seen.get(&download.mac).is_some_and(|seen| seen.is_relayed);
        match download.peer_mac {
            Some(mac) if mac == download.mac => None,
            Some(other) => Some(format!(
                "requested by another machine ({other}); a machine may download only its own boot \
                 files"
            )),
            None if is_relayed && self.config.delivery == Delivery::Tls => None,
            None => Some(
                "requested from outside the local network; node keys are sent only within the \
                 boot server's subnet, or over TLS to a machine behind a DHCP relay"
                    .into(),
            ),
        }
    }

    /// Hands out a node's keys. Its kernel may have another address than its firmware had.
    fn keys(&mut self, download: &Download<'_>) -> (Answer, Vec<Event>) {
        let Download { now, peer, mac, machine, request, .. } = download;
        let is_fixed = machine.address == Some((*peer).into())
            || self.cmdline(download).contains(&format!("quelea.ip={peer}/"));
        let is_known = is_fixed || self.seen.get(mac).is_some_and(|it| it.address == Some(*peer));
        if let Some(why) = self.impostor(download).filter(|_| !is_known) {
            return download.refuse(&why);
        }
        if !request.is_private || request.head {
            return download.refuse("keys are sent only over TLS");
        }
        let window = self.config.window.max(KEYS_WINDOW);
        let fits =
            |(token, at): &mut (Token, Duration)| download.has(token) && *now - *at <= window;
        let Some(seen) = self.seen.get_mut(mac) else { return download.refuse(USED) };
        if seen.keys.take_if(fits).is_none() {
            return download.refuse(USED);
        }
        seen.address = Some(*peer);
        (
            Answer::Keys(*mac, machine.name.clone()),
            download.event("keys", "received its keys over TLS"),
        )
    }

    /// Handles a request for one machine's script or configuration.
    fn own(
        &mut self,
        download: Download<'_>,
        new_token: &mut dyn FnMut() -> Token,
    ) -> (Answer, Vec<Event>) {
        let Download { now, peer, mac, file, request, .. } = download;
        let guarded = self.gets_keys(&download.machine);
        if let Some(why) = self.impostor(&download).filter(|_| guarded) {
            return download.refuse(&why);
        }
        let window = self.config.window;
        let Some(seen) = self.seen.get_mut(&mac).filter(|seen| now - seen.opened <= window) else {
            return download
                .refuse("the time to download the configuration has expired; reboot the machine");
        };
        let fits = match seen.stage {
            Some(Stage::Open(_)) if file == GRUB_SCRIPT => download.machine.secure_boot,
            Some(Stage::Open(token)) => download.has(&token) && file != "node.cpio",
            Some(Stage::Scripted(token)) => download.has(&token) && file == "node.cpio",
            // An interrupted download may resume.
            Some(Stage::Taken(token, by)) => {
                download.has(&token) && (!guarded || (by == peer && request.resumes))
            }
            None => false,
        };
        if !fits {
            return download.refuse(USED);
        }
        if file == "boot.ipxe" || file == GRUB_SCRIPT {
            let next = new_token();
            if !request.head {
                seen.stage = Some(Stage::Scripted(next));
            }
            let text = self.script(&download, next);
            return (Answer::Text(text), download.event("script", "received its boot script"));
        }
        let first = !matches!(seen.stage, Some(Stage::Taken(..)));
        if first && guarded && self.config.delivery == Delivery::Tls {
            seen.keys = Some((new_token(), now));
        }
        if let Some(token) = download.token.filter(|_| !request.head) {
            seen.stage = Some(Stage::Taken(token, peer));
            (seen.configured, seen.address) = (true, Some(peer));
        }
        let keys_path = seen.keys.map(|(token, _)| format!("/{}", own_path(mac, token, KEYS)));
        let events = if first && !request.head { self.configured(&download) } else { Vec::new() };
        (Answer::Node(Box::new(self.handout(download, keys_path))), events)
    }

    fn configured(&self, download: &Download<'_>) -> Vec<Event> {
        let detail = match (&download.machine.maintenance, self.config.delivery) {
            (Some(reason), _) => format!("received a maintenance-mode configuration: {reason}"),
            (None, Delivery::Plain) if self.config.credentials => {
                "received its configuration and keys".into()
            }
            (None, _) => "received its configuration".into(),
        };
        let mut events = download.event("configured", &detail);
        events.iter_mut().for_each(|event| event.progress = Some(self.progress()));
        events
    }

    fn handout(&self, download: Download<'_>, keys_path: Option<String>) -> ConfigHandout {
        let cmdline = self.cmdline(&download);
        let Download { mac, arch, mut machine, file, .. } = download;
        let credentials = self.gets_keys(&machine) && self.config.delivery == Delivery::Plain;
        let is_node = machine.maintenance.is_none();
        if self.config.delivery == Delivery::Adoption {
            machine.maintenance = Some("booted by a node: waiting for `quelea node adopt`".into());
        }
        ConfigHandout {
            node_toml: machine.node_toml(&self.peers(mac)),
            cmdline,
            arch,
            rack_toml: if is_node { self.rack.text.clone() } else { String::new() },
            uki: file == UKI,
            mac,
            machine,
            credentials,
            keys_path,
        }
    }

    /// Machines that were booted before, as nodes to join.
    fn peers(&self, mac: Mac) -> Vec<SocketAddr> {
        let others = self.seen.iter().filter(|(m, seen)| **m != mac && seen.configured);
        let in_flock =
            others.filter(|(m, _)| self.machine(**m).is_some_and(|m| m.maintenance.is_none()));
        let own = |(m, seen): (&Mac, &MachineState)| {
            let machine = self.machine(*m)?;
            let lease = seen.address.filter(|_| machine.network.interfaces.is_empty());
            machine.node_address().or(lease.map(IpAddr::V4))
        };
        in_flock.filter_map(own).map(|ip| SocketAddr::new(ip, 7400)).take(PEERS_MAX).collect()
    }

    /// All kernel arguments of a machine.
    fn cmdline(&self, Download { arch, machine, .. }: &Download<'_>) -> String {
        let image = self.config.image(*arch).map_or("", |image| &image.cmdline);
        bootdir::join(&bootdir::join(image, &self.config.cmdline), &machine.cmdline)
    }

    fn script(&self, download: &Download<'_>, token: Token) -> String {
        let (&Download { mac, arch, file, .. }, cmdline) = (download, self.cmdline(download));
        let has_firmware = self.config.image(arch).is_some_and(|image| image.has_firmware);
        let place = |path: String| match file {
            GRUB_SCRIPT => path,
            _ => format!("http://{}/{path}", self.config.web()),
        };
        let public = |name| place(self.config.path(arch, name));
        let (kernel, initramfs) = (&public("vmlinuz"), &public("initramfs.cpio"));
        let firmware = has_firmware.then(|| public(FIRMWARE));
        let (firmware, node) = (firmware.as_deref(), &place(own_path(mac, token, "node.cpio")));
        if file == GRUB_SCRIPT {
            let initrds = Vec::from_iter(firmware.into_iter().chain([&**initramfs, node]));
            return grub::script(kernel, &initrds, &cmdline);
        }
        ipxe::Script {
            kernel,
            initramfs,
            firmware,
            node,
            node_is_optional: false,
            cmdline: &cmdline,
        }
        .text()
    }

    fn index(&self) -> String {
        let (done, named) = self.progress();
        format!("quelea boot serve: {done} of {named} named machines have their configuration\n")
    }
}

const USED: &str =
    "the one-time URL was already used or is invalid; reboot the machine to get a new one";
