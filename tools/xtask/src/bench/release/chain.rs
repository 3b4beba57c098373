//! The time of `run` for five services that depend on each other, with each build's own client.

use std::fs;
use std::path::Path;
use std::time::Instant;

use anyhow::Result;
use testkit::Flock;

use crate::bench::flock::Samples;

const ROUNDS: usize = 3;

pub(super) fn rounds([this, release]: [&Path; 2]) -> Result<Vec<[Samples; 2]>> {
    fs::copy(this.join("hello"), release.join("hello"))?;
    (0..ROUNDS).map(|_| Ok([measure(this)?, measure(release)?])).collect()
}

fn measure(built: &Path) -> Result<Samples> {
    let (flock, mut samples) = (Flock::start(built, 3)?, Samples::new());
    flock.import_hello()?;
    for metric in ["chain_first", "chain_update"] {
        let service = |number: usize| {
            let before = number.checked_sub(1).map(|it| format!("s{it}")).unwrap_or_default();
            let keys = format!("depends_on: [{before}], environment: [V={metric}]");
            format!("  s{number}: {{ image: hello, {keys} }}\n")
        };
        let file = flock.path("compose.yaml");
        fs::write(
            &file,
            format!("name: shop\nservices:\n{}", String::from_iter((0..5).map(service))),
        )?;
        let start = Instant::now();
        flock.quelea(&["run", &file])?;
        samples.insert(metric, start.elapsed().as_secs_f64());
    }
    Ok(samples)
}
