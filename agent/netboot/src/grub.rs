//! The scripts of Debian's signed GRUB on the network, as pure text.

use std::net::SocketAddrV4;

/// Where GRUB looks for its first script, on the server that it came from.
pub const FIRST: &str = "grub/grub.cfg";

/// The same for every machine: it fetches the machine's own script.
#[must_use]
pub fn first(server: SocketAddrV4) -> String {
    format!("source (http,{server})/grub/$net_default_mac\nexit 1\n")
}

/// Boots a machine. `initrds` are paths on the server.
#[must_use]
pub fn script(server: SocketAddrV4, initrds: &[&str], cmdline: &str) -> String {
    let words = cmdline.split_whitespace().map(|word| format!(" '{}'", word.replace('\'', "")));
    let initrds = initrds.iter().map(|path| format!(" (http,{server})/{path}"));
    let (words, initrds) = (String::from_iter(words), String::from_iter(initrds));
    format!(
        "if linux (http,{server})/vmlinuz{words}; then\n  if initrd{initrds}; then\n    boot\n  fi\nfi\n"
    )
}
