//! The writes that the stack has acknowledged, and which of them it has lost.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};

/// The digits in an uploaded file: its ID, padded with zeros.
const UPLOAD_DIGITS: usize = 200;

/// A set of writes, by ID.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Writes {
    pub(super) rows: BTreeSet<u64>,
    pub(super) uploads: BTreeSet<u64>,
}

/// The numbers on complete lines; the last line may still be being written.
fn ids(text: &str) -> BTreeSet<u64> {
    text.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n')?.parse().ok()).collect()
}

impl Writes {
    /// Reads the writer's two files. An upload also inserts a row.
    pub(super) fn acknowledged(rows: &str, uploads: &str) -> Self {
        let uploads = ids(uploads);
        Self { rows: &ids(rows) | &uploads, uploads }
    }

    /// Reads the table, and the output of `grep -r '' /uploads`. A damaged file is left out.
    pub(super) fn stored(rows: &str, files: &str) -> Self {
        let intact = |line: &str| {
            let (name, contents) = line.strip_prefix("/uploads/")?.split_once(':')?;
            let id: u64 = name.parse().ok()?;
            (contents == format!("{id:0UPLOAD_DIGITS$}")).then_some(id)
        };
        Self { rows: ids(rows), uploads: files.lines().filter_map(intact).collect() }
    }

    /// Fails unless `other` has all of these writes.
    pub(super) fn ensure_in(&self, other: &Self) -> Result<()> {
        let (rows, uploads) = (&self.rows - &other.rows, &self.uploads - &other.uploads);
        ensure!(
            rows.is_empty() && uploads.is_empty(),
            "lost {} of {} rows (first: {:?}) and {} of {} uploads (first: {:?})",
            rows.len(),
            self.rows.len(),
            rows.first(),
            uploads.len(),
            self.uploads.len(),
            uploads.first()
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_row_and_a_missing_or_damaged_file_count_as_lost() {
        let acknowledged = Writes::acknowledged("1000\n1001\n10", "7\n");
        let (rows, file) = ("7\n1000\n1001\n1002\n", format!("/uploads/7:{:0200}\n", 7));
        acknowledged.ensure_in(&Writes::stored(rows, &file)).unwrap();
        for (rows, files) in
            [("7\n1000\n", &*file), ("1000\n1001\n", &file), (rows, ""), (rows, "/uploads/7:007\n")]
        {
            assert!(acknowledged.ensure_in(&Writes::stored(rows, files)).is_err(), "{rows}{files}");
        }
    }
}
