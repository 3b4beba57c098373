//! Starts common images with a plain `quelea run IMAGE`. No registry is used: [`stand_ins`] are
//! built here.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use serde_json::json;
use testkit::Flock;

use crate::run;

pub(crate) mod build;
pub(crate) mod stand_ins;

use stand_ins::{ALL, PACKAGES, StandIn};

/// The number of apps started concurrently; each mostly waits.
const AT_ONCE: usize = 4;
/// The seconds that an app may take to become ready, and then the time it may take to serve.
const READY_S: &str = "240";
const SERVES: Duration = Duration::from_secs(120);

/// Runs the images with this prefix and prints a line of JSON for each.
///
/// # Errors
/// An image cannot be built or does not run.
pub(super) fn images(only: &str) -> Result<()> {
    let wanted: Vec<&StandIn> = ALL.iter().filter(|image| image.name.starts_with(only)).collect();
    if wanted.is_empty() {
        let all: Vec<&str> = ALL.iter().map(|image| image.name).collect();
        bail!("there is no image {only}; there are {}", all.join(", "));
    }
    let built = run::build_plain()?;
    let layer = build::Layer::build(run::root().join("target/stand-ins"), PACKAGES, ALL)?;
    let flock = Flock::start(&built.dir, 1)?;
    layer.import(&flock, &wanted)?;
    let queue = Mutex::new(wanted.iter());
    let failed = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for _ in 0..AT_ONCE {
            scope.spawn(|| {
                // The lock is released before the image runs.
                while let Some(image) = { queue.lock().ok().and_then(|mut queue| queue.next()) } {
                    let begun = Instant::now();
                    let result = try_one(&flock, image);
                    let seconds = begun.elapsed().as_secs_f64();
                    let fault = result.err().map(|error| format!("{error:#}"));
                    let line = json!({"image": image.name, "runs": fault.is_none(), "seconds": (seconds * 10.0).round() / 10.0, "fault": fault});
                    println!("{line}");
                    if fault.is_some()
                        && let Ok(mut failed) = failed.lock()
                    {
                        failed.push(image.name);
                    }
                }
            });
        }
    });
    let failed = failed.into_inner().unwrap_or_default();
    println!(
        "{}",
        json!({"images": wanted.len(), "run": wanted.len() - failed.len(), "failed": failed})
    );
    ensure!(failed.is_empty(), "{} of {} images do not run", failed.len(), wanted.len());
    Ok(())
}

fn try_one(flock: &Flock, image: &StandIn) -> Result<()> {
    let name = image.name;
    let said = run::output(&mut flock.command(&["run", name, "--timeout", READY_S]))?;
    if image.serves.is_empty() {
        return Ok(());
    }
    let begun = Instant::now();
    loop {
        let asked = run::output(&mut flock.command(&[
            "exec",
            &format!("{name}.0"),
            "--",
            "sh",
            "-c",
            image.serves,
        ]));
        match asked {
            Ok(_) => break,
            Err(error) if begun.elapsed() > SERVES => {
                let logs =
                    run::output(&mut flock.command(&["logs", &format!("{name}.0"), "--tail", "5"]));
                let logs = logs.unwrap_or_default();
                return Err(error.context(format!("it does not serve\n{said}{logs}")));
            }
            Err(_) => std::thread::sleep(Duration::from_secs(1)),
        }
    }
    run::output(&mut flock.command(&["rm", name])).map(drop)
}
