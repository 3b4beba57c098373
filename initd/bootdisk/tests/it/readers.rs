//! dosfstools and util-linux read what is written.

use std::fs::File;
use std::process::Command;
use std::sync::Arc;

use bootdisk::{Device as _, ESP_BYTES, ESP_BYTES_MIN, Selection, Slot, Trial, md};

use crate::{image, install};

/// The output of a program that must succeed; `None` if the test is skipped.
fn run(test: &str, line: &str) -> Option<String> {
    let mut words = line.split(' ');
    let output = Command::new(format!("/sbin/{}", words.next()?)).args(words).output();
    let output =
        output.inspect_err(|error| skip::because(test, format_args!("{line}: {error}"))).ok()?;
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success(), "{line}: {text}");
    Some(text)
}

#[test]
fn fsck_and_sfdisk_find_no_fault_after_upgrades() {
    let dir = scratch::temp_dir("bootdisk");
    let (path, partition) = (dir.join("disk"), dir.join("partition"));
    for (bytes, sector_bytes) in [(ESP_BYTES_MIN, 512), (ESP_BYTES, 512), (ESP_BYTES, 4096)] {
        let disk = File::options().read(true).write(true).create_new(true).open(&path).unwrap();
        let esp = install(Arc::new(disk), bytes, sector_bytes);
        esp.write_slot(Slot::B, &image(2)).unwrap();
        esp.write_loader(&image(2)).unwrap();
        esp.select(&Selection { trial: Some(Trial { seconds: 3600 }), ..Selection::default() })
            .unwrap();
        if sector_bytes == 512 {
            let Some(table) = run("sfdisk", &format!("sfdisk -V -l {}", path.display())) else {
                return;
            };
            let expected = ["No errors detected", "EFI System", "Linux RAID"];
            assert!(expected.iter().all(|text| table.contains(text)), "{table}");
        }
        // fsck.fat takes no offset, and reads only the tables and directories.
        let copy = File::create(&partition).unwrap();
        copy.write(0, &File::open(&path).unwrap().read_vec(esp.range().start, 4 << 20).unwrap())
            .unwrap();
        copy.set_len(bytes).unwrap();
        let Some(report) = run("fsck", &format!("fsck.fat -n -l {}", partition.display())) else {
            return;
        };
        for name in ["/EFI/BOOT/GRUBX64.EFI", "/B/initramfs.cpio", "/2-b-1a2b3c4d-3600+1.conf"] {
            assert!(report.contains(name), "{report}");
        }
        std::fs::remove_file(&path).unwrap();
    }
    std::fs::remove_dir_all(dir).unwrap();
}

#[test]
fn blkid_knows_a_mirror_member() {
    let dir = scratch::temp_dir("bootdisk-md");
    let path = dir.join("member");
    let file = File::options().read(true).write(true).create_new(true).open(&path).unwrap();
    file.set_len(65 << 20).unwrap();
    let member = md::Member {
        array: [7; 16],
        data_bytes: 64 << 20,
        number: 1,
        events: 4,
        updated_s: 1_800_000_000,
        active: [true; 2],
        is_rebuilding: false,
        is_pool: false,
    };
    member.write(&file, 0, [9; 16]).unwrap();
    let mut start = file.read_vec(0, 8192).unwrap();
    assert_eq!(md::Member::parse(&start), Some(member));
    start[md::SUPERBLOCK_AT + 200] ^= 1;
    assert_eq!(md::Member::parse(&start), None, "the checksum covers the events");
    let Some(found) = run("blkid", &format!("blkid -p {}", path.display())) else { return };
    let expected = ["TYPE=\"linux_raid_member\"", "VERSION=\"1.2\"", "LABEL=\"quelea:state\""];
    assert!(expected.iter().all(|text| found.contains(text)), "{found}");
    std::fs::remove_dir_all(dir).unwrap();
}
