//! `api_load DIRECTORY [CALLS]`: loads node n1 of the dev flock that has this directory, and prints
//! JSON lines for `cargo xtask bench map`.

mod load;

use anyhow::{Context as _, Result};
use load::{Load, LoadReport};

fn main() -> Result<()> {
    let mut args = std::env::args().skip(1);
    let flock = args.next().context("usage: api_load /run/quelea-dev/NAME [CALLS]")?;
    let calls = args.next().map_or(Ok(10_000), |calls| calls.parse()).context("CALLS")?;
    let load = Load { flock: flock.into(), calls, connections: 50, silent: 1_000 };
    let LoadReport {
        calls_per_s,
        operator_ms: [half, most, all],
        longest_turn_ms,
        suspected,
        opened,
    } = load.run()?;
    for (metric, value, unit) in [
        ("longest_turn", longest_turn_ms, "ms CPU"),
        ("operator_p99", most, "ms"),
        ("nodes_suspected", suspected as f64, ""),
        ("operator_median", half, "ms"),
        ("operator_slowest", all, "ms"),
        ("calls_per_second", calls_per_s, "/s"),
        ("silent_opened", opened as f64, ""),
    ] {
        println!("{}", serde_json::json!({"metric": metric, "value": value, "unit": unit}));
    }
    Ok(())
}
