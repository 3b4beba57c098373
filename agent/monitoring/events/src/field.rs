//! Field values in the API and in messages.

use std::fmt::{self, Display};

use compact::BTreeMap;

/// Values by field name.
pub type Fields = BTreeMap<String, String>;

/// The type of a field.
pub(crate) trait Field {
    fn add(&self, name: &str, fields: &mut Fields);
}

/// Not generic, so that the many callers share one copy.
#[inline(never)]
fn insert(name: &str, value: &dyn Display, fields: &mut Fields) {
    fields.insert(name.to_owned(), value.to_string());
}

macro_rules! displayed {
    ($($type:ty),*) => {$(
        impl Field for $type {
            fn add(&self, name: &str, fields: &mut Fields) {
                insert(name, self, fields);
            }
        }
    )*};
}

displayed!(String, &'static str, bool, i32, u32, u64, usize);

impl<T: Field> Field for Option<T> {
    fn add(&self, name: &str, fields: &mut Fields) {
        if let Some(value) = self {
            value.add(name, fields);
        }
    }
}

/// The part of a message that shows an optional field, after a prefix.
pub(crate) fn optional(prefix: &'static str, value: Option<impl Display>) -> impl Display {
    fmt::from_fn(move |f| value.as_ref().map_or(Ok(()), |value| write!(f, "{prefix}{value}")))
}

/// For example `1.5 s`.
pub(crate) fn seconds(ms: impl Into<u64>) -> impl Display {
    let ms = ms.into();
    fmt::from_fn(move |f| write!(f, "{:.1} s", ms as f64 / 1e3))
}

/// For example `1.5 GiB`.
pub(crate) fn size(bytes: u64) -> impl Display {
    let units = [(40, "TiB"), (30, "GiB"), (20, "MiB"), (10, "KiB")];
    let unit = units.into_iter().find(|(shift, _)| bytes >> shift != 0);
    fmt::from_fn(move |f| match unit {
        Some((shift, unit)) => write!(f, "{:.1} {unit}", bytes as f64 / (1_u64 << shift) as f64),
        None => write!(f, "{bytes} bytes"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_use_the_largest_unit_that_fits() {
        let sizes = [1023, 1024, 3 << 29].map(|bytes| size(bytes).to_string());
        assert_eq!(sizes, ["1023 bytes", "1.0 KiB", "1.5 GiB"]);
    }
}
