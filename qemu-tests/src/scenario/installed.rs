//! Machines that boot from their own disks. The operator's commands run on the host, as the manual
//! has them.

pub(super) mod basic;
pub(super) mod disks;
pub(super) mod encrypted;
pub(super) mod faults;
pub(super) mod previous;
pub(super) mod rack;
pub(super) mod sealing;
pub(super) mod secure_boot;

use anyhow::{Context as _, Result, ensure};

use super::operator::seconds;
use super::site::Site;
use crate::pace::eventually;

/// The smallest disk that takes an installation, and a little more.
pub(super) const DISK_MIB: u64 = 1100;

/// Runs `hello` with a counter in a volume, on one node and one port of it.
pub(super) fn start_counter(site: &mut Site, n: usize) -> Result<()> {
    let (app, node) = (format!("counter{n}"), crate::cluster::name(n));
    let spec = format!(
        "app = '{app}'\n[[volume]]\nname = 'data'\nkind = 'local'\nsize = '16Mi'\n\
         [[container]]\nname = 'web'\nimage = 'hello'\nmemory = '32Mi'\nenv = {{ DATA = '/data' }}\n\
         mounts = [{{ volume = 'data', path = '/data' }}]\n\
         [[publish]]\nport = {}\nto = 8080\n[place]\nrequire = ['node in [{node}]']\n",
        8000 + n
    );
    site.import_hello()?;
    site.apply(&app, &spec)
}

/// Counts one more, which the counter has synced to its disk when this returns.
pub(super) fn count(site: &mut Site, n: usize) -> Result<u64> {
    let url = format!("http://{}:{}/visits", crate::cluster::address(n), 8000 + n);
    let text = eventually(seconds(90), "the counter answers", || {
        site.sh(&format!("curl -fsSm 20 {url}"))
    })?;
    text.trim().parse().with_context(|| text)
}

/// Checks that the counter has kept `acknowledged`, and raises that.
pub(super) fn check_count(site: &mut Site, n: usize, acknowledged: &mut u64) -> Result<()> {
    let now = count(site, n)?;
    ensure!(now > *acknowledged, "the counter was at {acknowledged}, and now answers {now}");
    *acknowledged = now;
    Ok(())
}
