//! `quelea image scan`.

use anyhow::Result;
use sbom::Package;
use sbom::osv::Finding;
use sbom::report::Report;

use crate::cli::{self, SbomFormat, Scan};
use crate::ops::context::Context;
use crate::ops::image::scan::{self, Gate};
use crate::output::{self, Column, Format, column, wide};

const PACKAGES: &[Column<Package>] = &[
    column("PACKAGE", |package| package.name.clone()),
    column("VERSION", |package| package.version.clone()),
    column("TYPE", |package| package.kind.name()),
    wide("PATH", |package| package.path.clone()),
];

const FINDINGS: &[Column<Finding>] = &[
    column("VULNERABILITY", |finding| finding.id.clone()),
    column("SEVERITY", |finding| finding.severity.name()),
    column("PACKAGE", |finding| finding.package.name.clone()),
    column("INSTALLED", |finding| finding.package.version.clone()),
    column("FIXED", |finding| finding.fixed.clone()),
    wide("PATH", |finding| finding.package.path.clone()),
    wide("SUMMARY", |finding| finding.summary.clone()),
];

pub(crate) async fn scan(context: &Context, format: Format, args: &Scan) -> Result<()> {
    let gate = Gate::from(&args.gate);
    let scan::Scan { image, inventory, findings } =
        scan::scan(context, &args.image, args.pull.into(), &gate).await?;
    let (digest, time) = (image.manifest_digest.to_string(), output::time(setup::host::wall_ms()));
    let report = Report {
        image: &image.reference,
        digest: &digest,
        time: &time,
        inventory: &inventory,
        findings: &findings,
    };
    match (args.format, format) {
        (Some(SbomFormat::Cyclonedx), _) => output::json(&report.cyclonedx())?,
        (Some(SbomFormat::Spdx), _) => output::json(&report.spdx())?,
        (None, Format::Json) => {
            let mut all = serde_json::to_value(&inventory)?;
            all["vulnerabilities"] =
                serde_json::to_value(args.gate.osv.as_ref().map(|_| &findings))?;
            output::json(&all)?;
        }
        _ if args.gate.osv.is_some() => {
            output::list(format, &findings, FINDINGS, |finding| finding.id.clone())?;
            eprintln!(
                "packages: {}, vulnerabilities: {}",
                inventory.packages.len(),
                findings.len()
            );
        }
        _ => output::list(format, &inventory.packages, PACKAGES, |package| package.name.clone())?,
    }
    scan::check_severity(context, &image, &inventory, &findings, &gate)
}

impl From<&cli::Gate> for Gate {
    fn from(gate: &cli::Gate) -> Self {
        Self { osv: gate.osv.clone(), max_severity: gate.max_severity }
    }
}
