//! Installs a node on its disks, and keeps its boot slots and its mirror (ADR 029). Every function
//! blocks on disks.
//!
//! Invariant: a disk is written only if it is blank, is in use by this node, or is named in an
//! order. Installing in place writes only a new file and an unused sector.

pub mod carry;
pub mod disks;
mod efi;
mod encryption;
mod error;
mod fresh;
mod image;
mod in_place;
mod installation;
pub mod mirror;
mod plan;
pub mod pool;
mod repair;
mod revocation;

pub use error::{Error, Result};
pub use image::Image;
pub use installation::Installation;
pub use plan::Plan;
pub use repair::{Fsck, repair};

use bootdisk::{BootFiles, NodeFiles};

/// What an installation puts on a disk.
pub struct Payload {
    pub boot: BootFiles,
    pub node: NodeFiles,
}

/// Carries out a plan. Returns the installation's id, and a sentence about the result.
pub fn install(plan: &Plan, payload: &Payload) -> Result<(u32, String)> {
    revocation::check(&payload.boot)?;
    // 0 is the id of a boot medium.
    let id = u32::from_le_bytes(random()?).max(1);
    let (disks, what) = match plan {
        Plan::InPlace { disk, state } => {
            in_place::install(disk, state, id, payload)?;
            (std::slice::from_ref(disk), " in place")
        }
        Plan::Fresh { disks, wipe, has_state } => {
            disks::wipe(wipe)?;
            fresh::install(disks, *has_state, id, payload)?;
            (disks.as_slice(), if disks.len() == 2 && *has_state { " as a mirror" } else { "" })
        }
    };
    let mut message = format!("installed on {}{what}", disks.join(" and "));
    if let Err(error) = efi::register(disks, true) {
        message += &format!("; {error}");
    }
    Ok((id, message))
}

fn random<const N: usize>() -> Result<[u8; N]> {
    let mut bytes = [0; N];
    identity::random(&mut bytes).map_err(|_| Error::Random).map(|()| bytes)
}
