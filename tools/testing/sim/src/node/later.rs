//! Nodes of a later build in the same flock: their records have unknown fields, and they write
//! record kinds and send messages that this build does not know.

/// A field beyond all that this build has: tag 4000, 3 bytes.
const FIELD: &[u8] = &[0xa0, 0x1f, 3, b'n', b'e', b'w'];
/// A message of a variant that this build does not have.
pub const MESSAGE: &[u8] = &[sched::msg::VERSION, 99, 1, 2, 3];

/// Whether a node has the later build: one of three.
#[must_use]
pub fn is_later(name: &str) -> bool {
    name.bytes().map(u32::from).sum::<u32>().is_multiple_of(3)
}

/// Extends `body` as the later build would write it.
pub fn write(mut body: Vec<u8>) -> Vec<u8> {
    body.extend(FIELD);
    body
}

/// Strips the later build's own field.
#[must_use]
pub fn read(body: &[u8]) -> &[u8] {
    body.strip_suffix(FIELD).unwrap_or(body)
}

/// The key of a record of a kind that this build does not know.
#[must_use]
pub fn key(name: &str) -> String {
    format!("later/{name}/1")
}

#[cfg(test)]
mod tests {
    #[test]
    fn this_build_reads_what_the_later_one_writes() {
        let record = sched::NodeRecord { boot: 7, ..sched::NodeRecord::default() };
        let body = super::write(record.encode());
        assert_eq!(sched::NodeRecord::decode(&body), Ok(record.clone()));
        assert_eq!(super::read(&body), record.encode());
        let error = sched::msg::Message::decode(super::MESSAGE).unwrap_err();
        assert!(matches!(error, sched::Error::Truncated { .. }), "{error}");
        assert!((0..24).filter(|n| super::is_later(&format!("n{n}"))).count() > 6);
    }
}
