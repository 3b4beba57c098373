//! The rows of one table in an SQLite file ("Database File Format", sections 1.6 and 2.1).

use compact::BTreeSet;

const INTERIOR: u8 = 5;
const LEAF: u8 = 13;

/// Columns as their bytes; integers are big-endian.
type Row = Vec<Vec<u8>>;

/// None if the file is damaged or lacks the table.
pub(crate) fn table(file: &[u8], name: &str) -> Option<Vec<Row>> {
    let page_bytes = match number(file, 16, 2)? {
        1 => 1 << 16,
        bytes => bytes.max(512),
    };
    let usable = page_bytes - number(file, 20, 1)?;
    let mut database = Database { file, page_bytes, usable, visited: BTreeSet::new() };
    let schema = database.rows(1)?;
    let root = schema
        .iter()
        .find(|row| row.get(1).is_some_and(|table| table == name.as_bytes()))?
        .get(3)?;
    database.rows(number(root, 0, root.len())?)
}

/// Big-endian.
pub(crate) fn number(bytes: &[u8], at: usize, length: usize) -> Option<usize> {
    Some(bytes.get(at..)?.get(..length)?.iter().fold(0, |sum, byte| sum << 8 | usize::from(*byte)))
}

fn varint(rest: &mut &[u8]) -> Option<usize> {
    let last = rest.iter().take(8).position(|byte| byte & 0x80 == 0)?;
    Some(rest.split_off(..=last)?.iter().fold(0, |sum, byte| sum << 7 | usize::from(byte & 0x7f)))
}

struct Database<'a> {
    file: &'a [u8],
    page_bytes: usize,
    usable: usize,
    /// Each page has one parent: a second visit is a cycle.
    visited: BTreeSet<usize>,
}

impl<'a> Database<'a> {
    fn page(&mut self, id: usize) -> Option<&'a [u8]> {
        let page = self.file.chunks_exact(self.page_bytes).nth(id.checked_sub(1)?)?;
        page.get(..self.usable).filter(|_| self.visited.insert(id))
    }

    fn rows(&mut self, root: usize) -> Option<Vec<Row>> {
        let (mut rows, mut pending, mut budget) = (Vec::new(), vec![root], self.file.len());
        while let Some(id) = pending.pop() {
            let page = self.page(id)?;
            let header = page.get(if id == 1 { 100 } else { 0 }..)?;
            let cell = |first: usize, n: usize| page.get(number(header, first + 2 * n, 2)?..);
            if header[0] == INTERIOR {
                pending.push(number(header, 8, 4)?);
            }
            for n in 0..number(header, 3, 2)? {
                match header[0] {
                    INTERIOR => pending.push(number(cell(12, n)?, 0, 4)?),
                    LEAF => {
                        let payload = self.payload(cell(8, n)?)?;
                        budget = budget.checked_sub(payload.len())?;
                        rows.push(columns(&payload)?);
                    }
                    _ => return None,
                }
            }
        }
        Some(rows)
    }

    fn payload(&mut self, mut cell: &'a [u8]) -> Option<Vec<u8>> {
        let (length, _rowid) = (varint(&mut cell)?, varint(&mut cell)?);
        let (most, least) = (self.usable - 35, (self.usable - 12) * 32 / 255 - 23);
        let remainder = least + length.saturating_sub(least) % (self.usable - 4);
        let local = [length, remainder].into_iter().find(|local| *local <= most).unwrap_or(least);
        let mut payload = cell.split_off(..local)?.to_vec();
        while payload.len() < length {
            cell = self.page(number(cell, 0, 4)?)?;
            payload.extend(&cell[4..]);
        }
        payload.truncate(length);
        Some(payload)
    }
}

fn columns(payload: &[u8]) -> Option<Row> {
    let (mut types, mut data) = payload.split_at_checked(varint(&mut &*payload)?)?;
    varint(&mut types)?;
    let lengths = std::iter::from_fn(|| varint(&mut types)).map(|kind| match kind {
        0..=4 => kind,
        5 => 6,
        6 | 7 => 8,
        _ => kind.saturating_sub(12) / 2,
    });
    lengths.map(|length| data.split_off(..length).map(<[u8]>::to_vec)).collect()
}
