//! The packages in an image, as CycloneDX or SPDX, and their vulnerabilities by an OSV database.
//!
//! A [`Catalog`] reads layers as tar streams; nothing is unpacked or run. Only `quelea` links this.

#[cfg(test)]
#[macro_use]
extern crate skip;

mod binaries;
mod catalog;
mod manifests;
pub mod osv;
pub mod report;
mod rpm;
mod sqlite;
#[cfg(test)]
mod tests;
mod version;

use serde::Serialize;

pub use catalog::Catalog;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    Deb,
    Apk,
    Rpm,
    Pypi,
    Npm,
    Golang,
    Cargo,
}

impl Kind {
    /// The type of a package URL.
    #[must_use]
    pub fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    fn is_distro(self) -> bool {
        matches!(self, Self::Deb | Self::Apk | Self::Rpm)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Package {
    pub kind: Kind,
    pub name: String,
    pub version: String,
    pub arch: String,
    /// Distributions file advisories under the source package.
    pub source: String,
    pub source_version: String,
    /// The file that lists it.
    pub path: String,
}

impl Package {
    fn new(kind: Kind, name: &str, version: &str) -> Self {
        let (source, source_version) = (name.to_owned(), version.to_owned());
        Self {
            kind,
            name: name.into(),
            version: version.into(),
            arch: String::new(),
            source,
            source_version,
            path: String::new(),
        }
    }
}

/// All that was found in an image.
#[derive(Debug, Default, Serialize)]
pub struct Inventory {
    /// `ID` and `VERSION_ID` of os-release(5).
    pub distro: String,
    pub release: String,
    pub packages: Vec<Package>,
    /// Package databases that could not be read: the list is incomplete.
    pub unreadable: Vec<String>,
}
