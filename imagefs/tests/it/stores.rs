//! The store between processes and nodes: serving, ingesting, pins, garbage, locks.

use std::fs;
use std::io::{Read, Seek, SeekFrom, Write};

use imagefs::{BlobKind, BlobRef, Digest, Error, Store};

use crate::kit::{M, Scratch, fetch, private_mounts, store_with, tar};

fn layer(n: u8, len: usize) -> Vec<u8> {
    let data: Vec<u8> = (0..len).map(|i| (i / 7) as u8 ^ n).collect();
    tar(&[M::File(&format!("f{n}"), &data)])
}

fn names(s: &Scratch, dir: &str) -> Vec<String> {
    let mut v: Vec<_> = fs::read_dir(s.join(dir))
        .unwrap()
        .map(|e| e.unwrap().file_name().into_string().unwrap())
        .collect();
    v.sort();
    v
}

#[test]
fn handles_cross_threads_and_uppers_are_swept() {
    fn both<T: Send + Sync>() {}
    fn send<T: Send>() {}
    both::<Store>();
    both::<imagefs::Pin>();
    send::<imagefs::Ingest>();
    send::<imagefs::Mounts>();
    let s = Scratch::new("uppers");
    let store = Store::open(s.join("store")).unwrap();
    for name in ["a", "b", "../c"] {
        fs::create_dir_all(store.upper_dir(name).join("u")).unwrap();
    }
    assert_eq!(store.sweep_uppers(&[store.upper_dir("a")]).unwrap(), 2);
    assert_eq!(names(&s, "store/up"), ["a"]);
    let mode = std::os::unix::fs::PermissionsExt::mode(
        &fs::metadata(s.join("store")).unwrap().permissions(),
    );
    assert_eq!(mode & 0o777, 0o700);
}

#[test]
fn one_process_at_a_time() {
    let s = Scratch::new("lock");
    let a = Store::open(s.join("store")).unwrap();
    assert!(matches!(Store::open(s.join("store")), Err(Error::StoreInUse { .. })));
    let pin = a.clone();
    drop(a);
    assert!(matches!(Store::open(s.join("store")), Err(Error::StoreInUse { .. })));
    drop(pin);
    Store::open(s.join("store")).unwrap();
}

#[test]
fn ingest_takes_exactly_what_was_announced() {
    let s = Scratch::new("ingest");
    let (one, image) = store_with(&s, &[layer(1, 1000)]);
    let two = Store::open(s.join("two")).unwrap();
    let clean = || names(&s, "two/ingest").is_empty() && names(&s, "two/layers").is_empty();
    for blob in image.record.blobs() {
        let mut bytes = Vec::new();
        one.open_blob(&blob).unwrap().0.read_to_end(&mut bytes).unwrap();
        assert_eq!(Digest::of(&bytes), blob.digest);
        let mut short = two.ingest(blob).unwrap();
        short.write(&bytes[..bytes.len() - 1]).unwrap();
        assert!(short.commit().is_err());
        let mut long = two.ingest(blob).unwrap();
        long.write(&bytes).unwrap();
        assert!(matches!(long.write(b"x"), Err(Error::SizeMismatch { .. })));
        drop(long);
        let mut wrong = two.ingest(blob).unwrap();
        let mut other = bytes.clone();
        // Inside a file's data, or in JSON: well-formed, but not what was asked for.
        let at = if blob.kind == BlobKind::Layer { 600 } else { bytes.len() - 2 };
        other[at] ^= 1;
        wrong.write(&other).unwrap();
        assert!(matches!(wrong.commit(), Err(Error::DigestMismatch { .. })));
        let mut dropped = two.ingest(blob).unwrap();
        dropped.write(&bytes[..10]).unwrap();
        drop(dropped);
        assert!(!two.has(&blob) && clean());
    }
    let huge = BlobRef { kind: BlobKind::Manifest, digest: Digest::of(b""), size_bytes: 1 << 40 };
    assert!(matches!(two.ingest(huge), Err(Error::TooBig { .. })));
    // A digest that names something that is no manifest.
    let bytes = b"{}";
    let blob = BlobRef { kind: BlobKind::Manifest, digest: Digest::of(bytes), size_bytes: 2 };
    let mut i = two.ingest(blob).unwrap();
    i.write(bytes).unwrap();
    assert!(matches!(i.commit(), Err(Error::Json { .. })));
    fetch(&one, &two, &image.record);
    // Again is fine.
    for blob in image.record.blobs() {
        let mut bytes = Vec::new();
        one.open_blob(&blob).unwrap().0.read_to_end(&mut bytes).unwrap();
        let mut i = two.ingest(blob).unwrap();
        i.write(&bytes).unwrap();
        i.commit().unwrap();
    }
    assert!(names(&s, "two/ingest").is_empty());
}

#[test]
fn gc_removes_only_unreferenced_blobs() {
    let s = Scratch::new("gc");
    let (store, a) = store_with(&s, &[layer(1, 10), layer(2, 10)]);
    crate::kit::layout(
        &s.join("layout2"),
        "b:1",
        &[layer(2, 10), layer(3, 10)].map(|t| (imagefs::oci::media::LAYER, t.clone(), t)),
    );
    let b = store.import(&s.join("layout2"), None, &mut |_| {}).unwrap();
    assert_eq!(store.gc(&[]).unwrap(), Default::default());
    assert_eq!(names(&s, "store/layers").len(), 3);
    assert!(store.remove("b:1").unwrap() && !store.remove("b:1").unwrap());
    // Held by a running container, or by a fetch.
    assert_eq!(store.gc(std::slice::from_ref(&b)).unwrap(), Default::default());
    let pins = (store.pin(&b), store.pin(&b));
    drop(pins.0);
    assert_eq!(store.gc(&[]).unwrap(), Default::default());
    drop(pins.1);
    let r = store.gc(&[]).unwrap();
    assert_eq!((r.blobs, r.layers), (2, 1));
    assert!(r.freed_bytes > b.layers[1].size_bytes);
    assert_eq!(store.missing(&b).len(), 3);
    assert!(store.get(&b.manifest_digest).unwrap().is_none());
    assert_eq!(store.get(&a.record.manifest_digest).unwrap().unwrap(), a);
    assert!(names(&s, "store/trash").is_empty());
    store.remove("test:1").unwrap();
    store.gc(&[]).unwrap();
    for dir in ["layers", "blobs/sha256", "refs", "ingest", "trash"] {
        assert!(names(&s, &format!("store/{dir}")).is_empty(), "{dir}");
    }
}

#[test]
fn link_refuses_a_record_that_contradicts_the_image() {
    let s = Scratch::new("link");
    let (store, image) = store_with(&s, &[layer(1, 10), layer(2, 10)]);
    let mut r = image.record.clone();
    r.layers.reverse();
    assert!(matches!(store.link(&r), Err(Error::Inconsistent { .. })));
    let mut r = image.record.clone();
    r.layers[0].blob = Digest::of(b"");
    assert!(matches!(store.link(&r), Err(Error::Inconsistent { .. })));
    let mut r = image.record.clone();
    r.manifest_digest = r.config_digest;
    assert!(store.link(&r).is_err());
    let mut r = image.record.clone();
    r.reference = "new/name".into();
    store.link(&r).unwrap();
    assert_eq!(store.resolve("new/name:latest").unwrap().unwrap().config, image.config);
    assert!(store.resolve("../x").is_err());
    assert!(store.resolve("absent").unwrap().is_none());
}

#[test]
fn after_an_unclean_end_layers_are_rehashed_before_use() {
    let s = Scratch::new("unclean");
    if !private_mounts("after_an_unclean_end_layers_are_rehashed_before_use") {
        return;
    }
    let (store, image) = store_with(&s, &[layer(1, 5000), layer(2, 5000)]);
    drop(store);
    let corrupt = |n: usize, file: &str, at: u64| {
        let l = s.join("store/layers").join(image.record.layers[n].diff_id.hex()).join(file);
        let mut f = fs::OpenOptions::new().write(true).read(true).open(l).unwrap();
        let mut byte = [0];
        f.seek(SeekFrom::Start(at)).unwrap();
        f.read_exact(&mut byte).unwrap();
        f.seek(SeekFrom::Start(at)).unwrap();
        f.write_all(&[byte[0] ^ 1]).unwrap();
    };
    let mut mounts = imagefs::Mounts::new(s.join("run")).unwrap();
    let upper = imagefs::Upper::Tmpfs { size_bytes: 1 << 20 };
    // The state file of another boot, as a power cut leaves it.
    fs::write(s.join("store/state"), "another-boot\n").unwrap();
    let store = Store::open(s.join("store")).unwrap();
    mounts.assemble(&store, &image, &s.join("c"), upper.clone(), None).unwrap();
    mounts.release(&s.join("c")).unwrap();
    drop(store);
    for (n, file, at) in [(0, "tar", 700), (1, "idx.v1", 1600), (0, "meta.v1", 9)] {
        fs::write(s.join("store/state"), "another-boot\n").unwrap();
        let store = Store::open(s.join("store")).unwrap();
        corrupt(n, file, at);
        let e = mounts.assemble(&store, &image, &s.join("c"), upper.clone(), None).unwrap_err();
        let digest = image.record.layers[n].diff_id;
        assert!(matches!(e, Error::MissingBlob { digest: d, .. } if d == digest), "{file}: {e}");
        assert_eq!(store.missing(&image.record).len(), 1);
        // It can be had again.
        store.import(&s.join("layout"), None, &mut |_| {}).unwrap();
        mounts.assemble(&store, &image, &s.join("c"), upper.clone(), None).unwrap();
        mounts.release(&s.join("c")).unwrap();
    }
}

#[test]
fn a_disk_that_is_full_in_the_middle_keeps_nothing() {
    let outer = Scratch::new("full");
    if !private_mounts("a_disk_that_is_full_in_the_middle_keeps_nothing") {
        return;
    }
    let flags = rustix::mount::MountFlags::empty();
    rustix::mount::mount("tmpfs", outer.path(), "tmpfs", flags, Some(c"size=4m")).unwrap();
    let disk = Scratch::below(outer.path(), "disk");
    let limits = imagefs::Limits { reserve_bytes: 0, ..imagefs::Limits::default() };
    let store = Store::open_with(disk.join("store"), limits).unwrap();
    // Its size is not known, as of one that nobody has unpacked yet: it begins, and the disk fills
    // up.
    let bytes = layer(1, 6 << 20);
    let blob = BlobRef { kind: BlobKind::Layer, digest: Digest::of(&bytes), size_bytes: 0 };
    let mut ingest = store.ingest(blob).unwrap();
    let error = bytes.chunks(100_000).try_for_each(|piece| ingest.write(piece)).unwrap_err();
    assert!(error.to_string().contains("No space left") || matches!(error, Error::NoSpace { .. }));
    drop(ingest);
    assert!(names(&disk, "store/layers").is_empty() && names(&disk, "store/ingest").is_empty());
    // What fits is taken afterwards.
    let bytes = layer(2, 1 << 20);
    let blob = BlobRef { kind: BlobKind::Layer, digest: Digest::of(&bytes), size_bytes: 0 };
    let mut ingest = store.ingest(blob).unwrap();
    ingest.write(&bytes).unwrap();
    ingest.commit().unwrap();
}
