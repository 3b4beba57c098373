//! 24 agents lose one rack of three. The time runs from the power cut until a surviving node lists
//! all 48 replicas as ready in the other racks. It is the median of fresh flocks.

use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::Result;

use super::{Better, RACKS, Report, cut_power, deploy, figure, members, ready, start, until};

const NODES: u8 = 24;
const REPLICAS: usize = 48;
/// In which the new flock's gossip comes to rest.
const REST: Duration = Duration::from_secs(10);

pub(super) fn run(built: &Path, rounds: usize, report: &mut Report) -> Result<()> {
    let mut times_s = (0..rounds).map(|_| measure(built)).collect::<Result<Vec<f64>>>()?;
    times_s.sort_by(f64::total_cmp);
    report.add(figure("failover_time", times_s[rounds / 2], "s", Better::Lower).goal(10.0))
}

fn measure(built: &Path) -> Result<f64> {
    let flock = start(built, NODES)?;
    flock.import_hello()?;
    let spec = format!(
        "app = 'web'\nreplicas = {REPLICAS}\nupdate.watch = '1s'\n[[container]]\nname = 'web'\n\
         image = 'hello'\ncpu = 0.01\nmemory = '16Mi'\nready_after = '200ms'\n"
    );
    deploy(&flock, &spec)?;
    sleep(REST);
    let (rack, began) = (members(RACKS, NODES), Instant::now());
    cut_power(&flock, &rack)?;
    until("the rack is off", || rack.iter().all(|node| !flock.has_power(node)))?;
    until("all are ready", || ready(&flock, "n1").is_ok_and(|it| it.len() == REPLICAS))?;
    let time_s = began.elapsed().as_secs_f64();
    eprintln!("all replicas were ready after {time_s:.2} s");
    Ok(time_s)
}
