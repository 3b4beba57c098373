//! Follows the pages of the manual that need machines with their own kernel.

#[path = "../../../../tools/tests/flock/manual/page.rs"]
mod page;

use std::path::Path;
use std::process::Command;

use abi::Arch;
use anyhow::{Context as _, Result, ensure};

use self::page::Page;
use super::servers::{ALL, Servers, output};
use super::{operator_home, with_servers};
use crate::Env;
use crate::scenario::Outcome;

const CLONE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

/// Runs a script with the functions of `lab.sh` in an empty directory, and returns its output.
fn in_lab(servers: &Servers, script: &str) -> Result<String> {
    let home = servers.home();
    std::fs::create_dir(home.join("empty"))?;
    std::fs::copy(home.join("root/hello"), home.join("bin/hello"))?;
    let script = format!(". \"$CLONE/tools/tests/flock/manual/lab.sh\"\n{script}");
    // The limit ends a page's loop that waits for something which never happens.
    let mut shell = servers.command("timeout");
    // In a PID namespace, whatever the page has started ends with it.
    shell.args([
        "-sKILL",
        "1800",
        "unshare",
        "--pid",
        "--kill-child",
        "--mount-proc",
        "bash",
        "-c",
    ]);
    shell.arg(script).env("CLONE", CLONE);
    shell.env("PATH", format!("{}/bin:{}", home.display(), std::env::var("PATH")?));
    shell.envs(std::env::var_os("QUELEA_UNPACKED").map(|dir| ("QUELEA_UNPACKED", dir)));
    let log = home.join("lab.log");
    let status =
        shell.current_dir(home.join("empty")).stdout(std::fs::File::create(&log)?).status()?;
    let printed = String::from_utf8_lossy(&std::fs::read(log)?).into_owned();
    ensure!(status.success(), "{status}\n{printed}");
    Ok(printed)
}

fn follow(env: &Env, dir: &Path, servers: usize, name: &str) -> Result<Outcome> {
    let page = Page::read(CLONE, name)?;
    with_servers(env, dir, &vec![Arch::Amd64; servers], |servers| {
        let printed = in_lab(servers, &page.script())?;
        page.check(&printed).context(printed).map(|()| Vec::new())
    })
}

pub(in crate::scenario) fn postgres(env: &Env, test: &str) -> Result<Outcome> {
    follow(env, &operator_home(env, test)?, ALL.len(), "guides/postgres")
}

/// The lab's machines are off and have used disks. `ipmi_sim` is the BMC of each, and starts it.
pub(in crate::scenario) fn rack(env: &Env, test: &str) -> Result<Outcome> {
    let (dir, cache) = (operator_home(env, test)?, std::path::absolute(&env.cache)?);
    // The lab has no link to a mirror, so the packages must be in the cache.
    let fetch = r#"mkdir .cache; ln -s "$0" .cache/quelea
        bin/quelea boot build --quelead bin/quelead --cache "$0" --out first; rm -r first"#;
    output(Command::new("sh").args(["-ec", fetch]).arg(cache).current_dir(&dir))?;
    follow(env, &dir, 0, "guides/rack")
}

/// A server without Rust installs and upgrades Quelea from a signed apt repository.
pub(in crate::scenario) fn repository(env: &Env, test: &str) -> Result<Outcome> {
    let dir = operator_home(env, test)?;
    // Trailing bytes make another build.
    output(
        Command::new("sh")
            .args(["-ec", "cp -r bin two; printf two >>two/quelead"])
            .current_dir(&dir),
    )?;
    for build in ["bin", "two"] {
        super::package(&dir.join(build))?;
    }
    with_servers(env, &dir, &[Arch::Amd64], |servers| {
        in_lab(servers, ". \"$CLONE/qemu-tests/src/scenario/debian/by-apt.sh\"").map(|_| Vec::new())
    })
}
