//! Encrypted disks, with `swtpm`.

use anyhow::{Context as _, Result, ensure};

use super::basic::{adopt_first, fingerprint};
use super::faults::{Point, interrupt, slot_kib};
use super::{DISK_MIB, check_count, count, start_counter};
use crate::cluster::{address, name};
use crate::disk::Bus;
use crate::firmware::Firmware;
use crate::pace::eventually;
use crate::scenario::Outcome;
use crate::scenario::operator::seconds;
use crate::scenario::site::{Site, machine, rack_toml};
use crate::{Disk, Env, hotplug};

const WITH: &str = "--with encryption";
const PLANTED: &str = "planted-value-7c41e9";

/// Switches a machine on with a new TPM.
fn clear_tpm(site: &mut Site, n: usize) -> Result<()> {
    site.cluster.vms[n].kill()?;
    site.sh(&format!("rm -rf ../tpm{n}; mkdir ../tpm{n}"))?;
    site.restart(n)
}

/// Runs a script on the first machine.
fn on_node(site: &mut Site, script: &str) -> Result<String> {
    site.sh(&format!(
        "mkdir -p box; cp /bin/busybox box; quelea image push box --tag box >/dev/null 2>&1
         quelea node debug n1 --image box -- /busybox sh -ec '{script}'"
    ))
}

fn unlock(site: &mut Site) -> Result<()> {
    let unlock = format!("node unlock n1 {} --fingerprint {}", address(0), fingerprint(site, 0)?);
    site.write("wrong.key", &"0".repeat(64))?;
    site.refuses(&format!("{unlock} --key-file wrong.key"), "does not open the disk")?;
    site.sh(&format!("quelea {unlock}"))?;
    site.await_installed(0).map(drop)
}

/// One machine with a mirror and a pool.
pub(in crate::scenario) fn life_cycle(env: &Env, test: &str) -> Result<Outcome> {
    let mut disks = vec![Disk::virtio(DISK_MIB); 2];
    disks.push(Disk::virtio(DISK_MIB).with_odd_sector());
    let mut site = Site::start(env, test, &[machine(Firmware::DiskOrHttp, disks)])?;
    site.build("boot", WITH, "")?;
    site.serve("boot", &(rack_toml(1, "") + "pools = [{ class = 'default', disks = ['test2'] }]"))?;
    site.power_on(0)?;
    site.await_node(0, |_| true)?;
    let blank = site.disk(0, 0).fingerprint()?;
    site.refuses("install n1 --encrypt", "no TPM")?;
    ensure!(site.disk(0, 0).fingerprint()? == blank, "the disk was written");
    clear_tpm(&mut site, 0)?;
    // Both slots and the first LUKS2 header are written by then, but no partition table.
    let formatting = Point::Written(2 * slot_kib(&mut site)? + (45 << 10));
    for point in [formatting, Point::Line("draining")] {
        ensure!(site.await_node(0, |_| true)?["installed"] == false, "the cut came too late");
        interrupt(&mut site, "quelea install n1 --encrypt", point)?;
    }
    site.kill("serve")?;
    site.await_installed(0)?;
    site.await_text("node pool ls -o wide", " yes ", true)?;
    start_counter(&mut site, 0)?;
    site.await_text("volume ls -o wide", "/pools/", true)?;
    let mut acknowledged = count(&mut site, 0)?;
    search_disks(&mut site)?;
    let mut check = |site: &mut Site, step| {
        eprintln!("     after {step}");
        site.await_installed(0).and_then(|_| check_count(site, 0, &mut acknowledged))
    };

    site.build("plain", "", "")?;
    site.refuses("upgrade n1 --boot plain", WITH)?;
    site.build("broken", WITH, "module_blacklist=dm_crypt")?;
    site.refuses("upgrade n1 --boot broken", "rolled back")?;
    check(&mut site, "a failed upgrade")?;
    site.sh("quelea upgrade n1 --boot boot")?;
    check(&mut site, "an upgrade")?;
    clear_tpm(&mut site, 0)?;
    unlock(&mut site)?;
    check(&mut site, "a cleared TPM")?;
    site.restart_with(0, |plan| plan.disks[0].attach(Bus::Unplugged))?;
    check(&mut site, "a power cut and the loss of a disk")?;
    Ok(site.passed(Vec::new()))
}

fn search_disks(site: &mut Site) -> Result<()> {
    on_node(
        site,
        &format!(
            "for it in /host/var/lib/quelea /host/run/quelea/pools/*; do echo {PLANTED} >$it/note; done; sync"
        ),
    )?;
    let keys = on_node(site, "cd /host/etc/quelea; grep -h . *.key /host/run/quelea/disk.key")?;
    let words = keys.split_whitespace().filter(|word| word.len() >= 40);
    // The first bytes of PKCS #8 are the same for all keys.
    let wanted = Vec::from_iter(words.map(|word| &word[word.len() - 16..]).chain([PLANTED]));
    ensure!(wanted.len() > 3, "too few keys to search for");
    site.write("wanted", &wanted.join("\n"))?;
    // The boot partition is in the clear, which shows that the search works.
    let found = site.sh(r"export LC_ALL=C; grep -qzF tpm.policy ../disk0-0
        cat ../disk0-? | tr -s '\0' '\n' | grep -aoFf wanted || true")?;
    ensure!(found.is_empty(), "the disks have {found}");
    site.sh("dd if=../disk0-1 of=state bs=1M skip=514 count=8
        for it in state ../disk0-2; do
          cryptsetup open --test-passphrase --disable-locks --key-file flock/disk-keys/n1.key $it
        done")
        .map(drop)
}

/// Two machines lose their power together, and an encrypted pool moves from one to the other.
pub(in crate::scenario) fn rack(env: &Env, test: &str) -> Result<Outcome> {
    let mut one = machine(Firmware::DiskOrHttp, vec![Disk::virtio(DISK_MIB)]);
    one.qemu = hotplug::CONTROLLER.map(String::from).into();
    let mut site = Site::start(env, test, &vec![one; 2])?;
    site.build("boot", WITH, "")?;
    site.serve("boot", &rack_toml(2, ""))?;
    (0..2).try_for_each(|n| clear_tpm(&mut site, n))?;
    for n in 0..2 {
        site.await_node(n, |_| true)?;
        site.sh(&format!("quelea install {} --encrypt", name(n)))?;
    }
    site.kill("serve")?;
    site.cluster.vms[0].plug("data", 512)?;
    site.await_text("disk ls n1", "data", true)?;
    site.sh("quelea node pool add n1 default --disk data")?;
    start_counter(&mut site, 0)?;
    site.sh("sed -i '/place/,$d' counter0.toml; quelea run counter0.toml")?;
    let mut acknowledged = count(&mut site, 0)?;
    // The mark that the kernel leaves when it meets an error.
    on_node(&mut site, "cd /sys/fs/ext4; echo test >$(ls -d dm-* | tail -n 1)/trigger_fs_error")?;
    site.await_text("node pool ls", "pool repair", true)?;
    site.sh("quelea node pool repair n1 default")?;
    check_count(&mut site, 0, &mut acknowledged)?;

    (0..2).try_for_each(|n| site.restart(n))?;
    (0..2).try_for_each(|n| site.await_installed(n).map(drop))?;
    site.cluster.vms[1].plug("data", 512)?;
    site.await_text("disk ls n2", "data", true)?;
    site.refuses("node pool import n2 --disk data", "--key-file")?;
    site.sh("quelea node pool import n2 --disk data --key-file flock/disk-keys/n1.key")?;
    check_count(&mut site, 0, &mut acknowledged)?;
    Ok(site.passed(Vec::new()))
}

fn tpm2(site: &mut Site, arguments: &str) -> Result<String> {
    let program = "d=/usr/lib/quelea/encryption; chroot /host $d/ld.so --library-path $d $d/tpm2";
    on_node(site, &format!("{program} {arguments} -T device:/dev/tpmrm0 || true"))
}

fn await_no_spare(site: &mut Site) -> Result<()> {
    eventually(seconds(120), "the spare key is removed", || {
        let handles = tpm2(site, "getcap handles-persistent")?;
        ensure!(!handles.contains("0x81") && !handles.contains("ERROR"), "{handles}");
        Ok(())
    })
}

/// Restarts the machine with another digest in its `dbx`, which begins with that of no bytes.
fn update_dbx(site: &mut Site) -> Result<()> {
    site.cluster.vms[0].kill()?;
    let path = site.cluster.dir.join("vars0");
    let mut variables = std::fs::read(&path)?;
    let at =
        variables.windows(4).position(|it| it == [0xe3, 0xb0, 0xc4, 0x42]).context("no dbx")?;
    variables[at + 4] = variables[at + 4].wrapping_add(1);
    std::fs::write(path, variables)?;
    site.restart(0)
}

/// The key is bound to Secure Boot, and to the time before the agent starts.
pub(in crate::scenario) fn own_key(env: &Env, test: &str) -> Result<Outcome> {
    let mut site = Site::start(env, test, &[machine(Firmware::OwnKey, vec![Disk::virtio(2048)])])?;
    site.sh(
        "openssl pkey -in /usr/share/ovmf/PkKek-1-snakeoil.key -passin pass:snakeoil -out db.key",
    )?;
    let flags = format!("{} {WITH}", super::secure_boot::OWN_KEY);
    site.build("boot", &flags, "console=ttyS0")?;
    site.serve("boot", &rack_toml(1, ""))?;
    clear_tpm(&mut site, 0)?;
    adopt_first(&mut site)?;
    site.await_node(0, |_| true)?;
    site.sh("quelea install n1 --boot boot --encrypt")?;
    site.kill("serve")?;
    site.build("new", &flags, "console=ttyS0 new")?;
    site.sh("quelea upgrade n1 --boot new")?;
    let said = tpm2(&mut site, "unseal -c /run/quelea/tpm/sealed -p pcr:sha256:7,15")?;
    ensure!(said.contains("a policy check failed"), "{said}");
    await_no_spare(&mut site)?;
    site.sh("quelea node disk prepare-firmware-update n1")?;
    let said = tpm2(&mut site, "unseal -c 0x81005155 -p pcr:sha256:15")?;
    ensure!(said.contains("a policy check failed"), "{said}");
    update_dbx(&mut site)?;
    site.await_installed(0).context("after a prepared update")?;
    await_no_spare(&mut site)?;
    site.restart(0)?;
    site.await_installed(0).context("at the boot after that")?;
    update_dbx(&mut site)?;
    unlock(&mut site).context("after an update that was not prepared")?;
    // Secure Boot is switched off.
    site.cluster.vms[0].kill()?;
    site.sh("rm ../vars0")?;
    site.restart_with(0, |plan| plan.firmware = Some(Firmware::DiskOrHttp))?;
    unlock(&mut site)?;
    site.await_text("node n1", "next boot waits", true)?;
    Ok(site.passed(Vec::new()))
}
