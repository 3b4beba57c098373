//! What `cargo xtask bench image` runs next to other tools, each in a process of its own.
//!
//! ```text
//! image import LAYOUT STORE          imports, and does nothing else
//! image large LAYOUT                 makes an image with one layer of 367 MB, 213 MB gzipped
//! image many FILES LAYOUT            makes an image with so many small files
//! image measure PROGRAM ARGUMENT…    {"wall_s","cpu_s","peak_mib"} of a program
//! image start LAYOUT DIR UNPACKED    compares the mounted layers with a plain directory: Python's
//!                                    cold start, the page cache of two containers, and the files
//! ```

#![allow(clippy::unwrap_used)]
#![allow(unsafe_code)]

use std::ffi::OsString;
use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Instant;

use imagefs::{Digest, Mounts, PackOptions, Store, Upper, pack};

fn main() {
    let args: Vec<OsString> = std::env::args_os().skip(1).collect();
    let path = |i: usize| Path::new(&args[i]);
    match args[0].to_str().unwrap() {
        "import" => {
            let store = Store::open(path(2)).unwrap().with_sandbox(|| {
                let mut command = std::process::Command::new("/proc/self/exe");
                command.arg("decompress");
                command
            });
            store.import(path(1), None, &mut |_| {}).unwrap();
        }
        "decompress" => {
            let job: Vec<String> = std::env::args().skip(2).collect();
            imagefs::sandbox_main(&job, || Ok(())).unwrap();
        }
        "large" => {
            let tree = path(1).with_extension("tree");
            make_tree(&tree, 350);
            let options = PackOptions { reference: "large".into(), ..PackOptions::default() };
            pack(&tree, path(1), &options).unwrap();
            fs::remove_dir_all(tree).unwrap();
        }
        "many" => many(args[1].to_str().unwrap().parse().unwrap(), path(2)),
        "measure" => measure(&args[1..]),
        "start" => start(path(1), path(2), path(3)),
        other => panic!("no {other}"),
    }
}

/// Files of 1 KiB to 4 MiB, about half compressible, the same every time.
fn make_tree(tree: &Path, mib: usize) {
    let mut state = 0x9e37_79b9_7f4a_7c15u64;
    let mut random = move || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state
    };
    let (mut left, mut n) = (mib << 20, 0);
    while left > 0 {
        let len = ((1 << 10) << (random() % 13)).min(left);
        let dir = tree.join(format!("d{}/e{}", n % 37, n % 11));
        fs::create_dir_all(&dir).unwrap();
        let mut data = Vec::with_capacity(len);
        while data.len() < len {
            // Eight random bytes, then eight that repeat: gzip gets it to about half.
            data.write_all(&random().to_le_bytes()).unwrap();
            data.write_all(b"quelea!\n").unwrap();
        }
        data.truncate(len);
        fs::write(dir.join(format!("f{n}")), data).unwrap();
        left -= len;
        n += 1;
    }
}

/// An OCI layout whose one layer is a tar of files of 100 bytes, 100 in a directory.
fn many(files: u32, layout: &Path) {
    let mut tar = tar::Builder::new(Vec::new());
    for n in 0..files {
        let mut header = tar::Header::new_ustar();
        let path = format!("srv/d{}/e{}/file-{n}.txt", n / 10_000, n / 100);
        header.set_size(100);
        header.set_mode(0o644);
        tar.append_data(&mut header, path, &[b'x'; 100][..]).unwrap();
    }
    let tar = tar.into_inner().unwrap();
    let layer = Digest::of(&tar);
    let blobs = layout.join("blobs/sha256");
    fs::create_dir_all(&blobs).unwrap();
    let put = |bytes: &[u8]| {
        let digest = Digest::of(bytes);
        fs::write(blobs.join(digest.hex()), bytes).unwrap();
        digest
    };
    put(&tar);
    let config = format!(
        r#"{{"architecture":"amd64","os":"linux","config":{{}},"rootfs":{{"type":"layers","diff_ids":["{layer}"]}}}}"#
    );
    let config = (put(config.as_bytes()), config.len());
    let oci = "application/vnd.oci.image";
    let manifest = format!(
        r#"{{"schemaVersion":2,"config":{{"mediaType":"{oci}.config.v1+json","digest":"{}","size":{}}},"layers":[{{"mediaType":"{oci}.layer.v1.tar","digest":"{layer}","size":{}}}]}}"#,
        config.0,
        config.1,
        tar.len()
    );
    let index = format!(
        r#"{{"schemaVersion":2,"manifests":[{{"mediaType":"{oci}.manifest.v1+json","digest":"{}","size":{},"annotations":{{"org.opencontainers.image.ref.name":"many:{files}"}}}}]}}"#,
        put(manifest.as_bytes()),
        manifest.len()
    );
    fs::write(layout.join("index.json"), index).unwrap();
    fs::write(layout.join("oci-layout"), r#"{"imageLayoutVersion":"1.0.0"}"#).unwrap();
}

fn measure(command: &[OsString]) {
    let start = Instant::now();
    let mut program = Command::new(&command[0]);
    let status = program.args(&command[1..]).stdout(Stdio::null()).status().unwrap();
    let wall_s = start.elapsed().as_secs_f64();
    assert!(status.success(), "{command:?}: {status}");
    let mut usage = std::mem::MaybeUninit::<libc::rusage>::zeroed();
    // SAFETY: getrusage(2) fills the struct it is given, which is zeroed before and plain numbers
    // throughout.
    let usage = unsafe {
        libc::getrusage(libc::RUSAGE_CHILDREN, usage.as_mut_ptr());
        usage.assume_init()
    };
    let seconds = |t: libc::timeval| t.tv_sec as f64 + t.tv_usec as f64 / 1e6;
    let cpu_s = seconds(usage.ru_utime) + seconds(usage.ru_stime);
    let peak_mib = usage.ru_maxrss as f64 / 1024.0;
    println!(r#"{{"wall_s":{wall_s:.3},"cpu_s":{cpu_s:.3},"peak_mib":{peak_mib:.1}}}"#);
}

/// Starts that are compared.
const STARTS: usize = 15;

/// What differs between two trees: kind, mode, owner, time, links, devices, extended attributes,
/// content.
fn differences(one: &Path, two: &Path, path: &str, found: &mut Vec<String>) -> usize {
    use std::os::unix::fs::MetadataExt as _;
    // Each container has a file of its own there, put into this directory as it was assembled.
    if path == "etc/hosts" {
        return 0;
    }
    let (a, b) = (one.join(path), two.join(path));
    let (Ok(m), Ok(n)) = (fs::symlink_metadata(&a), fs::symlink_metadata(&b)) else {
        found.push(format!("{path}: in one of them alone"));
        return 1;
    };
    let of = |m: &fs::Metadata| {
        // The size of a directory and its links are its file system's affair.
        let (size, links) = if m.is_dir() { (0, 0) } else { (m.size(), m.nlink()) };
        let time = (m.mtime(), m.mtime_nsec());
        (m.mode(), m.uid(), m.gid(), m.rdev(), time, size, links)
    };
    if of(&m) != of(&n) && path != "etc" {
        found.push(format!("{path}: {:?} and {:?}", of(&m), of(&n)));
    }
    let xattrs = |path: &Path| {
        let mut names = vec![0; 64 << 10];
        let length = rustix::fs::llistxattr(path, &mut names[..]).unwrap_or(0);
        let names = names[..length].split(|b| *b == 0).filter(|n| !n.is_empty());
        let names = names.filter(|n| !n.starts_with(b"trusted.overlay."));
        let mut all: Vec<(Vec<u8>, Vec<u8>)> = names
            .map(|name| {
                let mut value = vec![0; 64 << 10];
                let length = rustix::fs::lgetxattr(path, name, &mut value[..]).unwrap_or(0);
                (name.to_vec(), value[..length].to_vec())
            })
            .collect();
        all.sort();
        all
    };
    if xattrs(&a) != xattrs(&b) {
        found.push(format!("{path}: extended attributes"));
    }
    if m.is_symlink() && fs::read_link(&a).unwrap() != fs::read_link(&b).unwrap() {
        found.push(format!("{path}: another target"));
    }
    if m.is_file() && fs::read(&a).unwrap() != fs::read(&b).unwrap() {
        found.push(format!("{path}: other bytes"));
    }
    if !m.is_dir() || !n.is_dir() {
        return 1;
    }
    let names = |dir: &Path| -> Vec<String> {
        fs::read_dir(dir).unwrap().map(|e| e.unwrap().file_name().into_string().unwrap()).collect()
    };
    let all: compact::BTreeSet<String> = names(&a).into_iter().chain(names(&b)).collect();
    let below =
        |name: &String| if path.is_empty() { name.clone() } else { format!("{path}/{name}") };
    1 + all.iter().map(|name| differences(one, two, &below(name), found)).sum::<usize>()
}

fn start(layout: &Path, dir: &Path, unpacked: &Path) {
    // SAFETY: unshare(CLONE_NEWNS) touches no memory; it gives this thread its own mount namespace.
    assert_eq!(unsafe { libc::unshare(libc::CLONE_NEWNS) }, 0, "needs root");
    use rustix::mount::{MountPropagationFlags, mount_change};
    mount_change("/", MountPropagationFlags::PRIVATE | MountPropagationFlags::REC).unwrap();
    let store = Store::open(dir.join("store")).unwrap();
    let record = store.import(layout, None, &mut |_| {}).unwrap();
    let image = store.resolve(&record.reference).unwrap().unwrap();
    let mut mounts = Mounts::new(dir.join("run")).unwrap();
    let mut root = |name: &str| {
        let upper = Upper::Tmpfs { size_bytes: 64 << 20 };
        mounts.assemble(&store, &image, &dir.join(name), upper, None).unwrap().path
    };
    let (one, two) = (root("one"), root("two"));
    forget();
    let (first, second) = (cached_kib(&one), cached_kib(&two));
    let (mut here, mut there) = (Vec::new(), Vec::new());
    for _ in 0..STARTS {
        for (root, times) in [(one.as_path(), &mut here), (unpacked, &mut there)] {
            forget();
            let start = Instant::now();
            python(root, "").status().unwrap();
            times.push(start.elapsed().as_secs_f64() * 1e3);
        }
    }
    let median = |times: &mut Vec<f64>| {
        times.sort_by(f64::total_cmp);
        times[times.len() / 2]
    };
    let (here, there) = (median(&mut here), median(&mut there));
    let mut found = Vec::new();
    let (files, different) = (differences(&two, unpacked, "", &mut found), found.len());
    found.iter().take(20).for_each(|difference| eprintln!("{difference}"));
    mounts.sweep(&[]).unwrap();
    println!(
        r#"{{"here_ms":{here:.1},"there_ms":{there:.1},"first_kib":{first},"second_kib":{second},"files":{files},"different":{different}}}"#
    );
}

/// Drops the page cache.
fn forget() {
    rustix::fs::sync();
    fs::write("/proc/sys/vm/drop_caches", "3").unwrap();
}

/// Python in a root, after some shell commands.
fn python(root: &Path, first: &str) -> Command {
    let script = format!(
        "{first}exec chroot {} /usr/bin/python3 -B -c 'import json, http.server, sqlite3, ssl'",
        root.display()
    );
    let mut command = Command::new("/bin/sh");
    command.args(["-c", &script]);
    command
}

/// The page cache that is charged to a start in a cgroup of its own.
fn cached_kib(root: &Path) -> u64 {
    let v1 = Path::new("/sys/fs/cgroup/memory");
    let (base, field, unit) = if v1.exists() {
        (v1.to_owned(), "cache ", 1024)
    } else {
        (PathBuf::from("/sys/fs/cgroup"), "file ", 1024)
    };
    let group = base.join(format!("quelea-bench-{}", std::process::id()));
    fs::create_dir(&group).unwrap();
    let join = format!("echo $$ > {}/cgroup.procs; ", group.display());
    let status = python(root, &join).status().unwrap();
    assert!(status.success());
    let stat = fs::read_to_string(group.join("memory.stat")).unwrap();
    let bytes = stat.lines().find_map(|line| line.strip_prefix(field)?.parse::<u64>().ok());
    std::io::stdout().flush().unwrap();
    fs::remove_dir(&group).unwrap();
    bytes.unwrap() / unit
}
