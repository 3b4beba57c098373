//! Config objects, the non-secret data for containers: the body of `c/<namespace>/<name>`.
//!
//! A plain object is stored as its raw bytes, which all versions can read. Others use tagged
//! fields.

/// The largest config object, in bytes. With its header it fits into a chunked record.
pub const CONFIG_BYTES_MAX: usize = 2_000_000;
/// The prefix of a body with tagged fields.
const MAGIC: &[u8] = b"\0quelea config\0";
/// The prefix of all self-describing bodies. Raw bytes that start with it must be wrapped.
const RESERVED: &[u8] = b"\0quelea ";

/// Whether a body is a chunk index or a tagged config object, which versions without levels would
/// misread.
#[must_use]
pub fn is_self_describing(body: &[u8]) -> bool {
    body.starts_with(RESERVED)
}

sched::tagged! {
    /// A config object with tagged fields.
    pub struct ConfigObject("config object", max crate::chunks::BODY_MAX_BYTES) {
        1 => bytes: Vec<u8>,
    }
}

impl ConfigObject {
    /// Encodes the body, as raw bytes whenever possible.
    #[must_use]
    pub fn to_body(&self) -> Vec<u8> {
        if is_self_describing(&self.bytes) {
            return [MAGIC, &self.encode()].concat();
        }
        self.bytes.clone()
    }

    /// Reads either form.
    ///
    /// # Errors
    /// The fields are corrupt, or include an unknown mandatory one.
    pub fn from_body(body: &[u8]) -> Result<Self, sched::Error> {
        match body.strip_prefix(MAGIC) {
            Some(fields) => Self::decode(fields),
            None => Ok(Self { bytes: body.to_vec() }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_config_object_reads_back_in_either_form() {
        let index = crate::chunks::split("c/shop/site", b"some").0;
        for (numbered, bytes) in [
            (false, b"".to_vec()),
            (false, b"\xff\0\r\n".to_vec()),
            (true, index),
            (true, MAGIC.to_vec()),
        ] {
            let object = ConfigObject { bytes: bytes.clone() };
            assert_eq!(object.to_body() != bytes, numbered, "earlier builds read what is plain");
            assert_eq!(ConfigObject::from_body(&object.to_body()), Ok(object));
        }
        // A later version added a field.
        let later = [MAGIC, &ConfigObject { bytes: b"a = 1".into() }.encode(), &[9, 1, 5]].concat();
        assert_eq!(ConfigObject::from_body(&later).unwrap().bytes, b"a = 1");
        assert!(ConfigObject::from_body(&later[..later.len() - 1]).is_err());
    }
}
