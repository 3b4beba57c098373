//! A day of samples in a file of fixed size: 10 s steps for an hour, then minutes.
//!
//! The file is a table of column names, then rows of one page: a time and a cell per column. Rows
//! are written, not mapped: on a full or failing disk a mapping would kill the agent by SIGBUS.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use client::history::{INGRESS, Point, Range, Series};
use compact::BTreeMap;

/// The name changes with the file's layout.
pub const FILE: &str = "usage.v1";
pub const STEP_S: u64 = 10;
const COLUMNS: usize = 255;
/// A column header: the time of its assignment, then the series name.
const NAME_BYTES: usize = 256;
const ROW_BYTES: u64 = 4096;
/// Points in one response.
const POINTS_MAX: u64 = 6_000;

type Cell = [u8; 16];
/// The last cell holds the time.
type Row = [Cell; COLUMNS + 1];

#[derive(Clone, Copy)]
struct Tier {
    step_s: u64,
    rows: u64,
    first_page: u64,
}

const HOUR: Tier = Tier { step_s: STEP_S, rows: 366, first_page: 16 };
const DAY: Tier = Tier { step_s: 60, rows: 1441, first_page: HOUR.first_page + HOUR.rows };
const FILE_BYTES: u64 = (DAY.first_page + DAY.rows) * ROW_BYTES;

impl Tier {
    fn offset(self, at_s: u64) -> u64 {
        (self.first_page + at_s / self.step_s % self.rows) * ROW_BYTES
    }
}

struct Column {
    name: String,
    since_s: u64,
    used_s: u64,
}

pub struct Ring {
    file: File,
    columns: Vec<Column>,
}

impl Ring {
    pub fn open(dir: &Path) -> io::Result<Self> {
        let file = File::options()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(dir.join(FILE))?;
        file.set_len(FILE_BYTES)?;
        let mut table = vec![0; COLUMNS * NAME_BYTES];
        file.read_exact_at(&mut table, 0)?;
        let columns =
            table.chunks(NAME_BYTES).filter_map(<[u8]>::split_first_chunk).map(|(since, name)| {
                let (since_s, name) = (
                    u64::from_le_bytes(*since),
                    String::from_utf8_lossy(name).trim_end_matches('\0').into(),
                );
                Column { name, since_s, used_s: since_s }
            });
        Ok(Self { file, columns: columns.collect() })
    }

    /// Reads a row; empty if its slot holds a row from another time.
    fn row(&self, tier: Tier, at_s: u64) -> io::Result<Row> {
        let (mut row, stamp) =
            ([Cell::default(); COLUMNS + 1], u128::from(at_s / tier.step_s).to_le_bytes());
        self.file.read_exact_at(row.as_flattened_mut(), tier.offset(at_s))?;
        if row[COLUMNS] != stamp {
            row.fill(Cell::default());
            row[COLUMNS] = stamp;
        }
        Ok(row)
    }

    /// A new series takes the column that has been idle longest, or is dropped if none is idle.
    pub fn record(&mut self, now_s: u64, samples: &BTreeMap<String, Point>) -> io::Result<()> {
        let mut new: BTreeMap<&str, _> =
            samples.iter().map(|(name, point)| (name.as_str(), point)).collect();
        let mut points = Vec::new();
        for (n, column) in self.columns.iter_mut().enumerate() {
            // After the clock was set back, free the columns that were assigned in the future.
            if column.since_s > now_s {
                *column = Column { name: String::new(), since_s: 0, used_s: 0 };
            } else if let Some(point) = new.remove(column.name.as_str()) {
                column.used_s = now_s;
                points.push((n, point));
            }
        }
        for (name, point) in new {
            let idle = self
                .columns
                .iter_mut()
                .enumerate()
                .filter(|(_, column)| column.used_s / 60 != now_s / 60);
            let Some((n, column)) = idle.min_by_key(|(_, column)| column.used_s) else { break };
            let since_s = now_s / 60 * 60;
            let mut entry = [&since_s.to_le_bytes(), name.as_bytes()].concat();
            entry.resize(NAME_BYTES, 0);
            self.file.write_all_at(&entry, (n * NAME_BYTES) as u64)?;
            *column = Column { name: name.into(), since_s, used_s: now_s };
            points.push((n, point));
        }
        for tier in [HOUR, DAY] {
            let mut row = self.row(tier, now_s)?;
            for &(n, point) in &points {
                let mut sum = self.columns[n].decode(&row[n]);
                sum.merge(point);
                row[n] = self.columns[n].encode(&sum);
            }
            self.file.write_all_at(row.as_flattened(), tier.offset(now_s))?;
        }
        Ok(())
    }

    pub fn query(&self, now_s: u64, range: &Range) -> io::Result<Vec<Series>> {
        let oldest = |tier: Tier| now_s.saturating_sub((tier.rows - 1) * tier.step_s);
        let tier = if range.since >= oldest(HOUR) { HOUR } else { DAY };
        let since_s = range.since.max(oldest(tier)) / tier.step_s * tier.step_s;
        let until_s = range.until.unwrap_or(now_s).min(now_s);
        let wanted = self
            .columns
            .iter()
            .enumerate()
            .filter(|(_, c)| !c.name.is_empty() && c.name.starts_with(&range.prefix));
        let mut found: Vec<_> =
            wanted.map(|(n, column)| (n, column, Vec::<Point>::new())).collect();
        let least_s = (until_s.saturating_sub(since_s) * found.len() as u64).div_ceil(POINTS_MAX);
        let step_s = range.step.max(least_s).clamp(1, 2 * 86_400).next_multiple_of(tier.step_s);
        for row_s in (since_s..=until_s).step_by(tier.step_s as usize) {
            let (row, at_s) = (self.row(tier, row_s)?, row_s - (row_s - since_s) % step_s);
            for (n, column, points) in &mut found {
                let point = Point { at_s, ..column.decode(&row[*n]) };
                match points.last_mut() {
                    _ if point.seconds == 0 || row_s < column.since_s => {}
                    Some(last) if last.at_s == at_s => last.merge(&point),
                    _ => points.push(point),
                }
            }
        }
        found.retain(|(.., points)| !points.is_empty());
        Ok(found
            .into_iter()
            .map(|(_, column, points)| Series {
                node: String::new(),
                name: column.name.clone(),
                points,
            })
            .collect())
    }
}

impl Column {
    /// Three values of 32 bits, then three of 8; they saturate.
    fn encode(&self, point: &Point) -> Cell {
        let wide = match self.name.ends_with(INGRESS) {
            true => [point.requests, point.errors, point.latency_ms],
            false => [point.cpu_ms, point.cpu_peak_milli, point.memory_bytes >> 10],
        };
        let narrow = [point.seconds, point.restarts, point.unready_s]
            .map(|value| u8::try_from(value).unwrap_or(u8::MAX));
        let mut cell = Cell::default();
        cell[..12].copy_from_slice(
            wide.map(|value| u32::try_from(value).unwrap_or(u32::MAX).to_le_bytes()).as_flattened(),
        );
        cell[12..15].copy_from_slice(&narrow);
        cell
    }

    fn decode(&self, cell: &Cell) -> Point {
        let [a, b, c] = [0, 1, 2].map(|n| u64::from(u32::from_le_bytes(cell.as_chunks().0[n])));
        let [seconds, restarts, unready_s] = [12, 13, 14].map(|n| u64::from(cell[n]));
        let point = Point { seconds, restarts, unready_s, ..Point::default() };
        match self.name.ends_with(INGRESS) {
            true => Point { requests: a, errors: b, latency_ms: c, ..point },
            false => Point { cpu_ms: a, cpu_peak_milli: b, memory_bytes: c << 10, ..point },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START_S: u64 = 1_800_000_000;

    fn sample(name: &str, cpu_ms: u64) -> (String, Point) {
        (
            name.into(),
            Point { seconds: 10, cpu_ms, cpu_peak_milli: cpu_ms / 10, ..Point::default() },
        )
    }

    #[test]
    fn a_day_is_kept_across_reopening_and_older_samples_are_gone() {
        let dir = scratch::temp_dir("ring-day");
        let (mut ring, now_s) = (Ring::open(&dir).unwrap(), START_S + 30 * 3600);
        let spike_s = now_s - 7200;
        for at_s in (START_S..now_s).step_by(10) {
            ring.record(at_s, &[sample("a/b.0", if at_s == spike_s { 9000 } else { 100 })].into())
                .unwrap();
        }
        let ring = Ring::open(&dir).unwrap();
        let points = |since| {
            ring.query(now_s, &Range { since, ..Range::default() }).unwrap().remove(0).points
        };
        assert_eq!((points(now_s - 3600).len(), points(0).len()), (360, 1440));
        assert_eq!(
            points(spike_s)[0],
            Point {
                at_s: spike_s,
                seconds: 60,
                cpu_ms: 9500,
                cpu_peak_milli: 900,
                ..Point::default()
            }
        );
        assert!(ring.query(now_s + 86_400, &Range::default()).unwrap().is_empty());
        assert!(ring.file.metadata().unwrap().len() <= 8 << 20);
    }

    #[test]
    fn short_lived_pods_neither_evict_a_running_one_nor_inherit_samples() {
        let mut ring = Ring::open(&scratch::temp_dir("ring-churn")).unwrap();
        for n in 0..600 {
            ring.record(
                START_S + n * 60,
                &[sample("web", 1), sample(&format!("job.{n}"), n)].into(),
            )
            .unwrap();
        }
        let all =
            ring.query(START_S + 36_000, &Range { step: u64::MAX, ..Range::default() }).unwrap();
        assert_eq!(all.len(), COLUMNS);
        for series in all {
            assert_eq!(
                series.points[0].cpu_ms.to_string(),
                series.name.strip_prefix("job.").unwrap_or("600")
            );
        }
    }
}
