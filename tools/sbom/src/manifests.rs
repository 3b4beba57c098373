//! Packages in text files: dpkg, apk, Python and npm.

use crate::{Kind, Package};

pub(crate) fn field<'a>(text: &'a str, prefix: &str) -> Option<&'a str> {
    text.lines().find_map(|line| line.strip_prefix(prefix)).map(str::trim)
}

pub(crate) fn paragraphs(bytes: &[u8], parse: fn(&str) -> Option<Package>) -> Vec<Package> {
    String::from_utf8_lossy(bytes).split("\n\n").filter_map(parse).collect()
}

pub(crate) fn dpkg(text: &str) -> Option<Package> {
    // Distroless images have no `Status`.
    let status = field(text, "Status:").unwrap_or_default();
    if status.ends_with("config-files") || status.ends_with("not-installed") {
        return None;
    }
    let mut package = Package::new(Kind::Deb, field(text, "Package:")?, field(text, "Version:")?);
    package.arch = field(text, "Architecture:").unwrap_or_default().into();
    if let Some(source) = field(text, "Source:") {
        let (name, version) = source.split_once(" (").unwrap_or((source, &package.version));
        (package.source, package.source_version) =
            (name.into(), version.trim_end_matches(')').into());
    }
    Some(package)
}

pub(crate) fn apk(text: &str) -> Option<Package> {
    let name = field(text, "P:")?;
    let (arch, source) =
        (field(text, "A:").unwrap_or_default().into(), field(text, "o:").unwrap_or(name).into());
    Some(Package { arch, source, ..Package::new(Kind::Apk, name, field(text, "V:")?) })
}

pub(crate) fn python(bytes: &[u8]) -> Option<Package> {
    let text = String::from_utf8_lossy(bytes);
    Some(Package::new(Kind::Pypi, &python_name(field(&text, "Name:")?), field(&text, "Version:")?))
}

/// Normalised as in PEP 503.
pub(crate) fn python_name(name: &str) -> String {
    let parts = name.split(['-', '_', '.']).filter(|part| !part.is_empty());
    parts.collect::<Vec<_>>().join("-").to_lowercase()
}

pub(crate) fn npm(bytes: &[u8]) -> Option<Package> {
    let manifest: serde_json::Value = serde_json::from_slice(bytes).ok()?;
    Some(Package::new(Kind::Npm, manifest["name"].as_str()?, manifest["version"].as_str()?))
}
