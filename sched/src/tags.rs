//! Tagged fields over postcard: `tag varint, length varint, postcard bytes`, repeated.
//!
//! A reader skips tags it does not know and gives missing ones their default, so that two builds
//! can share a map during a rolling upgrade. Tags are never reused; a field never changes its type.
//! A field that narrows what the others say has a tag of [`CRITICAL`]: a build that does not know
//! it refuses the whole record.
//!
//! A body has at most 64 fields. A record that needs more has an *extension*: one field whose value
//! is again a body, and which older builds skip like any other.

use std::ops::RangeInclusive;

use serde::{Serialize, de::DeserializeOwned};

use crate::Error;

/// Fields in one body, or in its extension. Readers of every release refuse more.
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
        let bytes = postcard::to_vec(value).expect(
            "internal error: cannot encode a record \
                 field",
        );
        self.field(tag, &bytes);
    }

    /// Appends what another build's record had beside the known fields.
    pub fn put_unknown(&mut self, UnknownFields(fields): &UnknownFields) {
        fields.iter().for_each(|(tag, bytes)| self.field(*tag, bytes));
    }

    /// Appends an extension, unless it is empty.
    pub fn put_extension(&mut self, tag: u16, Self(body): &Self) {
        if !body.is_empty() {
            self.field(tag, body);
        }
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

    /// The fields of an extension; none if it is missing.
    ///
    /// # Errors
    /// As [`parse`](Self::parse).
    pub fn extension(&self, tag: u16) -> Result<Self, Error> {
        Self::parse(self.what, self.find(tag).unwrap_or_default(), usize::MAX)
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

/// Checks a record's definition while it is compiled. `tags` includes that of its extension, and
/// `inner` has those within that.
///
/// # Panics
/// Released builds would refuse or misread the record.
pub const fn check_tags(tags: &[u16], inner: &[u16], keeps_unknown: bool) {
    assert!(
        tags.len() <= FIELDS_MAX && inner.len() <= FIELDS_MAX,
        "readers refuse a record with more than 64 fields: put new ones into its `extension`"
    );
    assert!(inner.is_empty() || !keeps_unknown, "an extension does not keep unknown fields");
    let mut is_used = [false; 1 << u16::BITS];
    let mut at = 0;
    while at < tags.len() + inner.len() {
        let tag = if at < tags.len() { tags[at] } else { inner[at - tags.len()] };
        assert!(!is_used[tag as usize], "two fields of a record have the same tag");
        let is_critical = *CRITICAL.start() <= tag && tag <= *CRITICAL.end();
        assert!(at < tags.len() || !is_critical, "older builds skip an extension's critical field");
        is_used[tag as usize] = true;
        at += 1;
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
/// others than their first writer. Or it ends with `extension TAG { FIELDS }`; those are ordinary
/// fields of the struct. A definition that [`check_tags`] refuses does not compile.
#[macro_export]
macro_rules! tagged {
    ($(#[$meta:meta])* pub struct $name:ident($what:literal, max $max:expr) {
        $($(#[$fmeta:meta])* $tag:literal => $field:ident: $ty:ty,)*
        $(extension $extension:literal {
            $($(#[$imeta:meta])* $itag:literal => $ifield:ident: $ity:ty,)*
        })?
        $(_ => $unknown:ident,)?
    }) => {
        $(#[$meta])*
        // Missing fields default in files too: an agent reads its pods from the previous build's
        // files.
        #[derive(Clone, Debug, Default, PartialEq, serde::Serialize, serde::Deserialize)]
        #[serde(default)]
        pub struct $name {
            $($(#[$fmeta])* pub $field: $ty,)*
            $($($(#[$imeta])* pub $ifield: $ity,)*)?
            $(/// What a later build says beside these.
            #[serde(skip)]
            pub $unknown: $crate::tags::UnknownFields,)?
        }

        const _: () = $crate::tags::check_tags(
            &[$($tag,)* $($extension)?],
            &[$($($itag),*)?],
            !concat!($(stringify!($unknown))?).is_empty(),
        );

        impl $name {
            /// The map body. Tags are permanent: see the source beside each field.
            #[must_use]
            pub fn encode(&self) -> Vec<u8> {
                let mut w = $crate::tags::Writer::default();
                $( if self.$field != <$ty>::default() { w.put($tag, &self.$field); } )*
                $(
                    let inner = &mut $crate::tags::Writer::default();
                    $( if self.$ifield != <$ity>::default() { inner.put($itag, &self.$ifield); } )*
                    w.put_extension($extension, inner);
                )?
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
                let _unknown = f.unknown(&[$($tag,)* $($extension)?])?;
                $( let _inner = f.extension($extension)?; )?
                Ok(Self {
                    $($field: f.get($tag)?,)*
                    $($($ifield: _inner.get($itag)?,)*)?
                    $($unknown: _unknown,)?
                })
            }
        }
    };
}
pub use tagged;
