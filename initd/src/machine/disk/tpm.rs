//! Seals the disk key to the TPM, by the image's `tpm2` (ADR 039).

use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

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
/// The *spare key* is a second sealed copy for one boot, which no firmware update locks. It is in
/// the TPM's own memory, because a file could be copied and used for good.
const SPARE_HANDLE: &str = "0x81005155";
const SPARE_PCRS: &str = "sha256:15";
/// In the working directory, the uptime in seconds at which a spare key is to be removed.
const DEADLINE_FILE: &str = "deadline";
pub const SPARE_HOURS: u64 = 24;

/// A TPM as `tpm2` reaches it.
pub struct Tpm<'a> {
    /// Runs `tpm2` in `dir`, and returns its output.
    pub run: &'a dyn Fn(&str) -> io::Result<Vec<u8>>,
    pub dir: &'a str,
    /// Has the key to seal.
    pub key_file: &'a str,
    pub uptime_s: &'a dyn Fn() -> u64,
}

/// That of this machine.
pub const OWN: Tpm<'static> = Tpm {
    run: &|arguments| match exists() {
        true => luks::run("tpm2", arguments, WORK_DIR),
        false => Err(io::Error::other("the machine has no TPM 2.0")),
    },
    dir: WORK_DIR,
    key_file: KEY_FILE,
    uptime_s: &|| crate::machine::uptime_us() / 1_000_000,
};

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

/// Whether the key in these files unseals only under the Secure Boot state of its sealing.
#[must_use]
pub fn is_bound(files: &NodeFiles) -> bool {
    files.0.get(POLICY_FILE).is_some_and(|(_, policy)| !policy.is_empty())
}

/// Refuses a value of PCR 7 that every system would have.
fn check_measured(value: &[u8]) -> io::Result<()> {
    let is_all = |byte| value.iter().all(|it| *it == byte);
    Err(io::Error::other(match value.len() {
        32 if !is_all(0) && !is_all(0xff) => return Ok(()),
        32 => {
            "the firmware has measured nothing into PCR 7 of the SHA-256 bank, so any system could \
             unseal the key; enable that bank and measured boot in the firmware, or update it"
        }
        _ => "the TPM has no SHA-256 bank of PCRs; enable it in the firmware's TPM settings",
    }))
}

impl Tpm<'_> {
    fn file(&self, name: &str) -> PathBuf {
        Path::new(self.dir).join(name)
    }

    fn call(&self, arguments: &str) -> io::Result<Vec<u8>> {
        fs::create_dir_all(self.dir).and_then(|()| (self.run)(arguments))
    }

    /// Makes the file `parent`. The TPM derives that key anew, so it stores nothing.
    fn create_parent(&self) -> io::Result<()> {
        // Without `noda`, each power cut counts as a wrong password, and a few lock the TPM.
        self.call(
            "createprimary -Q -C o -G ecc256:aes128cfb -c parent \
             -a restricted|decrypt|fixedtpm|fixedparent|sensitivedataorigin|userwithauth|noda",
        )
        .map(drop)
    }

    /// Seals the key into [`PUBLIC_FILE`] and [`SEALED_FILE`], for these PCRs with these values.
    fn create(&self, policy: Option<(&str, &[u8])>) -> io::Result<()> {
        self.create_parent()?;
        if let Some((pcrs, values)) = policy {
            fs::write(self.file("values"), values)?;
            self.call(&format!("createpolicy -Q --policy-pcr -l {pcrs} -f values -L policy"))?;
        }
        let access = if policy.is_some() { "adminwithpolicy -L policy" } else { "userwithauth" };
        self.call(&format!(
            "create -Q -C parent -i {} -u {PUBLIC_FILE} -r {SEALED_FILE} \
             -a fixedtpm|fixedparent|noda|{access}",
            self.key_file
        ))
        .map(drop)
    }

    /// Loads those two files as `name`.
    fn load(&self, name: &str) -> io::Result<()> {
        self.call(&format!("load -Q -C parent -u {PUBLIC_FILE} -r {SEALED_FILE} -c {name}"))
            .map(drop)
    }

    /// Seals the key, and adds the result to `files`. One that `is_bound` unseals only under the
    /// present Secure Boot state, and only before the agent starts.
    pub fn seal(&self, files: &mut NodeFiles, is_bound: bool) -> io::Result<()> {
        let mut values = Vec::new();
        if is_bound {
            self.call("pcrread -Q sha256:7 -o values")?;
            values = fs::read(self.file("values"))?;
            check_measured(&values)?;
            values.extend([0; 32]);
        }
        self.create(is_bound.then_some((PCRS, &values)))?;
        fs::write(self.file(POLICY_FILE), if is_bound { PCRS } else { "" })?;
        for name in [PUBLIC_FILE, SEALED_FILE, POLICY_FILE] {
            files.0.insert(name.into(), (0o600, fs::read(self.file(name))?));
        }
        Ok(())
    }

    fn unseal_files(&self, files: &NodeFiles) -> io::Result<Vec<u8>> {
        self.create_parent()?;
        for name in [PUBLIC_FILE, SEALED_FILE] {
            fs::write(self.file(name), files.0.get(name).map_or(&[][..], |(_, it)| it))?;
        }
        self.load("sealed")?;
        match is_bound(files) {
            true => self.call(&format!("unseal -c sealed -p pcr:{PCRS}")),
            false => self.call("unseal -c sealed"),
        }
    }

    /// Returns the key, and whether only the spare has given it, so that it must be sealed again.
    /// Either way, the spare has had its one boot.
    pub fn unseal(&self, files: &NodeFiles) -> io::Result<(Vec<u8>, bool)> {
        let result = self.unseal_files(files).map(|key| (key, false));
        if !is_bound(files) {
            return result;
        }
        fs::write(self.file(DEADLINE_FILE), "0")?;
        result.or_else(|error| {
            let spare = self.call(&format!("unseal -c {SPARE_HANDLE} -p pcr:{SPARE_PCRS}"));
            spare.map(|key| (key, true)).map_err(|_| error)
        })
    }

    /// Lets the next boot unseal the key whatever the firmware measures.
    pub fn add_spare(&self) -> io::Result<()> {
        self.remove_spare()?;
        let deadline_s = (self.uptime_s)() + SPARE_HOURS * 3600;
        fs::write(self.file(DEADLINE_FILE), deadline_s.to_string())?;
        self.create(Some((SPARE_PCRS, &[0; 32])))?;
        self.load("spare")?;
        self.call(&format!("evictcontrol -Q -C o -c spare {SPARE_HANDLE}")).map(drop)
    }

    fn remove_spare(&self) -> io::Result<()> {
        if String::from_utf8_lossy(&self.call("getcap handles-persistent")?).contains(SPARE_HANDLE)
        {
            self.call(&format!("evictcontrol -Q -C o -c {SPARE_HANDLE}"))?;
        }
        Ok(())
    }

    /// Removes a spare key that is of an earlier boot, or too old. The node's files must be on its
    /// disk, or a power cut would leave no key that unseals.
    pub fn expire_spare(&self) -> io::Result<()> {
        let Ok(deadline_s) = fs::read_to_string(self.file(DEADLINE_FILE)) else { return Ok(()) };
        if deadline_s.parse().unwrap_or(0) > (self.uptime_s)() {
            return Ok(());
        }
        self.remove_spare().and_then(|()| fs::remove_file(self.file(DEADLINE_FILE)))
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_measured_pcr_is_sealed_to() {
        let said = |value: &[u8]| check_measured(value).unwrap_err().to_string();
        assert!([[0; 32], [0xff; 32]].iter().all(|it| said(it).contains("measured nothing")));
        assert!(said(&[]).contains("no SHA-256 bank"));
        check_measured(&[[0; 16], [0xff; 16]].concat()).unwrap();
    }
}
