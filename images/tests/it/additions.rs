//! Images with an operator's modules and files, and the ISO. They need the real kernel package.

use crate::closure::{cache, kernel};
use images::{
    Build, BuildOptions, Initramfs, Kernel, Set, firmware::Sources, modinfo::ModInfo, modules::Tree,
};
use std::{
    path::{Path, PathBuf},
    process::Command,
};

/// An ELF file with nothing but a `.modinfo` section of these entries.
fn module(entries: &[&str]) -> Vec<u8> {
    let (names, info) = (b"\0.modinfo\0", entries.join("\0") + "\0");
    let mut elf = [0; 3 * 64];
    let mut put = |at: usize, bytes: &[u8]| elf[at..at + bytes.len()].copy_from_slice(bytes);
    put(0, b"\x7fELF\x02\x01");
    put(0x28, &[64]);
    put(0x3a, &[64, 0, 2]);
    for (header, name, at, len) in [(64, 0, 192, names.len()), (128, 1, 202, info.len())] {
        put(header, &[name]);
        put(header + 0x18, &[at]);
        put(header + 0x20, &len.to_le_bytes());
    }
    [&elf[..], names, info.as_bytes()].concat()
}

fn vermagic(kernel: &Kernel) -> String {
    let tun = kernel.modules.join("kernel/drivers/net/tun.ko.xz");
    format!("vermagic={}", ModInfo::of_file(&tun).expect("tun").vermagic)
}

fn tree(name: &str, files: &[(&str, &[u8])]) -> PathBuf {
    let dir = scratch::temp_dir(name);
    for (path, bytes) in files {
        std::fs::create_dir_all(dir.join(path).parent().expect("parent")).expect("mkdir");
        std::fs::write(dir.join(path), bytes).expect("write");
    }
    dir
}

fn options(modules: &[&str], dirs: &[&Path]) -> BuildOptions {
    BuildOptions {
        modules: modules.iter().map(|name| (*name).to_owned()).collect(),
        added_dirs: dirs.iter().map(|dir| dir.to_path_buf()).collect(),
        no_network_storage: true,
        ..BuildOptions::default()
    }
}

fn image(kernel: &Kernel, options: &BuildOptions) -> images::Result<Initramfs> {
    Initramfs::with_modules_of(options, Set::Qemu, kernel, Path::new("/bin/true"), &[])
}

fn build(out: &Path, options: BuildOptions) -> images::Result<images::BuildReport> {
    let build = Build {
        set: Set::Qemu,
        kernel: None,
        quelead: "/bin/true".into(),
        cache: cache(),
        cmdline: "quelea.label=a=$b".into(),
        authorities: String::new(),
        extra: Vec::new(),
        out: out.into(),
        options,
    };
    build.run()
}

#[test]
fn added_modules_come_with_their_dependencies_and_load_at_boot() {
    let Some(kernel) = kernel("added_modules", Set::Qemu) else { return };
    let magic = vermagic(&kernel);
    let firmware = "firmware=gpu/a.bin\0firmware=gpu/b.bin";
    let gpu = module(&["name=gpu", &magic, "depends=vxlan", "alias=pci:v1*", firmware]);
    let tun = module(&["name=tun", &magic]);
    let files: [(&str, &[u8]); 6] = [
        // DKMS renames the files of modules.
        ("usr/lib/modules/1/updates/dkms/gpu-current.ko", &gpu),
        ("usr/lib/modules/1/modules.dep", b"stale"),
        ("gpu_uvm.ko", &module(&["name=gpu_uvm", &magic, "depends=gpu"])),
        ("tun.ko", &tun),
        ("usr/lib/firmware/gpu/a.bin", b"code"),
        ("etc/cdi/gpu.json", b"{}"),
    ];
    let dir = tree("added-modules", &files);
    std::os::unix::fs::symlink("gpu.json", dir.join("etc/cdi/link")).unwrap();
    let image = image(&kernel, &options(&["vfio-pci", "ext4"], &[&dir])).unwrap();

    for name in ["vfio_pci", "vfio", "gpu", "vxlan", "udp_tunnel"] {
        assert!(image.closure.modules.contains_key(name), "{name} is missing");
    }
    let of_modules =
        |path: &str| image.archive.get(&format!("lib/modules/{}/{path}", image.release));
    assert_eq!(of_modules("updates/gpu.ko"), Some(&gpu[..]));
    assert_eq!(of_modules("updates/tun.ko"), Some(&tun[..]));
    assert_eq!(of_modules("kernel/drivers/net/tun.ko"), None);
    let dep = image.closure.modules_dep();
    assert!(dep.contains("updates/gpu_uvm.ko: updates/gpu.ko kernel/drivers/net/vxlan/"), "{dep}");
    assert!(image.closure.modules_alias().contains("alias pci:v1* gpu\n"));
    let loaded = image.archive.get("etc/modules-load.d/quelea.conf").unwrap();
    assert!(loaded.ends_with(b"\next4\nvfio_pci\ngpu\ngpu_uvm\ntun\n"));

    assert_eq!(image.archive.get("etc/cdi/gpu.json"), Some(&b"{}"[..]));
    assert_eq!(image.archive.get("lib/firmware/gpu/a.bin"), Some(&b"code"[..]));
    assert!(image.archive.paths().any(|path| path == "etc/cdi/link"));
    assert!(!image.archive.paths().any(|path| path.contains("modules/1")));
    assert_eq!(Sources(Vec::new()).missing(&image), [("gpu", vec!["gpu/b.bin"])]);
    std::fs::remove_dir_all(dir).unwrap();
}

#[test]
fn a_bad_addition_is_refused_with_its_cause() {
    let Some(kernel) = kernel("bad_addition", Set::Qemu) else { return };
    let magic = vermagic(&kernel);
    let refused = |options: BuildOptions, text: &str| {
        let error = image(&kernel, &options).map(drop).unwrap_err().to_string();
        assert!(error.contains(text), "{text:?} is not in: {error}");
    };
    let cases: [(&str, &[u8], &str); 11] = [
        ("a.ko", &module(&["name=a", "vermagic=6.1.0 SMP"]), "built for the kernel `6.1.0 SMP`"),
        ("a.ko", &module(&["name=a", &magic, "depends=b"]), "a.ko needs the module b"),
        ("a.ko", &module(&["name=ext4", &magic]), "built into the kernel"),
        ("a.ko", &module(&["name=../a", &magic]), "no valid name"),
        ("a.ko", b"text", "not a 64-bit Linux kernel module"),
        ("a.ko.zst", b"", "decompress it"),
        ("run/cdi/a.json", b"", "mounts a file system over this path"),
        ("etc/quelea/node.toml", b"", "needs this path"),
        ("etc/ssl", b"", "needs this path"),
        ("usr/bin/quelead", b"", "needs this path"),
        ("a\nb", b"", "rename it"),
    ];
    for (path, bytes, text) in cases {
        let dir = tree("bad-addition", &[(path, bytes)]);
        refused(options(&[], &[&dir]), text);
        std::fs::remove_dir_all(dir).unwrap();
    }
    refused(options(&["no_such"], &[]), "--module no_such: Linux 6.12");
    let dir = tree("bad-addition", &[("a", b"")]);
    refused(options(&[], &[&dir, &dir]), "has the same path");
    refused(options(&[], &[&dir.join("a")]), "not a directory");
    let error = build(&dir.join("boot"), options(&[], &[&dir])).unwrap_err().to_string();
    assert!(error.contains("contains the directory of --out"), "{error}");
    std::fs::File::create(dir.join("a")).unwrap().set_len(201 << 20).unwrap();
    refused(options(&[], &[&dir]), "exceed 200 MiB");
    std::fs::remove_file(dir.join("a")).unwrap();
    refused(options(&[], &[&dir]), "has no files");
    std::fs::remove_dir_all(dir).unwrap();
}

#[test]
fn an_optional_module_may_be_missing() {
    use images::modules::Want::{Module, Optional};
    let Some(kernel) = kernel("optional_module", Set::Qemu) else { return };
    let tree = Tree::open(&kernel.modules).unwrap();
    let closure = tree.closure(&[Optional("no_such"), Optional("tun")]).unwrap();
    assert_eq!(Vec::from_iter(closure.modules.keys()), ["tun"]);
    assert!(tree.closure(&[Module("no_such")]).is_err());
}

#[test]
fn a_rebuild_drops_additions_only_when_asked() {
    let Some(_) = kernel("rebuild", Set::Qemu) else { return };
    let (dir, out) = (tree("rebuild-files", &[("etc/a", b"")]), scratch::temp_dir("rebuild-out"));
    let built = build(&out, options(&["vxlan"], &[&dir])).unwrap();
    assert_eq!(built.additions, ["module vxlan", "file /etc/a"]);
    let boot = images::BootDir::open(&out).unwrap();
    assert_eq!(boot.manifest.additions, built.additions);

    let error = build(&out, options(&["vxlan"], &[])).unwrap_err().to_string();
    assert!(error.contains("has file /etc/a, which the new one would lack"), "{error}");
    assert_eq!(images::BootDir::open(&out).unwrap().manifest, boot.manifest);

    build(&out, BuildOptions { drops_additions: true, ..options(&[], &[]) }).unwrap();
    let manifest = images::BootDir::open(&out).unwrap().manifest;
    assert!(manifest.additions.is_empty() && manifest.drops_additions, "{manifest:?}");
    for dir in [dir, out] {
        std::fs::remove_dir_all(dir).unwrap();
    }
}

#[test]
fn the_iso_has_a_uefi_entry_and_the_boot_files() {
    let Some(_) = kernel("iso", Set::Qemu) else { return };
    let out = scratch::temp_dir("iso");
    let built = match build(&out, BuildOptions { iso: true, ..options(&[], &[]) }) {
        Err(why @ images::Error::NoIsoProgram(_)) => return skip::because("iso", why),
        other => other.unwrap(),
    };
    assert!(built.files["boot.iso"] > built.files["vmlinuz"] + built.files["initramfs.cpio"]);
    let script = "xorriso -osirrox on -indev boot.iso -report_el_torito plain -extract / x
        chmod -R u+w x; cmp vmlinuz x/quelea/vmlinuz; cmp initramfs.cpio x/quelea/initramfs.cpio
        mtype -i x/efi.img ::/EFI/BOOT/BOOTX64.EFI | cmp - shimx64.efi; cat x/EFI/debian/grub.cfg";
    let output = Command::new("sh").args(["-ec", script]).current_dir(&out).output().unwrap();
    let said = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{said}{}", String::from_utf8_lossy(&output.stderr));
    assert!(said.contains("UEFI") && said.contains(" 'quelea.label=a=$b'; then"), "{said}");
    std::fs::remove_dir_all(out).unwrap();
}
