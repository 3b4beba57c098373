//! The dashboard in headless Chromium: its tests, its speed and its screenshots.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;
use testkit::Flock;

use super::{Better, Figure, Report};
use crate::run;

const PACKAGES: [&str; 2] = ["playwright-core@1.66.1", "axe-core@4.14.2"];

/// Runs only the tests, because speed depends on the machine.
pub(crate) fn stage() -> Result<()> {
    scripts(&run::build_tests()?.dir, "").map(|times| print!("{times}"))
}

/// Each with its Debian package.
pub(crate) const PROGRAMS: &[(&str, &str)] = &[("chromium", "chromium")];

/// The pictures of the docs, each with its screenshot.
const PICTURES: [(&str, &str); 3] = [
    ("dashboard", "overview-light-1440"),
    ("dashboard-app", "app-light-1440"),
    ("dashboard-large", "large-dark-1440"),
];

/// Also takes screenshots into `target/screenshots`, and renews the pictures of the docs.
pub(super) fn run(report: &mut Report) -> Result<()> {
    let screenshots = "target/screenshots";
    let times: serde_json::Value =
        serde_json::from_str(&scripts(&run::build_release()?.dir, screenshots)?)?;
    for (picture, screenshot) in PICTURES {
        let from = run::root().join(format!("{screenshots}/{screenshot}.png"));
        std::fs::copy(from, run::root().join(format!("docs/images/{picture}.png")))?;
    }
    for (metric, goal) in [("first_view", 500.0), ("app_change", 300.0), ("node_change", 300.0)] {
        report.add(
            Figure::new("dashboard", metric, times[metric].as_f64(), "ms", Better::Lower)
                .goal(goal),
        )?;
    }
    Ok(())
}

/// Returns the directory with the packages that drive the browser.
pub(crate) fn browser_packages() -> Result<PathBuf> {
    run::install(PROGRAMS)?;
    let dir = run::root().join("target/browser");
    crate::lint::npm_install(&dir, &PACKAGES).map(|()| dir)
}

fn scripts(built: &Path, screenshots: &str) -> Result<String> {
    let packages = browser_packages()?;
    crate::packages::backups::install_with_s3_server()?;
    let flock = Flock::named(built, &format!("dashboard-{}", std::process::id()))?;
    let (repository, grants) = (flock.path("repository"), flock.path("grants.toml"));
    std::fs::create_dir(&repository)?;
    std::fs::write(&grants, format!("host_paths = [{repository:?}]\n"))?;
    flock.quelea(&["dev", "--nodes", "4", "--grants", &grants, "--detach"])?;
    flock.import_hello()?;
    let script = |name: &str| {
        let mut node = Command::new("timeout");
        node.args(["1200", "node", &format!("tools/serve/dashboard/test/{name}.mjs")])
            .current_dir(run::root());
        node.env("QUELEA", flock.program()).env("QUELEA_PULL", "never").env("PACKAGES", &packages);
        node.env("RESTIC", run::root().join("target/backup-programs/bin/restic"));
        run::output(flock.of(node.env("SCRATCH", &flock.dir).env("SCREENSHOTS", screenshots)))
    };
    script("operate").and_then(|_| script("scale"))
}
