//! Boot images beyond the default: added modules, a newer kernel, the ISO, and older hardware.

use std::path::absolute;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};

use super::Outcome;
use super::installed::DISK_MIB;
use super::installed::basic::adopt_first;
use super::operator::seconds;
use super::site::{Site, machine, rack_toml};
use crate::cluster::{address, name};
use crate::disk::Bus;
use crate::firmware::Firmware;
use crate::pace::eventually;
use crate::{Disk, Env, Machine};

const RACK: &str = "--set rack --no-firmware";
const READER: &str = "app = 'reader'\n[[container]]\nname = 'reader'\nimage = 'tool'\n\
    memory = '16Mi'\nargs = ['show', '/dev/greeter']\ndevices = ['example.com/greeter=1']\n";

const CDI_SPEC: &str = "cdiVersion: 0.6.0\nkind: example.com/greeter\n\
    devices: [{name: first, containerEdits: {deviceNodes: [{path: /dev/greeter}]}}]\n";

/// Runs a script in the operator's directory, but outside the namespaces, where apt has a network.
fn on_host(site: &Site, script: &str) -> Result<String> {
    let mut sh = Command::new("sh");
    let output = sh.args(["-ec", script]).current_dir(site.dir()).output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// Boots a machine from the network, and waits until it has joined.
fn netboot(site: &mut Site, n: usize, image: &str, defaults: &str) -> Result<()> {
    site.serve(image, &rack_toml(n + 1, defaults))?;
    site.power_on(n)?;
    site.await_node(n, |_| true)?;
    site.kill("serve")
}

/// Starts a first node with the default image, for the second machine to join.
fn beside_a_node<'e>(env: &'e Env, test: &str, second: Machine) -> Result<Site<'e>> {
    let mut site = Site::start(env, test, &[machine(Firmware::Bios, Vec::new()), second])?;
    site.build("plain", "", "")?;
    netboot(&mut site, 0, "plain", "")?;
    Ok(site)
}

/// Runs `hello` on a node, and has it ask itself by its service name.
fn run_pod(site: &mut Site, n: usize) -> Result<()> {
    let node = name(n);
    let spec = format!(
        "app = 'hello'\nplace = {{ require = ['node == {node}'] }}\n\
         [[container]]\nname = 'hello'\nimage = 'hello'\nmemory = '16Mi'\n\
         ports = {{ http = 8080 }}\nready = {{ http = ':8080/healthz' }}\n"
    );
    site.import_hello()?;
    site.apply("hello", &spec)?;
    let said = site.sh("quelea exec hello.0 -- /hello get http://hello:8080/")?;
    ensure!(said.contains(&node), "{said}");
    Ok(())
}

/// Builds the directory `out` with a module whose device says `out`, and with its CDI spec.
fn build_greeter(env: &Env, site: &Site, out: &str) -> Result<()> {
    let source = format!("#define GREETING {out:?}\n{}", include_str!("extended_image/greeter.c"));
    let module = crate::module::build(env, site.dir(), &env.release, "greeter", &source)?;
    let dir = site.dir().join(out);
    std::fs::create_dir_all(dir.join("etc/cdi"))?;
    std::fs::rename(module, dir.join("greeter.ko"))?;
    Ok(std::fs::write(dir.join("etc/cdi/greeter.yaml"), CDI_SPEC)?)
}

pub(super) fn module_out_of_tree(env: &Env, test: &str) -> Result<Outcome> {
    let disks = vec![Disk::virtio(DISK_MIB)];
    let mut site = Site::start(env, test, &[machine(Firmware::DiskOrHttp, disks)])?;
    for version in ["first", "second"] {
        build_greeter(env, &site, version)?;
        site.build(&format!("boot-{version}"), &format!("--add {version}"), "")?;
    }
    site.serve("boot-first", &rack_toml(1, "install = 'auto'"))?;
    site.power_on(0)?;
    site.await_installed(0)?;
    site.kill("serve")?;
    let guest = env.options.built.as_ref().context("no programs")?.join("quelea-guest");
    site.sh(&format!(
        "mkdir tool; cp '{}' tool/tool
         quelea image pack tool --out tool.oci --tag tool --entrypoint /tool
         quelea image import tool.oci",
        absolute(guest)?.display()
    ))?;
    site.apply("reader", READER)?;
    site.await_text("logs reader.0", "shown: first", true)?;

    let error = site.build("boot-first", "", "").err().context("a rebuild dropped the module")?;
    ensure!(error.to_string().contains("module greeter"), "{error}");
    site.build("plain", "", "")?;
    site.refuses("upgrade n1 --boot plain", "module greeter, file /etc/cdi/greeter.yaml")?;

    site.sh("quelea upgrade n1 --boot boot-second")?;
    site.await_text("logs reader.0", "shown: second", true)?;
    Ok(site.passed(Vec::new()))
}

pub(super) fn backported_kernel(env: &Env, test: &str) -> Result<Outcome> {
    let mut site = beside_a_node(env, test, machine(Firmware::Bios, Vec::new()))?;
    let release = on_host(&site, include_str!("extended_image/backports.sh"))?;
    site.build("boot", "--set rack --kernel kernel", "console=ttyS0")?;
    netboot(&mut site, 1, "boot", "")?;
    site.await_node(1, |node| node["kernel"] == release)?;
    run_pod(&mut site, 1)?;
    Ok(site.passed(Vec::new()))
}

pub(super) fn iso(env: &Env, test: &str) -> Result<Outcome> {
    let disks = vec![Disk::nvme(DISK_MIB)];
    let mut site = Site::start(env, test, &[machine(Firmware::DiskOrHttp, disks)])?;
    let cmdline = format!("console=ttyS0 quelea.ip={}/24", address(0));
    site.build("boot", "--iso", "")?;
    // The second build must replace the first one's ISO, which has no address.
    site.build("boot", RACK, &cmdline)?;
    let iso = site.dir().join("boot/boot.iso");
    let drive = format!("if=none,id=cd,media=cdrom,format=raw,file={}", iso.display());
    // A BMC's virtual drive is a USB device.
    let cd = ["-device", "usb-ehci", "-drive", &drive, "-device", "usb-storage,drive=cd"];
    site.restart_with(0, |plan| plan.qemu = cd.map(str::to_owned).into())?;
    adopt_first(&mut site)?;
    site.await_node(0, |_| true)?;
    run_pod(&mut site, 0)?;
    site.refuses("install n1", "--boot DIR")?;
    site.sh("quelea install n1 --boot boot")?;
    site.await_installed(0)?;
    Ok(site.passed(Vec::new()))
}

pub(super) fn used_server(env: &Env, test: &str) -> Result<Outcome> {
    let mut server = machine(Firmware::Bios, vec![Disk::new(Bus::Megasas, 256)]);
    let devices = ["intel-iommu", "ich9-usb-uhci1", "usb-kbd", "pcnet,romfile="];
    server.qemu = devices.iter().flat_map(|it| ["-device", it]).map(str::to_owned).collect();
    let mut site = beside_a_node(env, test, server)?;
    let cmdline = "console=ttyS0 quelea.state=format:auto";
    site.build("boot", RACK, cmdline)?;
    netboot(&mut site, 1, "boot", "")?;
    site.await_node(1, |node| node["boot_state"] == "disk")?;
    run_pod(&mut site, 1)?;
    for text in ["Intel(R) Virtualization Technology for Directed I/O", "QEMU USB Keyboard"] {
        site.await_text("console n2", text, true)?;
    }

    // Only the second network card lacks its driver.
    site.await_text("node n2", "quelea boot build --module pcnet32", true)?;
    let said = site.sh("quelea node n2")?;
    ensure!(!said.contains("USB controller") && !said.contains("storage device"), "{said}");
    site.build("mended", &format!("{RACK} --module pcnet32"), cmdline)?;
    site.sh("quelea upgrade n2 --boot mended")?;
    eventually(seconds(120), "the card has its driver", || {
        let said = site.sh("sleep 1; quelea node n2")?;
        ensure!(said.contains("pcnet32") && !said.contains("no driver"), "{said}");
        Ok(())
    })?;
    site.refuses("upgrade n2 --boot boot", "module pcnet32")?;
    Ok(site.passed(Vec::new()))
}
