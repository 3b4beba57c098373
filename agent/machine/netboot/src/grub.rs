//! The scripts of Debian's signed GRUB on the network, as pure text. It has no HTTP, so all paths
//! are on the TFTP server that it came from.

/// Where GRUB looks for its first script.
pub const FIRST_PATH: &str = "grub/grub.cfg";
/// The same for every machine: it fetches the machine's own script.
pub const FIRST_SCRIPT: &str = "source /grub/$net_default_mac\nexit 1\n";

/// Boots a machine.
#[must_use]
pub fn script(kernel: &str, initrds: &[&str], cmdline: &str) -> String {
    let words = cmdline.split_whitespace().map(|word| format!(" '{}'", word.replace('\'', "")));
    let initrds = initrds.iter().map(|path| format!(" /{path}"));
    let (words, initrds) = (String::from_iter(words), String::from_iter(initrds));
    format!("if linux /{kernel}{words}; then\n  if initrd{initrds}; then\n    boot\n  fi\nfi\n")
}
