//! The database of RPM 4.16 and later: one header per row.

use std::ffi::CStr;

use crate::sqlite::{self, number};
use crate::{Kind, Package};

const NAME: usize = 1000;
const VERSION: usize = 1001;
const RELEASE: usize = 1002;
const EPOCH: usize = 1003;
const ARCH: usize = 1022;
const SOURCE_RPM: usize = 1044;

pub(crate) fn packages(file: &[u8]) -> Option<Vec<Package>> {
    let rows = sqlite::table(file, "Packages")?;
    let mut packages: Vec<Package> =
        rows.iter().map(|row| package(row.get(1)?)).collect::<Option<_>>()?;
    packages.retain(|package| package.name != "gpg-pubkey");
    Some(packages)
}

/// Two counts, an index of (tag, type, offset, count), then the data.
fn package(header: &[u8]) -> Option<Package> {
    let (index, data) = header.get(8..)?.split_at_checked(number(header, 0, 4)? * 16)?;
    let value = |tag| {
        let entry = index.chunks(16).find(|entry| number(entry, 0, 4) == Some(tag))?;
        data.get(number(entry, 8, 4)?..)
    };
    let text = |tag| CStr::from_bytes_until_nul(value(tag)?).ok()?.to_str().ok();
    let epoch = value(EPOCH)
        .and_then(|epoch| number(epoch, 0, 4))
        .map_or_else(String::new, |epoch| format!("{epoch}:"));
    let (name, version) = (text(NAME)?, format!("{epoch}{}-{}", text(VERSION)?, text(RELEASE)?));
    let source =
        text(SOURCE_RPM).and_then(|file| file.rsplitn(3, '-').nth(2)).unwrap_or(name).into();
    Some(Package {
        source,
        arch: text(ARCH).unwrap_or_default().into(),
        ..Package::new(Kind::Rpm, name, &version)
    })
}
