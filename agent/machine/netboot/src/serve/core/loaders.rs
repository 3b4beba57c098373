//! Decides what a machine's firmware loads first.

use super::{Core, ImageTraits, Token, own_path};
use crate::bootdir::{IPXE, UKI};
use crate::serve::{
    dhcp::{Client, Request},
    event::Event,
    http::SHIM_DIR,
    rack::Machine,
};
use abi::Arch;
use std::time::Duration;

/// The first file of a boot.
enum Loader {
    /// It sends a DHCP request of its own.
    Ipxe(&'static str),
    /// The same for all machines.
    Public(String),
    /// Made for this machine.
    Own(&'static str),
}

/// Why a machine gets no boot file.
#[derive(Debug, thiserror::Error)]
enum Refusal {
    #[error("no boot image for PXE client architecture {0}")]
    UnknownFirmware(u16),
    #[error(
        "no boot image for {0}: build one from a quelead for {0}, and add its directory to `quelea boot serve`"
    )]
    NoImage(Arch),
    #[error("secure_boot: Debian's signed GRUB has no HTTP; boot by PXE")]
    ShimByHttp,
    #[error("secure_boot: the boot directory has no shim; run `quelea boot build` again")]
    NoShim,
}

impl Core {
    /// The client's boot file, and the vendor class of the reply.
    pub(super) fn boot_file(
        &mut self,
        now: Duration,
        request: &Request,
        machine: &Machine,
        new_token: &mut dyn FnMut() -> Token,
    ) -> (Option<String>, Option<&'static str>, Vec<Event>) {
        let (mac, client) = (request.mac, request.client);
        let event =
            |what, detail: &str| Event::new(what, mac).machine(&machine.name).detail(detail);
        let (kind, asker, protocol) = match client {
            Client::Other => return (None, None, Vec::new()),
            Client::Pxe(0) => ("pxe", "BIOS PXE", "TFTP"),
            Client::Pxe(_) => ("pxe", "UEFI PXE", "TFTP"),
            Client::Ipxe => ("ipxe", "iPXE", "HTTP"),
            Client::Http(_) => ("http-boot", "UEFI HTTP boot", "HTTP"),
        };
        let (arch, loader, what) = match self.loader(request, machine) {
            Ok(chosen) => chosen,
            Err(why) => {
                let is_ours = !matches!(why, Refusal::UnknownFirmware(_));
                let event = event(if is_ours { "error" } else { "pxe" }, &why.to_string());
                return (None, None, self.deduplicate(now, event));
            }
        };
        let path = match loader {
            Loader::Ipxe(name) => self.config.path(arch, name),
            Loader::Public(path) => {
                // GRUB asks for its script without another DHCP request.
                self.open(now, (mac, arch), new_token);
                path
            }
            Loader::Own(file) => own_path(mac, self.open(now, (mac, arch), new_token), file),
        };
        let file = match protocol {
            "HTTP" => format!("http://{}/{path}", self.config.web()),
            _ => path,
        };
        let (class, over) = match client {
            Client::Http(_) => ("HTTPClient", String::new()),
            _ => ("PXEClient", format!(" over {protocol}")),
        };
        let event = event(kind, &format!("{asker} request: offering {what}{over}"));
        (Some(file), Some(class), self.deduplicate(now, event))
    }

    /// Also returns the machine's architecture, and what events call the file.
    fn loader(
        &self,
        request: &Request,
        machine: &Machine,
    ) -> Result<(Arch, Loader, &'static str), Refusal> {
        let arch = match (request.arch, request.client) {
            (Some(arch), Client::Http(16 | 19) | Client::Pxe(_) | Client::Ipxe) => arch,
            (_, Client::Pxe(number) | Client::Http(number)) => {
                return Err(Refusal::UnknownFirmware(number));
            }
            _ => Arch::default(),
        };
        let &ImageTraits { has_shim, is_signed, .. } =
            self.config.image(arch).ok_or(Refusal::NoImage(arch))?;
        let [for_bios, for_uefi] = IPXE;
        let (loader, what) = match request.client {
            Client::Ipxe | Client::Other => (Loader::Own("boot.ipxe"), "the boot script"),
            Client::Pxe(0) => (Loader::Ipxe(for_bios), "iPXE"),
            _ if is_signed => {
                (Loader::Public(self.config.path(arch, UKI)), "the signed boot image")
            }
            _ if machine.secure_boot && !has_shim => return Err(Refusal::NoShim),
            Client::Http(_) if machine.secure_boot => return Err(Refusal::ShimByHttp),
            _ if machine.secure_boot => {
                (Loader::Public(format!("{SHIM_DIR}{}", arch.efi().shim)), "shim and GRUB")
            }
            Client::Pxe(_) if arch == Arch::Amd64 => (Loader::Ipxe(for_uefi), "iPXE"),
            Client::Pxe(_) | Client::Http(_) => (Loader::Own(UKI), "the boot image"),
        };
        Ok((arch, loader, what))
    }
}
