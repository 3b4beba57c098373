//! Tagged fields over postcard: `tag varint, length varint, postcard bytes`, repeated.
//!
//! A reader skips tags it does not know and gives missing ones their default, so that two builds
//! can share a map during a rolling upgrade. Tags are never reused; a field never changes its type.
//! A field that narrows what the others say has a tag of [`CRITICAL`]: a build that does not know
//! it refuses the whole record.

use std::ops::RangeInclusive;

use serde::{Serialize, de::DeserializeOwned};

use crate::Error;

/// Fields in one body.
pub(crate) const FIELDS_MAX: usize = 64;
/// Tags below this are found without a search.
const SMALL_TAGS: usize = 128;
/// Tags of fields that no reader may skip.
pub const CRITICAL: RangeInclusive<u16> = 96..=127;

/// Fields of a later build, kept verbatim through a read-modify-write.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct UnknownFields(Vec<(u16, Vec<u8>)>);

/// Appends fields to a body.
#[derive(Default)]
pub struct Writer(Vec<u8>);

impl Writer {
    pub fn put<T: Serialize + ?Sized>(&mut self, tag: u16, value: &T) {
        // Most values are short: they need no allocation of their own.
        if let Ok(bytes) = postcard::to_slice(value, &mut [0; 64]) {
            return self.field(tag, bytes);
        }
        // Serialising plain owned data into a Vec has no failing case: no IO, no unsized sequences.
        let bytes = postcard::to_allocvec(value).expect(
            "internal error: cannot encode a record \
                 field",
        );
        self.field(tag, &bytes);
    }

    /// Appends what another build's record had beside the known fields.
    pub fn put_unknown(&mut self, UnknownFields(fields): &UnknownFields) {
        fields.iter().for_each(|(tag, bytes)| self.field(*tag, bytes));
    }

    fn field(&mut self, tag: u16, bytes: &[u8]) {
        varint(&mut self.0, u64::from(tag));
        varint(&mut self.0, bytes.len() as u64);
        self.0.extend_from_slice(bytes);
    }

    pub fn finish(self) -> Vec<u8> {
        self.0
    }
}

/// The fields of one body, borrowed.
pub struct Fields<'a> {
    what: &'static str,
    fields: Vec<(u16, &'a [u8])>,
    /// For each small tag, one more than its last place in `fields`.
    places: [u8; SMALL_TAGS],
}

impl<'a> Fields<'a> {
    /// Takes a body apart; nothing in it is decoded yet.
    ///
    /// # Errors
    /// It is longer than `max` bytes, cut off, or has more than 64 fields.
    pub fn parse(what: &'static str, mut bytes: &'a [u8], max: usize) -> Result<Self, Error> {
        if bytes.len() > max {
            return Err(Error::TooLarge { what, size: bytes.len(), max });
        }
        let mut fields = Vec::with_capacity(FIELDS_MAX.min(bytes.len() / 4));
        let mut places = [0; SMALL_TAGS];
        while !bytes.is_empty() {
            let tag = take_varint(&mut bytes).ok_or(Error::Truncated { what })?;
            let len = take_varint(&mut bytes).ok_or(Error::Truncated { what })?;
            let len = usize::try_from(len).map_err(|_| Error::Truncated { what })?;
            let (value, rest) = bytes.split_at_checked(len).ok_or(Error::Truncated { what })?;
            bytes = rest;
            if fields.len() == FIELDS_MAX {
                return Err(Error::TooLarge { what, size: FIELDS_MAX + 1, max: FIELDS_MAX });
            }
            // A tag beyond u16 is from a build we cannot know: skipped like any other unknown one.
            if let Ok(tag) = u16::try_from(tag) {
                fields.push((tag, value));
                if let Some(place) = places.get_mut(usize::from(tag)) {
                    *place = fields.len() as u8;
                }
            }
        }
        Ok(Self { what, fields, places })
    }

    /// The field's value; `T::default()` when it is missing. The last of equal tags wins.
    ///
    /// # Errors
    /// The field is of another type.
    pub fn get<T: DeserializeOwned + Default>(&self, tag: u16) -> Result<T, Error> {
        match self.find(tag) {
            None => Ok(T::default()),
            Some(bytes) => {
                postcard::from_bytes(bytes).map_err(|_| Error::Field { what: self.what, tag })
            }
        }
    }

    fn find(&self, tag: u16) -> Option<&'a [u8]> {
        let place = match self.places.get(usize::from(tag)) {
            Some(place) => usize::from(*place).checked_sub(1),
            None => self.fields.iter().rposition(|(other, _)| *other == tag),
        };
        Some(self.fields.get(place?)?.1)
    }

    /// The fields with other tags than these.
    ///
    /// # Errors
    /// One of them must not be skipped.
    pub fn unknown(&self, known: &[u16]) -> Result<UnknownFields, Error> {
        let unknown = self.fields.iter().filter(|(tag, _)| !known.contains(tag));
        let kept = unknown.map(|(tag, bytes)| match CRITICAL.contains(tag) {
            true => Err(Error::Critical { what: self.what, tag: *tag }),
            false => Ok((*tag, bytes.to_vec())),
        });
        kept.collect::<Result<_, _>>().map(UnknownFields)
    }
}

fn varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push((value & 0x7f) as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

fn take_varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut value = 0_u64;
    for shift in (0..64).step_by(7) {
        let (first, rest) = bytes.split_first()?;
        *bytes = rest;
        value |= u64::from(first & 0x7f).checked_shl(shift)?;
        if first & 0x80 == 0 {
            return Some(value);
        }
    }
    None
}

/// Defines a record: a struct whose fields carry tags, with `encode` and `decode`. With `_ =>
/// unknown,` as its last line it keeps the fields of later builds: for records that are changed by
/// others than their first writer.
#[macro_export]
macro_rules! tagged {
    ($(#[$meta:meta])* pub struct $name:ident($what:literal, max $max:expr) {
        $($(#[$fmeta:meta])* $tag:literal => $field:ident: $ty:ty,)*
        $(_ => $unknown:ident,)?
    }) => {
        $(#[$meta])*
        // Missing fields default in files too: an agent reads its pods from the previous build's
        // files.
        #[derive(Clone, Debug, Default, PartialEq, serde::Serialize, serde::Deserialize)]
        #[serde(default)]
        pub struct $name {
            $($(#[$fmeta])* pub $field: $ty,)*
            $(/// What a later build says beside these.
            #[serde(skip)]
            pub $unknown: $crate::tags::UnknownFields,)?
        }

        impl $name {
            /// The map body. Tags are permanent: see the source beside each field.
            #[must_use]
            pub fn encode(&self) -> Vec<u8> {
                let mut w = $crate::tags::Writer::default();
                $( if self.$field != <$ty>::default() { w.put($tag, &self.$field); } )*
                $( w.put_unknown(&self.$unknown); )?
                w.finish()
            }

            /// Decodes a body written by this or any other build.
            ///
            /// # Errors
            /// Truncated or oversized bodies, fields of the wrong type, and unknown ones that no
            /// reader may skip.
            pub fn decode(bytes: &[u8]) -> Result<Self, $crate::Error> {
                let f = $crate::tags::Fields::parse($what, bytes, $max)?;
                let _unknown = f.unknown(&[$($tag),*])?;
                Ok(Self { $($field: f.get($tag)?,)* $($unknown: _unknown,)? })
            }
        }
    };
}
pub use tagged;
