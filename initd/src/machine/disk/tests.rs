//! Tests against images made by the real tools.

use super::*;
use abi::boot::FORMAT_BYTES_MIN;
use proptest::prelude::*;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

/// The sbin directories are not in every user's `PATH`.
fn tool(name: &str) -> Command {
    skip::unless_installed(&[name]);
    let mut command = Command::new(name);
    command.env("PATH", "/usr/sbin:/sbin:/usr/bin:/bin");
    command
}

/// A sparse file that is removed.
struct Image {
    path: PathBuf,
    file: File,
}

impl Image {
    fn new(name: &str, mib: u64) -> Self {
        let path = std::env::temp_dir().join(format!("quelea-disk-{name}-{}", std::process::id()));
        let file = File::options().read(true).write(true).create(true).truncate(true).open(&path);
        let file = file.expect("create");
        file.set_len(mib << 20).expect("size");
        Self { path, file }
    }

    fn bytes(&self) -> u64 {
        self.file.metadata().expect("size").len()
    }

    /// Runs a program with the image as its last argument.
    fn run(&self, words: &[&str]) -> String {
        let out = tool(words[0]).args(&words[1..]).arg(&self.path).output();
        let out = out.unwrap_or_else(|e| panic!("{}: {e}; apt-get install it", words[0]));
        let text = String::from_utf8_lossy(&out.stdout).into_owned()
            + &String::from_utf8_lossy(&out.stderr);
        assert!(out.status.success(), "{words:?}: {text}");
        text
    }

    fn ours(name: &str, mib: u64) -> Self {
        let image = Self::new(name, mib);
        image.run(&["mkfs.ext4", "-q", "-F", "-L", LABEL]);
        image
    }

    fn content(&self) -> Content {
        scan::content(&self.path, self.bytes())
    }

    fn words(&self) -> String {
        match self.content() {
            Content::Other(what) => what,
            Content::Ext(SuperblockProbe::Broken(why)) => why.to_string(),
            other => panic!("{other:?}"),
        }
    }

    fn put(&self, at: u64, bytes: &[u8]) {
        self.file.write_all_at(bytes, at).expect("write");
    }
}

impl Drop for Image {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.path);
    }
}

#[test]
fn a_blank_disk_is_blank_and_one_byte_at_either_end_is_not() {
    let image = Image::new("blank", 4);
    assert_eq!(image.content(), Content::Blank);
    // Old data in the middle does not count, as long as both ends are blank.
    image.put(2 << 20, b"old");
    assert_eq!(image.content(), Content::Blank);
    image.put((4 << 20) - 1, b"x");
    assert_eq!(image.words(), "data in an unknown format");
    let image = Image::new("blank-tiny", 0);
    image.file.set_len(512).expect("size");
    assert_eq!(image.content(), Content::Blank);
    assert!(
        matches!(scan::content(&image.path, 4096), Content::Unreadable(_)),
        "shorter than told"
    );
}

#[test]
fn foreign_file_systems_and_partition_tables_are_recognised() {
    let image = Image::new("vfat", 64);
    image.run(&["mkfs.vfat"]);
    assert_eq!(image.words(), "a FAT file system");
    let image = Image::new("xfs", 320);
    image.run(&["mkfs.xfs", "-q"]);
    assert_eq!(image.words(), "an XFS file system");
    let image = Image::new("swap", 4);
    image.run(&["mkswap"]);
    assert_eq!(image.words(), "swap space");
    for (label, what) in [("gpt", "a GPT"), ("msdos", "an MBR")] {
        let image = Image::new(label, 8);
        let path = image.path.to_str().expect("path").to_owned();
        let made = tool("parted").args(["-s", &path, "mklabel", label]).output();
        assert!(made.expect("parted").status.success());
        assert_eq!(image.words(), what);
        if label == "gpt" {
            image.put(0, &[0; 1 << 20]);
            assert_eq!(image.words(), "a backup GPT partition table");
        }
    }
}

#[test]
fn a_foreign_label_is_not_a_state_disk() {
    let image = Image::new("other", 16);
    image.run(&["mkfs.ext4", "-q", "-F", "-L", "quelea-stat"]);
    assert_eq!(image.content(), Content::Ext(SuperblockProbe::Other("quelea-stat".into())));
    let image = Image::new("unlabelled", 16);
    image.run(&["mkfs.ext4", "-q", "-F"]);
    assert_eq!(image.content(), Content::Ext(SuperblockProbe::Other(String::new())));
}

#[test]
fn a_state_disk_is_recognised_even_if_damaged() {
    let image = Image::ours("ours", 256);
    let Content::Ext(SuperblockProbe::Ours(superblock)) = image.content() else {
        panic!("{:?}", image.content())
    };
    assert_eq!((superblock.bytes, superblock.replay), (256 << 20, false));

    image.file.set_len(200 << 20).expect("cut");
    assert!(
        image.words().contains("larger than the device (209715200 bytes)"),
        "{}",
        image.words()
    );
    image.file.set_len(256 << 20).expect("size");

    let mut block = [0; ext4::BYTES];
    image.file.read_exact_at(&mut block, ext4::OFFSET as u64).expect("read");
    // Flips a bit in the count of free blocks.
    image.put(1024 + 0x0c, &[block[0x0c] ^ 1]);
    assert!(image.words().contains("wrong checksum"), "{}", image.words());
    image.put(1024, &block);
    image.put(1024 + 0x38, &[0, 0]);
    assert!(image.words().contains("no magic"), "{}", image.words());
    // With the start overwritten the disk looks blank, but the backup superblock gives it away.
    image.put(0, &[0; 1 << 20]);
    assert!(image.words().contains("a backup exists"), "{}", image.words());
}

#[test]
fn errors_an_open_journal_and_a_missing_one_are_told_apart() {
    let image = Image::ours("errors", 64);
    // debugfs sets the error state as the kernel would, and updates the checksum.
    image.run(&["debugfs", "-w", "-R", "set_super_value state 3"]);
    assert!(image.words().contains("the kernel has found errors"), "{}", image.words());
    let image = Image::ours("error-count", 64);
    image.run(&["debugfs", "-w", "-R", "set_super_value error_count 2"]);
    assert!(image.words().contains("the kernel has found errors"), "{}", image.words());
    let image = Image::ours("dirty", 64);
    image.run(&["debugfs", "-w", "-R", "feature needs_recovery"]);
    assert!(matches!(
        image.content(),
        Content::Ext(SuperblockProbe::Ours(Superblock { replay: true, .. }))
    ));
    let image = Image::new("no-journal", 64);
    image.run(&["mkfs.ext4", "-q", "-F", "-L", LABEL, "-O", "^has_journal"]);
    assert!(image.words().contains("no journal"), "{}", image.words());
}

#[test]
fn the_template_is_a_clean_file_system_with_its_own_identity() {
    for quota in [false, true] {
        template_is_whole(quota);
    }
}

fn template_is_whole(quota: bool) {
    let image = Image::new("template", 300);
    // Stale data in the middle of the disk.
    image.put(2 << 20, &vec![0xa5; 60 << 20]);
    let (uuid, seed) = ([0x11; 16], [0x22; 16]);
    template::write((&image.file, 0), quota, LABEL, uuid, seed).expect("write");
    let Content::Ext(SuperblockProbe::Ours(superblock)) = image.content() else {
        panic!("{:?}", image.content())
    };
    assert_eq!((superblock.bytes, superblock.replay), (FORMAT_BYTES_MIN, false));
    assert_eq!(superblock.quota, quota);
    image.run(&["e2fsck", "-f", "-n"]);
    let text = image.run(&["dumpe2fs", "-h"]);
    assert!(
        text.contains("Filesystem UUID:          11111111-1111-1111-1111-111111111111"),
        "{text}"
    );
    assert!(text.contains("22222222-2222-2222-2222-222222222222"), "{text}");
    assert!(text.contains("Total journal size:       32M"), "{text}");
    // It also stays consistent when resize2fs grows it.
    let grown = tool("resize2fs").arg(&image.path).output().expect("resize2fs");
    assert!(grown.status.success(), "{}", String::from_utf8_lossy(&grown.stderr));
    image.run(&["e2fsck", "-f", "-n"]);
}

#[test]
fn a_format_cut_before_its_end_leaves_a_blank_disk() {
    // Everything but the last write, which is the head.
    let image = Image::new("cut", 300);
    template::write((&image.file, 0), true, LABEL, [1; 16], [2; 16]).expect("write");
    image.put(0, &[0; 1 << 20]);
    assert_eq!(image.content(), Content::Blank);
}

/// An image attached as a loop device, in this thread's own mount namespace with an empty /run.
struct Loop {
    name: String,
}

impl Loop {
    fn new(image: &Image, options: &[&str]) -> Self {
        let out = tool("losetup")
            .args(["--find", "--show"])
            .args(options)
            .arg(&image.path)
            .output()
            .expect("losetup");
        assert!(out.status.success(), "{}", String::from_utf8_lossy(&out.stderr));
        let path = String::from_utf8_lossy(&out.stdout).trim().to_owned();
        Self { name: path.strip_prefix("/dev/").expect("a device").to_owned() }
    }

    fn candidate(&self) -> Candidate {
        let names = scan::names(Some("loop"));
        assert!(names.contains(&self.name), "{names:?}");
        scan::candidate(&self.name, &names).expect("a disk")
    }

    fn mount(&self) -> Result<(Superblock, OwnedFd), String> {
        mount(&self.name, STAGE).map_err(|error| error.to_string())
    }
}

impl Drop for Loop {
    fn drop(&mut self) {
        let _ = rustix::mount::unmount(STAGE, UnmountFlags::DETACH);
        let _ = tool("losetup").arg("-d").arg(format!("/dev/{}", self.name)).status();
    }
}

fn unmount() {
    rustix::mount::unmount(STAGE, UnmountFlags::empty()).expect("unmount");
}

/// Runs the test on a thread with its own mount namespace, or skips it without root.
fn apart(test: &str, run: impl FnOnce() + Send + 'static) {
    if !rustix::process::geteuid().is_root() {
        skip::because(test, "needs root");
        return;
    }
    let thread = std::thread::spawn(|| {
        use rustix::mount::{MountPropagationFlags, mount_change};
        use rustix::thread::UnshareFlags;
        // SAFETY: a fresh thread that shares no file system state that matters, and ends here.
        #[allow(unsafe_code)]
        unsafe { rustix::thread::unshare_unsafe(UnshareFlags::NEWNS | UnshareFlags::FS) }
            .expect("unshare");
        let private = MountPropagationFlags::PRIVATE | MountPropagationFlags::REC;
        mount_change("/", private).expect("private");
        rustix::mount::mount("tmpfs", "/run", "tmpfs", MountFlags::empty(), None).expect("run");
        run();
    });
    thread.join().expect("the test");
}

#[test]
fn a_blank_disk_is_formatted_grown_and_keeps_what_is_written() {
    apart("state_disk_life", || {
        let image = Image::new("life", 300);
        let device = Loop::new(&image, &[]);
        let devices = [device.candidate()];
        assert_eq!((devices[0].content.clone(), devices[0].whole), (Content::Blank, true));
        let wish = Wish::Format(Selector::Name(device.name.clone()));
        assert_eq!(choose(&wish, &devices, true), Decision::Format(device.name.clone()));
        format(&device.name).expect("format");
        let (superblock, root) = device.mount().expect("mount");
        assert_eq!(superblock.bytes, FORMAT_BYTES_MIN);
        grow(&device.name, &superblock, root);
        let mib = |stat: rustix::fs::StatVfs| (stat.f_blocks * stat.f_frsize) >> 20;
        // Resizing needs CAP_SYS_RESOURCE, which a container that runs this may lack; `qemu-tests`
        // has it.
        let grows = may_resize();
        let size = || mib(rustix::fs::statvfs(STAGE).expect("statvfs"));
        assert!(!grows || size() > 240, "{}", size());
        std::fs::write(Path::new(STAGE).join("kept"), "kept").expect("write");
        unmount();

        image.file.set_len(1 << 30).expect("a larger disk");
        let path = format!("/dev/{}", device.name);
        assert!(tool("losetup").args(["-c", &path]).status().expect("losetup").success());
        assert_eq!(
            choose(&Wish::Auto, &[device.candidate()], false),
            Decision::Mount(device.name.clone())
        );
        let (superblock, root) = device.mount().expect("mount");
        assert_eq!(superblock.bytes >> 20, if grows { 300 } else { 128 });
        grow(&device.name, &superblock, root);
        assert!(!grows || size() > 900, "{}", size());
        assert_eq!(std::fs::read(Path::new(STAGE).join("kept")).expect("read"), b"kept");
        // As a last line of defence, the kernel refuses to format a disk that is in use.
        assert_eq!(format(&device.name).expect_err("busy").raw_os_error(), Some(libc::EBUSY));
        unmount();
        drop(device);
        image.run(&["e2fsck", "-f", "-n"]);
    });
}

/// CAP_SYS_RESOURCE is bit 24.
fn may_resize() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").expect("status");
    let line = status.lines().find_map(|l| l.strip_prefix("CapEff:")).expect("CapEff");
    let may = u64::from_str_radix(line.trim(), 16).expect("hex") >> 24 & 1 == 1;
    if !may {
        skip::listed("the growing", skip::KnownGap::Growing, "no CAP_SYS_RESOURCE");
    }
    may
}

#[test]
fn a_disk_that_lost_its_power_is_replayed() {
    apart("state_disk_replay", || {
        let image = Image::ours("power", 64);
        let device = Loop::new(&image, &[]);
        let (_, root) = device.mount().expect("mount");
        let path = Path::new(STAGE).join("synced");
        std::fs::write(&path, "synced").expect("write");
        File::open(&path).expect("open").sync_all().expect("sync");
        // A copy of the mounted disk is what a power cut would leave.
        let copy = Image::new("power-copy", 64);
        std::fs::copy(&image.path, &copy.path).expect("copy");
        drop(root);
        unmount();
        let device = Loop::new(&copy, &[]);
        let Content::Ext(SuperblockProbe::Ours(superblock)) = device.candidate().content else {
            panic!()
        };
        assert!(superblock.replay, "it was mounted");
        let _root = device.mount().expect("mount");
        assert_eq!(std::fs::read(Path::new(STAGE).join("synced")).expect("read"), b"synced");
    });
}

#[test]
fn full_damaged_and_read_only_disks_are_refused_with_their_names() {
    apart("state_disk_bad", || {
        let image = Image::ours("full", 64);
        let device = Loop::new(&image, &[]);
        let (_, root) = device.mount().expect("mount");
        let file = File::create(Path::new(STAGE).join("all")).expect("create");
        let chunk = vec![1; 1 << 16];
        while std::io::Write::write_all(&mut &file, &chunk).is_ok() {}
        while std::io::Write::write_all(&mut &file, &chunk[..512]).is_ok() {}
        file.sync_all().expect("sync");
        drop((file, root));
        unmount();
        let why = device.mount().expect_err("full");
        assert!(why.starts_with(&format!("state disk {} is full", device.name)), "{why}");
        drop(device);

        // The group descriptors are gone but the superblock is intact, which only the kernel
        // detects.
        let image = Image::ours("descriptors", 256);
        let block = if let Content::Ext(SuperblockProbe::Ours(s)) = image.content() {
            s.block_bytes
        } else {
            0
        };
        image.put(u64::from(block.max(2048)), &[0; 1024]);
        let device = Loop::new(&image, &[]);
        let why = device.mount().expect_err("damaged");
        assert!(why.starts_with(&format!("cannot mount state disk {}: ", device.name)), "{why}");
        drop(device);

        let image = Image::ours("read-only", 64);
        let device = Loop::new(&image, &["--read-only"]);
        let why = refused(&Wish::Auto, &[device.candidate()]);
        assert_eq!(why, format!("state disk {} is read-only", device.name));
    });
}

fn disk(name: &str, content: Content) -> Candidate {
    Candidate {
        name: name.into(),
        serial: Some(format!("S-{name}")),
        bytes: 1 << 30,
        read_only: false,
        whole: true,
        partitions: 0,
        parent: None,
        content,
    }
}

fn good() -> Content {
    let superblock = Superblock {
        bytes: 1 << 30,
        block_bytes: 4096,
        label: LABEL.into(),
        quota: false,
        replay: false,
    };
    Content::Ext(SuperblockProbe::Ours(superblock))
}

fn refused(wish: &Wish, devices: &[Candidate]) -> String {
    match choose(wish, devices, true) {
        Decision::Refuse(why) => why.to_string(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn the_labelled_disk_is_taken_and_only_if_it_is_good() {
    let ours = disk("vdb", good());
    let devices = [disk("vda", Content::Blank), ours.clone()];
    for wish in [Wish::Auto, Wish::Disk, Wish::Format(Selector::Only(0))] {
        assert_eq!(choose(&wish, &devices, false), Decision::Mount("vdb".into()));
    }
    assert_eq!(choose(&Wish::Memory, &devices, true), Decision::Memory);
    let read_only = Candidate { read_only: true, ..ours.clone() };
    assert_eq!(refused(&Wish::Auto, &[read_only]), "state disk vdb is read-only");
    let parts = Candidate { partitions: 2, ..ours.clone() };
    assert!(refused(&Wish::Auto, &[parts]).contains("2 partitions"));
    let broken = disk("vda", Content::Ext(SuperblockProbe::Broken(Damage::Checksum)));
    assert_eq!(
        refused(&Wish::Auto, std::slice::from_ref(&broken)),
        "state disk vda: the ext4 superblock is damaged: wrong checksum; run \
         `quelea node disk repair NODE`"
    );
    let two = refused(&Wish::Format(Selector::Only(0)), &[broken, ours]);
    assert!(two.starts_with("disks vda, vdb are all labelled quelea-state, so none is used"));
}

#[test]
fn an_expected_disk_is_waited_for_and_an_unexpected_one_is_not() {
    let devices = [disk("vda", Content::Other("a GPT".into()))];
    assert_eq!(choose(&Wish::Auto, &devices, true), Decision::Memory);
    assert_eq!(choose(&Wish::Auto, &devices, false), Decision::Wait);
    assert_eq!(choose(&Wish::Disk, &devices, false), Decision::Wait);
    assert_eq!(
        refused(&Wish::Disk, &devices),
        "no disk is labelled quelea-state: disk vda holds a GPT"
    );
    assert!(refused(&Wish::Disk, &[]).ends_with("the machine has no disks"));
}

#[test]
fn only_a_blank_disk_that_was_meant_is_formatted() {
    let format = |text: &str| Wish::parse(text).expect("a wish");
    let gpt = disk("vda", Content::Other("a GPT".into()));
    let other = disk("vdc", Content::Ext(SuperblockProbe::Other("data".into())));
    let blank = disk("vdb", Content::Blank);
    let devices = [gpt.clone(), blank.clone(), other.clone()];
    for text in ["format:auto", "format:vdb", "format:serial:S-vdb", "format:min:1G"] {
        assert_eq!(choose(&format(text), &devices, false), Decision::Wait, "{text}");
        assert_eq!(choose(&format(text), &devices, true), Decision::Format("vdb".into()), "{text}");
    }
    assert!(refused(&format("format:vda"), &devices).contains("not blank: disk vda holds a GPT"));
    let why = refused(&format("format:vdc"), &devices);
    assert!(why.contains("vdc holds an ext file system labelled \"data\""), "{why}");
    assert!(refused(&format("format:vdz"), &devices).contains("no disk is named vdz"));
    assert!(refused(&format("format:min:2G"), &devices).contains("no blank disk of 2048 MiB"));
    let second = Candidate { name: "vdd".into(), ..blank.clone() };
    let why = refused(&format("format:auto"), &[blank.clone(), second.clone()]);
    assert_eq!(
        why,
        "nothing was formatted: disks vdb, vdd are all blank: name one with \
         quelea.state=format:NAME"
    );
    let why = refused(&format("format:serial:S-vdb"), &[blank.clone(), second]);
    assert!(why.contains("more than one disk has the serial number"), "{why}");
    for unfit in [
        Candidate { read_only: true, ..blank.clone() },
        Candidate { bytes: FORMAT_BYTES_MIN - 1, ..blank.clone() },
        Candidate { partitions: 1, ..blank.clone() },
        Candidate { content: Content::Unreadable("I/O error".into()), ..blank.clone() },
    ] {
        let devices = [unfit];
        assert!(refused(&format("format:vdb"), &devices).starts_with("nothing was formatted"));
        assert!(refused(&format("format:auto"), &devices).starts_with("nothing was formatted"));
    }
    // A partition is formatted only if it is selected by name.
    let part = Candidate { whole: false, ..blank };
    let devices = [part];
    assert_eq!(choose(&format("format:vdb"), &devices, true), Decision::Format("vdb".into()));
    assert!(refused(&format("format:auto"), &devices).contains("no blank disk"));
}

#[test]
fn parses_the_state_setting() {
    assert_eq!(Wish::parse("disk"), Ok(Wish::Disk));
    let min = |n| Ok(Wish::Format(Selector::Only(n)));
    assert_eq!(Wish::parse("format:min:2T"), min(2 << 40));
    assert_eq!(Wish::parse("format:min:200GiB"), min(200 << 30));
    assert_eq!(Wish::parse("format:min:1M"), min(FORMAT_BYTES_MIN));
    for bad in [
        "",
        "ram",
        "format",
        "format:",
        "format:a/b",
        "format:min:G",
        "format:min:5",
        "format:size:5G",
        "format:serial:",
    ] {
        assert!(Wish::parse(bad).is_err(), "{bad}");
    }
    for text in ["auto", "memory", "disk", "format:vda", "format:serial:A1", "format:min:200M"] {
        let wish = Wish::parse(text).expect("a wish");
        assert_eq!(Wish::parse(&super::text(&wish)), Ok(wish), "{text}");
    }
}

proptest! {
    #[test]
    fn any_bytes_are_a_superblock_or_not(
        at in prop::collection::vec((0usize..1024, any::<u8>()), 0..40),
        device in any::<u64>(),
    ) {
        let image = include_bytes!("template.bin");
        let mut block = vec![0; ext4::BYTES];
        let len = image.len().min(512);
        block[..len].copy_from_slice(&image[..len]);
        block[0x38..0x3a].copy_from_slice(&0xEF53u16.to_le_bytes());
        block[0x78..0x84].copy_from_slice(LABEL.as_bytes());
        for (at, byte) in at {
            block[at] = byte;
        }
        let _ = ext4::parse(&block, device);
        let _ = ext4::parse(&block[..block.len() / 2], device);
    }

    #[test]
    fn a_disk_with_content_is_never_formatted(
        kinds in prop::collection::vec((0u8..6, any::<bool>(), any::<bool>(), 0usize..2), 0..5),
        which in 0usize..6,
        settled in any::<bool>(),
    ) {
        let devices: Vec<Candidate> = kinds.iter().enumerate().map(|(n, (kind, ro, whole, parts))| {
            let content = match kind {
                0 | 1 => Content::Blank,
                2 => good(),
                3 => Content::Ext(SuperblockProbe::Other("x".into())),
                4 => Content::Other("a GPT".into()),
                _ => Content::Ext(SuperblockProbe::Broken(Damage::Magic)),
            };
            let name = format!("vd{n}");
            Candidate { read_only: *ro, whole: *whole, partitions: *parts, ..disk(&name, content) }
        }).collect();
        let wishes = ["auto", "memory", "disk", "format:auto", "format:vd0", "format:serial:S-vd1"];
        let wish = Wish::parse(wishes[which]).expect("a wish");
        match choose(&wish, &devices, settled) {
            Decision::Format(name) => {
                let one = devices.iter().find(|c| c.name == name).expect("there");
                prop_assert!(settled && one.content == Content::Blank && one.partitions == 0 && !one.read_only);
                let labelled = |c: &Candidate| matches!(c.content, Content::Ext(SuperblockProbe::Ours(_) | SuperblockProbe::Broken(_)));
                prop_assert!(!devices.iter().any(labelled));
            }
            Decision::Mount(name) => {
                let one = devices.iter().find(|c| c.name == name).expect("there");
                prop_assert!(matches!(one.content, Content::Ext(SuperblockProbe::Ours(_))) && !one.read_only);
            }
            _ => {}
        }
    }
}

#[test]
fn detects_controllers_that_are_still_scanning() {
    let sys = std::env::temp_dir().join(format!("quelea-searching-{}", std::process::id()));
    let dir = |path: &str| std::fs::create_dir_all(sys.join(path)).expect("dir");
    let file = |path: &str, text: &str| std::fs::write(sys.join(path), text).expect("file");
    let searching = || super::scan::searching(&sys);
    assert!(searching().is_empty(), "a machine without any");
    dir("class/scsi_host");
    let host = |number: u32, parent: &str, driver: &str| {
        let name = format!("host{number}");
        let at = format!("devices/{parent}/{name}");
        dir(&format!("{at}/scsi_host/{name}"));
        file(&format!("{at}/scsi_host/{name}/proc_name"), &format!("{driver}\n"));
        let to = sys.join(&at);
        std::os::unix::fs::symlink(&to, to.join(format!("scsi_host/{name}/device"))).expect("link");
        let class = sys.join(format!("class/scsi_host/{name}"));
        std::os::unix::fs::symlink(to.join("scsi_host").join(&name), class).expect("link");
    };
    // A SATA controller has finished scanning once its driver is loaded.
    host(0, "pci0/0000:00:1f.2/ata1", "ahci");
    assert!(searching().is_empty());
    host(2, "pci0/0000:00:03.0/virtio1", "virtio_scsi");
    dir("bus/usb/devices/1-1:1.0");
    file("bus/usb/devices/1-1:1.0/bInterfaceClass", "08\n");
    dir("bus/usb/devices/1-2:1.0");
    file("bus/usb/devices/1-2:1.0/bInterfaceClass", "03\n");
    assert_eq!(searching(), ["host2 (virtio_scsi)", "usb 1-1:1.0"]);
    let unit = "devices/pci0/0000:00:03.0/virtio1/host2/target2:0:0/2:0:0:0";
    dir(unit);
    file(&format!("{unit}/type"), "0\n");
    dir("bus/usb/devices/1-1:1.0/host3");
    assert_eq!(searching(), ["host2 (virtio_scsi)"], "its driver is not there yet");
    dir(&format!("{unit}/block/sda"));
    assert!(searching().is_empty());
    host(4, "pci0/0000:00:04.0", "mpt3sas");
    dir("devices/pci0/0000:00:04.0/host4/target4:0:0/4:0:0:0");
    file("devices/pci0/0000:00:04.0/host4/target4:0:0/4:0:0:0/type", "13\n");
    assert!(searching().is_empty(), "an enclosure is no disk");
    std::fs::remove_dir_all(&sys).expect("remove");
}
