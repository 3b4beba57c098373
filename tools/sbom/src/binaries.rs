//! Dependencies that compilers record in ELF files: Go 1.18 and later, and `cargo auditable`.

use std::io::Read as _;

use object::{Object as _, ObjectSection as _};
use serde_json::Value;

use crate::{Kind, Package};

const AUDIT_BYTES_MAX: u64 = 8 << 20;

pub(crate) fn packages(bytes: &[u8]) -> Option<Vec<Package>> {
    let file = object::File::parse(bytes).ok()?;
    let section = |name| file.section_by_name(name)?.data().ok();
    section(".go.buildinfo").and_then(go).or_else(|| rust(section(".dep-v0")?))
}

/// A header of 32 bytes, then the toolchain's version and the list of modules.
fn go(section: &[u8]) -> Option<Vec<Package>> {
    let mut rest = section.get(32..)?;
    let toolchain = go_string(&mut rest)?;
    let version = toolchain.strip_prefix("go")?.split([' ', '-']).next()?;
    let mut packages = vec![Package::new(Kind::Golang, "stdlib", version)];
    let modules = go_string(&mut rest)?;
    // The program itself, if it was built outside of a versioned module.
    if !modules.lines().any(|line| line.starts_with("mod\t") && line.contains("\tv")) {
        let path = modules.split_once("path\t").and_then(|(_, rest)| rest.lines().next());
        packages.extend(path.map(|path| Package::new(Kind::Golang, path, "")));
    }
    for line in modules.lines() {
        if let [role @ ("mod" | "dep" | "=>"), name, version, ..] =
            line.split('\t').collect::<Vec<_>>()[..]
            && version.starts_with('v')
        {
            // A replacement of the line before.
            if role == "=>" {
                packages.pop();
            }
            packages.push(Package::new(Kind::Golang, name, version));
        }
    }
    Some(packages)
}

/// After its length as LEB128.
fn go_string(rest: &mut &[u8]) -> Option<String> {
    let last = rest.iter().take(4).position(|byte| byte & 0x80 == 0)?;
    let length =
        rest.split_off(..=last)?.iter().rfold(0, |sum, byte| sum << 7 | usize::from(byte & 0x7f));
    Some(String::from_utf8_lossy(rest.split_off(..length)?).into_owned())
}

fn rust(section: &[u8]) -> Option<Vec<Package>> {
    let list: Value =
        serde_json::from_reader(flate2::read::ZlibDecoder::new(section).take(AUDIT_BYTES_MAX))
            .ok()?;
    let linked = list["packages"].as_array()?.iter().filter(|item| item["kind"] != "build");
    linked
        .map(|item| {
            Some(Package::new(Kind::Cargo, item["name"].as_str()?, item["version"].as_str()?))
        })
        .collect()
}
