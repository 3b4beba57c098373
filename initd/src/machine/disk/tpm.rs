//! Seals the disk key to the TPM, by the image's `tpm2` (ADR 039).

use std::fs;
use std::io::{self, Write as _};
use std::path::Path;

use bootdisk::NodeFiles;

use super::luks::{self, KEY_FILE};

const DEVICE: &str = "/dev/tpmrm0";
const WORK_DIR: &str = "/run/quelea/tpm";
const SECURE_BOOT: &str =
    "/sys/firmware/efi/efivars/SecureBoot-8be4df61-93ca-11d2-aa0d-00e098032b8c";
/// Among the node's files, the sealed key; and the PCRs that it is bound to, or nothing.
pub const SEALED_FILE: &str = "tpm.priv";
pub const POLICY_FILE: &str = "tpm.policy";
const PUBLIC_FILE: &str = "tpm.pub";
/// The Secure Boot keys, and the PCR that [`end_boot`] changes.
const PCRS: &str = "sha256:7,15";

#[must_use]
pub fn exists() -> bool {
    Path::new(DEVICE).exists()
}

/// Whether the firmware has verified all that runs: the image is signed with an operator's key.
#[must_use]
pub fn is_boot_verified() -> bool {
    fs::read(SECURE_BOOT).is_ok_and(|variable| variable.get(4) == Some(&1))
        && crate::machine::read("/etc/quelea/image").lines().any(|line| line == "signed=true")
}

fn tpm2(arguments: &str) -> io::Result<Vec<u8>> {
    luks::run("tpm2", arguments, WORK_DIR)
}

/// Runs `work` beside the file `parent`. The TPM derives that key anew, so it stores nothing.
fn with_parent<T>(work: impl FnOnce(&Path) -> io::Result<T>) -> io::Result<T> {
    if !exists() {
        return Err(io::Error::other("the machine has no TPM 2.0"));
    }
    fs::create_dir_all(WORK_DIR)?;
    // Without `noda`, each power cut counts as a wrong password, and a few lock the TPM.
    tpm2(
        "createprimary -Q -C o -G ecc256:aes128cfb -c parent \
         -a restricted|decrypt|fixedtpm|fixedparent|sensitivedataorigin|userwithauth|noda",
    )?;
    work(WORK_DIR.as_ref())
}

/// Seals the key of [`KEY_FILE`], and adds the result to `files`. One that `is_bound` unseals only
/// under the present Secure Boot keys, and only before the agent starts.
pub fn seal(files: &mut NodeFiles, is_bound: bool) -> io::Result<()> {
    with_parent(|dir| {
        if is_bound {
            tpm2("pcrread -Q sha256:7 -o values")?;
            fs::File::options().append(true).open(dir.join("values"))?.write_all(&[0; 32])?;
            tpm2(&format!("createpolicy -Q --policy-pcr -l {PCRS} -f values -L policy"))?;
        }
        let access = if is_bound { "adminwithpolicy -L policy" } else { "userwithauth" };
        tpm2(&format!(
            "create -Q -C parent -i {KEY_FILE} -u {PUBLIC_FILE} -r {SEALED_FILE} \
             -a fixedtpm|fixedparent|noda|{access}"
        ))?;
        fs::write(dir.join(POLICY_FILE), if is_bound { PCRS } else { "" })?;
        for name in [PUBLIC_FILE, SEALED_FILE, POLICY_FILE] {
            files.0.insert(name.into(), (0o600, fs::read(dir.join(name))?));
        }
        Ok(())
    })
}

pub(super) fn unseal(files: &NodeFiles) -> io::Result<Vec<u8>> {
    let content = |name| files.0.get(name).map_or(&[][..], |(_, content)| content);
    with_parent(|dir| {
        for name in [PUBLIC_FILE, SEALED_FILE] {
            fs::write(dir.join(name), content(name))?;
        }
        tpm2(&format!("load -Q -C parent -u {PUBLIC_FILE} -r {SEALED_FILE} -c sealed"))?;
        match content(POLICY_FILE) {
            [] => tpm2("unseal -c sealed"),
            _ => tpm2(&format!("unseal -c sealed -p pcr:{PCRS}")),
        }
    })
}

/// Extends PCR 15. Every signed image does, because whoever boots one without its disk can adopt
/// the machine and run programs on it.
pub(in crate::machine) fn end_boot() -> io::Result<()> {
    if !exists() || !is_boot_verified() {
        return Ok(());
    }
    // TPM2_PCR_Extend with an empty password and one SHA-256 digest (TPM 2.0 part 3, 22.2).
    let head =
        b"\x80\x02\0\0\0\x41\0\0\x01\x82\0\0\0\x0f\0\0\0\x09\x40\0\0\x09\0\0\0\0\0\0\0\0\x01\0\x0b";
    let (mut device, mut response) = (blockdev::open_rw(DEVICE)?, [0; 10]);
    device.write_all(&[&head[..], &[1; 32]].concat())?;
    io::Read::read_exact(&mut device, &mut response)?;
    response.ends_with(&[0; 4]).then_some(()).ok_or_else(|| io::ErrorKind::InvalidData.into())
}
