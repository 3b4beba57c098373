//! Records with more fields than one body may have.

use sched::tags::check_tags;
use sched::{Error, NodeRecord};

/// Defines `Wide` with 63 fields and an extension, as the node record has.
macro_rules! wide {
    ($($tag:literal $field:ident)*) => {
        sched::tagged! {
            pub struct Wide("wide record", max 4096) {
                $($tag => $field: u8,)*
                extension 89 {
                    90 => first: String,
                    128 => second: u64,
                }
            }
        }

        sched::tagged! {
            /// The same before it had the extension.
            pub struct Released("wide record", max 4096) {
                $($tag => $field: u8,)*
                _ => unknown,
            }
        }

        fn all_set() -> Wide {
            Wide { $($field: $tag,)* first: "x".into(), second: 7 }
        }
    };
}

wide! {
    1 f1 2 f2 3 f3 4 f4 5 f5 6 f6 7 f7 8 f8 9 f9 10 f10 11 f11 12 f12 13 f13
    14 f14 15 f15 16 f16 17 f17 18 f18 19 f19 20 f20 21 f21 22 f22 23 f23 24 f24 25 f25 26 f26
    27 f27 28 f28 29 f29 30 f30 31 f31 32 f32 33 f33 34 f34 35 f35 36 f36 37 f37 38 f38 39 f39
    40 f40 41 f41 42 f42 43 f43 44 f44 45 f45 46 f46 47 f47 48 f48 49 f49 50 f50 51 f51 52 f52
    53 f53 54 f54 55 f55 56 f56 57 f57 58 f58 59 f59 60 f60 61 f61 62 f62 63 f63
}

/// Counts as the reader of release 0.5 does, for tags and lengths of one byte.
fn fields(mut body: &[u8]) -> usize {
    let mut count = 0;
    while let [tag, length, rest @ ..] = body {
        assert!(*tag < 96 && *length < 128, "release 0.5 refuses unknown tags from 96 to 127");
        (body, count) = (&rest[usize::from(*length)..], count + 1);
    }
    count
}

#[test]
fn an_older_reader_passes_over_an_extension() {
    let body = all_set().encode();
    assert_eq!(Wide::decode(&body), Ok(all_set()));
    assert_eq!(fields(&body), 64, "65 are set, and release 0.5 refuses more than 64");
    let read = Released::decode(&body).unwrap();
    assert_eq!((read.f1, read.f63), (1, 63));
    assert_eq!(read.encode(), body);
    assert!(Wide::default().encode().is_empty(), "an empty extension is not written");
}

#[test]
fn the_node_record_reads_the_extension_of_a_later_build() {
    let record = NodeRecord { boot: 7, ..NodeRecord::default() };
    let with = |extension: &[u8]| NodeRecord::decode(&[&record.encode(), extension].concat());
    assert_eq!(with(&[89, 4, 0xff, 0x7f, 1, 1]), Ok(record.clone()));
    assert!(matches!(with(&[89, 3, 0xff, 0x7f, 1]), Err(Error::Truncated { .. })));
}

#[test]
fn a_definition_that_releases_would_misread_is_refused() {
    let passes = |tags: &[u16], inner: &[u16], keeps_unknown| {
        std::panic::catch_unwind(|| check_tags(tags, inner, keeps_unknown)).is_ok()
    };
    let many = Vec::from_iter(200..400);
    assert!(passes(&many[..64], &many[64..128], false) && passes(&[1, 96], &[], true));
    assert!(!passes(&many[..65], &[], false) && !passes(&[1], &many[..65], false));
    assert!(!passes(&[1, 1], &[], false) && !passes(&[1], &[1], false));
    assert!(!passes(&[1], &[96], false) && !passes(&[1], &[2], true));
}
