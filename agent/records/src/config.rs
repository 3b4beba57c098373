//! The body of `c/<namespace>/<name>`: what containers are given that is no secret.
//!
//! A plain one is its bytes alone, as it always was: also earlier builds read it. What has more to say is written in numbered fields.

/// The largest config object, in bytes.
pub const CONFIG_BYTES_MAX: usize = 1 << 20;
/// What a body of numbered fields begins with.
const MAGIC: &[u8] = b"\0quelea config\0";
/// What bodies begin with that say themselves what they are. Plain bytes that begin so would be taken for what they are not.
const RESERVED: &[u8] = b"\0quelea ";

/// Whether builds before there were levels would take a body for something else: an index of chunks, a config object in numbered fields.
#[must_use]
pub fn is_marked(body: &[u8]) -> bool {
    body.starts_with(RESERVED)
}

sched::tagged! {
    /// A config object in numbered fields.
    pub struct ConfigObject("config object", max crate::chunks::BODY_MAX_BYTES) {
        1 => bytes: Vec<u8>,
    }
}

impl ConfigObject {
    /// The record's body, in the form that the earliest build reads.
    #[must_use]
    pub fn to_body(&self) -> Vec<u8> {
        if is_marked(&self.bytes) {
            return [MAGIC, &self.encode()].concat();
        }
        self.bytes.clone()
    }

    /// Reads either form.
    ///
    /// # Errors
    /// Its fields are damaged, or one of them must not be skipped.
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
        // A later build says more of it.
        let later = [MAGIC, &ConfigObject { bytes: b"a = 1".into() }.encode(), &[9, 1, 5]].concat();
        assert_eq!(ConfigObject::from_body(&later).unwrap().bytes, b"a = 1");
        assert!(ConfigObject::from_body(&later[..later.len() - 1]).is_err());
    }
}
