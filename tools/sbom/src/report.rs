//! CycloneDX 1.6 and SPDX 2.3, as JSON.

use serde_json::{Value, json};

use crate::osv::Finding;
use crate::{Inventory, Package};

pub struct Report<'a> {
    pub image: &'a str,
    pub digest: &'a str,
    /// RFC 3339.
    pub time: &'a str,
    pub inventory: &'a Inventory,
    pub findings: &'a [Finding],
}

fn escape(text: &str) -> String {
    let byte = |b: u8| match b.is_ascii_alphanumeric() || b"-._~/:".contains(&b) {
        true => char::from(b).to_string(),
        false => format!("%{b:02X}"),
    };
    text.bytes().map(byte).collect()
}

impl Report<'_> {
    fn purl(&self, package: &Package) -> String {
        let Inventory { distro, release, .. } = self.inventory;
        let (kind, name, version) =
            (package.kind.name(), escape(&package.name), escape(&package.version));
        if !package.kind.is_distro() || distro.is_empty() {
            return format!("pkg:{kind}/{name}@{version}").trim_end_matches('@').into();
        }
        let [distro, release, arch, source] =
            [distro, release, &package.arch, &package.source].map(|text| escape(text));
        format!(
            "pkg:{kind}/{distro}/{name}@{version}?arch={arch}&distro={distro}-{release}&upstream={source}"
        )
    }

    fn id(&self, package: &Package) -> String {
        format!("Package-{}", self.inventory.packages.partition_point(|other| other < package))
    }

    #[must_use]
    pub fn cyclonedx(&self) -> Value {
        let Inventory { distro, release, packages, .. } = self.inventory;
        let system = (!distro.is_empty())
            .then(|| json!({ "type": "operating-system", "name": distro, "version": release }));
        let components = packages.iter().map(|package| {
            json!({
                "type": "library", "bom-ref": self.id(package), "purl": self.purl(package),
                "name": package.name, "version": package.version,
                "evidence": { "occurrences": [{ "location": package.path }] },
            })
        });
        let vulnerabilities = self.findings.iter().map(|finding| {
            json!({
                "id": finding.id, "description": finding.summary,
                "ratings": [{ "severity": finding.severity }],
                "affects": [{ "ref": self.id(&finding.package) }],
            })
        });
        json!({
            "bomFormat": "CycloneDX", "specVersion": "1.6", "version": 1,
            "metadata": {
                "timestamp": self.time,
                "component": { "type": "container", "name": self.image, "version": self.digest },
            },
            "components": Value::from_iter(components.chain(system)),
            "vulnerabilities": Value::from_iter(vulnerabilities),
        })
    }

    #[must_use]
    pub fn spdx(&self) -> Value {
        let element = |id: &str, name: &str, version: &str| {
            json!({
                "SPDXID": format!("SPDXRef-{id}"), "name": name, "versionInfo": version,
                "downloadLocation": "NOASSERTION", "filesAnalyzed": false,
            })
        };
        let relation = |from: &str, kind: &str, to: &str| {
            json!({
                "spdxElementId": format!("SPDXRef-{from}"), "relationshipType": kind,
                "relatedSpdxElement": format!("SPDXRef-{to}"),
            })
        };
        let mut packages = vec![element("Image", self.image, self.digest)];
        packages[0]["primaryPackagePurpose"] = "CONTAINER".into();
        let mut relationships = vec![relation("DOCUMENT", "DESCRIBES", "Image")];
        for package in &self.inventory.packages {
            let mut entry = element(&self.id(package), &package.name, &package.version);
            entry["externalRefs"] = json!([{
                "referenceCategory": "PACKAGE-MANAGER", "referenceType": "purl",
                "referenceLocator": self.purl(package),
            }]);
            packages.push(entry);
            relationships.push(relation("Image", "CONTAINS", &self.id(package)));
        }
        let tool = concat!("Tool: quelea-", env!("CARGO_PKG_VERSION"));
        json!({
            "spdxVersion": "SPDX-2.3", "dataLicense": "CC0-1.0", "SPDXID": "SPDXRef-DOCUMENT",
            "name": self.image,
            "documentNamespace": format!("urn:quelea:sbom:{}:{}", self.digest, self.time),
            "creationInfo": { "created": self.time, "creators": [tool] },
            "packages": packages, "relationships": relationships,
        })
    }
}
