//! A disk that loses power between any two flushes, and keeps some of the sectors written since.

use std::io;
use std::sync::{Arc, Mutex};

use bootdisk::{Content, Device, ESP_BYTES_MIN, Esp, Selection, Slot, Trial, table};
use compact::BTreeMap;

use crate::{ID, image, install, node_files};

type Sectors = BTreeMap<u64, Arc<[u8; 512]>>;

#[derive(Default)]
struct State {
    durable: Sectors,
    cached: Sectors,
    /// What a power cut before each flush could have left.
    cuts: Vec<Sectors>,
}

#[derive(Default)]
struct Memory(Mutex<State>);

impl State {
    fn sector(&self, number: u64) -> [u8; 512] {
        self.cached.get(&number).or(self.durable.get(&number)).map_or([0; 512], |it| **it)
    }
}

impl Device for Memory {
    fn read(&self, at: u64, bytes: &mut [u8]) -> io::Result<()> {
        let (state, mut done) = (self.0.lock().unwrap(), 0);
        while done < bytes.len() {
            let (number, from) = ((at + done as u64) / 512, (at as usize + done) % 512);
            let len = (512 - from).min(bytes.len() - done);
            bytes[done..done + len].copy_from_slice(&state.sector(number)[from..from + len]);
            done += len;
        }
        Ok(())
    }

    fn write(&self, at: u64, bytes: &[u8]) -> io::Result<()> {
        let (mut state, mut done) = (self.0.lock().unwrap(), 0);
        while done < bytes.len() {
            let (number, from) = ((at + done as u64) / 512, (at as usize + done) % 512);
            let (len, mut sector) = ((512 - from).min(bytes.len() - done), state.sector(number));
            sector[from..from + len].copy_from_slice(&bytes[done..done + len]);
            state.cached.insert(number, Arc::new(sector));
            done += len;
        }
        Ok(())
    }

    fn flush(&self) -> io::Result<()> {
        let state = &mut *self.0.lock().unwrap();
        let count = state.cached.len();
        // All; none; the first or last alone; all but the first or last; every other one.
        let keeps: [&dyn Fn(usize) -> bool; 8] = [
            &|_| true,
            &|_| false,
            &|n| n == 0,
            &|n| n + 1 == count,
            &|n| n > 0,
            &|n| n + 1 < count,
            &|n| n % 2 == 0,
            &|n| n % 2 == 1,
        ];
        for keeps in keeps.iter().take(if count > 1 { 8 } else { count }) {
            let kept = state.cached.iter().enumerate().filter(|(n, _)| keeps(*n));
            let mut disk = state.durable.clone();
            disk.extend(kept.map(|(_, (number, sector))| (*number, sector.clone())));
            state.cuts.push(disk);
        }
        state.durable.append(&mut state.cached);
        Ok(())
    }
}

impl Memory {
    fn take_cuts(&self) -> Vec<Arc<Self>> {
        let cuts = std::mem::take(&mut self.0.lock().unwrap().cuts).into_iter();
        cuts.map(|durable| Arc::new(Self(Mutex::new(State { durable, ..State::default() }))))
            .collect()
    }
}

/// Reads a file as firmware does, by directories and the allocation table.
fn read(disk: &Memory, path: &str) -> Option<Vec<u8>> {
    let at = table::ALIGN_BYTES;
    let number = |bytes: &[u8]| bytes.iter().rev().fold(0, |sum, byte| sum << 8 | u64::from(*byte));
    let boot = disk.read_vec(at, 512).unwrap();
    let (fat, cluster) = (at + number(&boot[14..16]) * 512, u64::from(boot[13]) * 512);
    let data = fat + 2 * number(&boot[36..40]) * 512;
    let chain = |mut next: u64| {
        let mut bytes = Vec::new();
        while (2..0x0fff_fff8).contains(&next) && bytes.len() < 1 << 16 {
            bytes.extend(disk.read_vec(data + (next - 2) * cluster, cluster as usize).unwrap());
            next = number(&disk.read_vec(fat + next * 4, 4).unwrap());
        }
        bytes
    };
    path.split('/').try_fold(chain(2), |directory, wanted| {
        let mut long = String::new();
        for entry in directory.chunks(32).take_while(|entry| entry[0] != 0) {
            if entry[11] == 0x0f {
                let characters =
                    [1, 3, 5, 7, 9, 14, 16, 18, 20, 22, 24, 28, 30].map(|at| entry[at]);
                long.insert_str(0, &String::from_utf8_lossy(characters.split(|c| *c == 0).next()?));
                continue;
            }
            let short = String::from_utf8_lossy(&entry[..11]).replace(' ', "");
            if std::mem::take(&mut long) == wanted
                || short.eq_ignore_ascii_case(&wanted.replace('.', ""))
            {
                let mut bytes = chain(number(&entry[20..22]) << 16 | number(&entry[26..28]));
                if entry[11] & 0x10 == 0 {
                    bytes.truncate(number(&entry[28..32]) as usize);
                }
                return Some(bytes);
            }
        }
        None
    })
}

/// The version that the files at these paths all have.
fn version(disk: &Memory, paths: [(&str, &str); 2]) -> Option<u8> {
    let has = |version: u8, (path, name): (&str, &str)| {
        read(disk, path) == image(version).get(name).map(|content| content.to_vec().unwrap())
    };
    (1..=3).find(|version| paths.into_iter().all(|file| has(*version, file)))
}

/// Checks that the loader and every slot that it may start are whole. Returns the default version.
fn check_bootable(disk: &Arc<Memory>) -> u8 {
    let loader = [("EFI/BOOT/BOOTX64.EFI", "shimx64.efi"), ("EFI/BOOT/GRUBX64.EFI", "grubx64.efi")];
    version(disk, loader).expect("shim and GRUB of one version");
    let esp = Esp::find(disk.clone(), 512).unwrap().unwrap();
    let of_slot = |slot: Slot| {
        let path = |name| format!("quelea/{}/{name}", slot.name());
        let (kernel, initramfs) = (path("vmlinuz"), path("initramfs.cpio"));
        let version =
            version(disk, [(&kernel, "vmlinuz"), (&initramfs, "initramfs.cpio")]).unwrap();
        let script = String::from_utf8(read(disk, &path("boot.cfg")).unwrap()).unwrap();
        assert!(script.contains(&format!("'version={version}'")), "{script}");
        version
    };
    let selection = esp.selection().unwrap();
    if selection.trial.is_some() {
        of_slot(selection.default.other());
    }
    for slot in Slot::BOTH {
        let Some(files) = esp.read_slot(slot).unwrap() else { continue };
        let kernel = |files: &bootdisk::BootFiles| {
            files.get("vmlinuz").map(Content::to_vec).unwrap().unwrap()
        };
        assert_eq!(kernel(&files), kernel(&image(of_slot(slot))), "a listed slot is whole");
    }
    let (generation, files) = esp.node_files().unwrap().unwrap();
    assert!(files == node_files(generation as u8));
    of_slot(selection.default)
}

#[test]
fn an_interrupted_installation_is_marked_or_complete() {
    let disk = Arc::new(Memory::default());
    install(disk.clone(), ESP_BYTES_MIN, 512);
    let (mut marked, mut complete) = (0, 0);
    for cut in disk.take_cuts() {
        if table::unfinished(&cut.read_vec(0, 512).unwrap()) == Some(ID) {
            assert!(Esp::find(cut, 512).unwrap().is_none());
            marked += 1;
        } else {
            assert_eq!(check_bootable(&cut), 1);
            complete += 1;
        }
    }
    assert!(marked > 50 && complete == 1, "{marked} {complete}");
}

#[test]
fn an_interrupted_upgrade_boots_the_old_or_the_new_version() {
    let disk = Arc::new(Memory::default());
    let esp = install(disk.clone(), ESP_BYTES_MIN, 512);
    // The second upgrade overwrites a slot and a loader that have files.
    for (new, slot) in [(2, Slot::B), (3, Slot::A)] {
        disk.take_cuts();
        let before = esp.selection().unwrap();
        esp.write_slot(slot, &image(new)).unwrap();
        esp.select(&Selection { trial: Some(Trial { seconds: 120 }), ..before }).unwrap();
        esp.select(&Selection { default: slot, trial: None, generation: new.into() }).unwrap();
        esp.write_loader(&image(new)).unwrap();
        esp.write_node_files(new.into(), &node_files(new)).unwrap();
        let versions: Vec<u8> = disk.take_cuts().iter().map(check_bootable).collect();
        assert!(versions.iter().all(|version| [new - 1, new].contains(version)));
        assert!(versions.len() > 40 && versions[0] == new - 1 && versions.last() == Some(&new));
    }
}

#[test]
fn files_that_do_not_fit_change_nothing() {
    let disk = Arc::new(Memory::default());
    let esp = install(disk.clone(), ESP_BYTES_MIN, 512);
    disk.take_cuts();
    let mut large = image(2);
    let content = Content::Range { device: disk.clone(), at: 0, len: 80 << 20 };
    large.files.push(("firmware.cpio".into(), content));
    let error = esp.write_slot(Slot::A, &large).unwrap_err().to_string();
    assert_eq!(error, "the boot files have 81 MiB, but there is room for 56 MiB");
    let quoted = bootdisk::BootFiles { cmdline: "a='; halt'".into(), ..image(2) };
    assert!(esp.write_slot(Slot::A, &quoted).is_err());
    disk.flush().unwrap();
    assert!(disk.take_cuts().is_empty());
}
