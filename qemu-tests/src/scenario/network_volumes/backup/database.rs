//! PostgreSQL on a replicated volume is backed up under load, without a dump, and restored.

use std::collections::BTreeSet;
use std::thread::sleep;

use anyhow::{Result, ensure};

use super::{IMAGE_DIR, REPOSITORY, Rack, backup, start_with};
use crate::Env;
use crate::figures::Figure;
use crate::pace::eventually;
use crate::scenario::data::{IMAGE, postgres};
use crate::scenario::replicated_volumes::database::{AMCHECK, CLIENT, PROGRAMS, database};
use crate::scenario::{Outcome, operator::*};

pub(in crate::scenario) fn run(env: &Env, test: &str) -> Result<Outcome> {
    let bucket = crate::vm::test_dir(&format!("{test}-s3"))?;
    let mut rack = start_with(flock!(env, test, 3), postgres(env, test, PROGRAMS)?, &bucket)?;
    let result = back_up_and_restore(&mut rack, test);
    super::finish(env, rack, &bucket, result)
}

/// Waits for this many commits. Returns each row's id, and its time in seconds.
fn commits(rack: &mut Rack, count: usize) -> Result<Vec<(String, f64)>> {
    eventually(seconds(180), "rows are committed", || {
        sleep(seconds(3));
        let text = rack.quelea(&["exec", "client.0", "--", "/bin/cat", "/tmp/rows"])?;
        let rows = text.lines().filter_map(|line| line.split_once(' '));
        let rows =
            Vec::from_iter(rows.filter_map(|(id, time)| Some((id.into(), time.parse().ok()?))));
        ensure!(rows.len() >= count, "{} rows", rows.len());
        Ok(rows)
    })
}

fn back_up_and_restore(rack: &mut Rack, test: &str) -> Result<Vec<Figure>> {
    rack.quelea(&["image", "import", &format!("/{IMAGE}")])?;
    rack.deploy("db.toml", &database("db", "node != n1", 2))?;
    rack.deploy("client.toml", CLIENT)?;
    let before = commits(rack, 200)?;
    backup(rack, &format!("enable {REPOSITORY}"), 0, "")?;
    let item = super::wait_for_backup(rack, "default/db", seconds(600))?;
    ensure!(item["method"] == "snapshot", "{item}");
    let after = commits(rack, before.len() + 20)?;
    let pause =
        after[before.len() - 1..].windows(2).map(|it| it[1].1 - it[0].1).fold(0.0, f64::max);
    let home = rack.home_of("db", seconds(30))?;
    ensure!(
        rack.ctls[home]
            .run(&[&format!("/{IMAGE_DIR}/bin/busybox"), "dmesg"])?
            .contains("recovery required on readonly"),
        "the kernel has mounted no snapshot"
    );
    rack.quelea(&["rm", "client"])?;
    let sh = |rack: &mut Rack, script: &str| {
        rack.quelea(&["exec", "db.0", "--", "/bin/sh", "-c", script])
    };
    sh(rack, "/pg/psql -h /tmp -c 'drop table orders'")?;
    backup(rack, "restore db --from latest --overwrite", 0, "")?;
    let select = "/pg/psql -h /tmp -XAtc 'select id from orders'";
    let stored = eventually(seconds(120), "it has recovered", || sh(rack, select))?;
    let stored = BTreeSet::from_iter(stored.lines());
    let lost = before.iter().filter(|(id, _)| !stored.contains(id.as_str())).count();
    ensure!(lost == 0, "{lost} of {} commits from before the backup are lost", before.len());
    sh(rack, AMCHECK)?;
    let count = Figure::lower(test, "commits_before_backup", before.len() as f64, "rows", None);
    Ok(vec![
        Figure { better: "higher", ..count },
        Figure::lower(test, "longest_pause_s", pause, "s", Some(5.0)),
    ])
}
