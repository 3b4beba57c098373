//! The sealing of the disk key, on `swtpm` without a machine. The scenario plays the firmware.

use std::cell::{Cell, RefCell};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::{fs, io};

use anyhow::{Result, ensure};
use bootdisk::NodeFiles;
use initd::machine::disk::tpm::{SPARE_HOURS, Tpm};

use crate::pace::eventually;
use crate::scenario::{Outcome, operator::seconds};
use crate::{Env, sys, vm};

const KEY: &[u8] = b"the disk key";

struct Chip<'a> {
    dir: &'a Path,
    process: RefCell<Option<Child>>,
}

impl Chip<'_> {
    fn tpm2(&self, arguments: &str) -> io::Result<Vec<u8>> {
        let run = |arguments: &str| {
            let mut command = Command::new("tpm2");
            command.args(arguments.split_whitespace()).current_dir(self.dir);
            command.env("TPM2TOOLS_TCTI", "swtpm:path=socket").output()
        };
        let output = run(arguments)?;
        // On a machine, the kernel does that.
        ["flushcontext -t", "flushcontext -l"].into_iter().try_for_each(|it| run(it).map(drop))?;
        let error = || io::Error::other(String::from_utf8_lossy(&output.stderr).into_owned());
        if output.status.success() { Ok(output.stdout) } else { Err(error()) }
    }

    fn extend(&self, pcr: u8, state: u8) -> Result<()> {
        Ok(self.tpm2(&format!("pcrextend {pcr}:sha256={state:064x}")).map(drop)?)
    }

    fn power_off(&self) {
        self.process.take().iter_mut().for_each(|it| drop(it.kill().and_then(|()| it.wait())));
    }

    /// Cuts the power, and has the firmware measure this state, if there is one.
    fn boot(&self, state: Option<u8>) -> Result<()> {
        self.power_off();
        let arguments = "socket --tpm2 --tpmstate dir=. --flags not-need-init,startup-clear \
                         --server type=unixio,path=socket --ctrl type=unixio,path=socket.ctrl";
        let mut command = Command::new("swtpm");
        sys::die_with_us(command.args(arguments.split_whitespace()).current_dir(self.dir));
        self.process.replace(Some(command.stderr(Stdio::null()).spawn()?));
        eventually(seconds(20), "swtpm answers", || Ok(self.tpm2("getrandom 1")?))?;
        state.map_or(Ok(()), |state| self.extend(7, state))
    }
}

pub(in crate::scenario) fn run(_: &Env, test: &str) -> Result<Outcome> {
    let dir = vm::test_dir(test)?;
    fs::write(dir.join("key"), KEY)?;
    let chip = Chip { dir: &dir, process: RefCell::default() };
    let result = steps(&chip);
    chip.power_off();
    result?;
    vm::remove_dir(&dir);
    Ok(Outcome::Passed(Vec::new()))
}

fn steps(chip: &Chip) -> Result<()> {
    let (dir, uptime_s, mut files) =
        (chip.dir.to_string_lossy(), Cell::new(0), NodeFiles::default());
    let (run, uptime) = (|arguments: &str| chip.tpm2(arguments), || uptime_s.get());
    let tpm = Tpm { run: &run, dir: &dir, key_file: "key", uptime_s: &uptime };
    let refuses = |words| {
        let said = format!("{:?}", tpm.seal(&mut NodeFiles::default(), true));
        ensure!(said.contains(words), "no {words:?} in: {said}");
        Ok(())
    };
    // Returns whether the spare key was needed; `None` if the disk stays locked.
    let boot = |state, files: &NodeFiles| -> Result<Option<bool>> {
        chip.boot(Some(state))?;
        Ok(tpm.unseal(files).ok().filter(|(key, _)| key == KEY).map(|(_, is_spare)| is_spare))
    };
    chip.boot(None)?;
    refuses("measured nothing")?;
    chip.extend(7, 1)?;
    tpm.seal(&mut files, true)?;
    ensure!((boot(1, &files)?, boot(2, &files)?) == (Some(false), None), "the key is not bound");

    tpm.add_spare().and_then(|()| tpm.add_spare()).and_then(|()| tpm.expire_spare())?;
    // The power fails before the node has stored the key that it has sealed again.
    ensure!(
        boot(2, &files)?.and(boot(2, &files)?) == Some(true),
        "a prepared update locks the disk"
    );
    chip.extend(15, 1)?;
    ensure!(tpm.unseal(&files).is_err(), "the spare key unseals while an agent runs");
    let old = files.clone();
    tpm.seal(&mut files, true).and_then(|()| tpm.expire_spare())?;
    ensure!(boot(2, &files)? == Some(false), "the key is not bound to the new state");
    ensure!(boot(3, &files)?.or(boot(3, &old)?).is_none(), "the spare key has stayed");

    tpm.add_spare()?;
    boot(2, &files).and_then(|_| Ok(tpm.expire_spare()?))?;
    ensure!(boot(3, &files)?.is_none(), "the spare key has outlived a boot without an update");
    tpm.add_spare()?;
    uptime_s.set(SPARE_HOURS * 3600);
    tpm.expire_spare()?;
    ensure!(boot(3, &files)?.is_none(), "the spare key has not expired");

    chip.tpm2("pcrallocate sha1:all+sha256:none+sha384:none+sha512:none")?;
    chip.boot(None)?;
    refuses("no SHA-256 bank")?;
    tpm.seal(&mut files, false)?;
    ensure!(tpm.unseal(&files)?.0 == KEY, "a key that is not bound needs no PCR");
    Ok(())
}
