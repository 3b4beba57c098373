//! Kubernetes' quantities: a decimal number with an exponent, or with a decimal or binary suffix.

use sched::spec::units;

use crate::yaml::Node;

/// From this number on, the suffix `m` cannot have been meant as Docker's mebibytes.
const MILLIBYTES_MIN: f64 = (1_u64 << 26) as f64;

/// `None` for a negative quantity too; no field that is read allows one.
pub(crate) fn value(text: &str) -> Option<f64> {
    let text = text.trim();
    let text = text.strip_prefix('+').unwrap_or(text);
    let end = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    let (number, suffix) = text.split_at(end);
    let decimal =
        ["n", "u", "m", "", "k", "M", "G", "T", "P", "E"].iter().position(|it| *it == suffix);
    let binary = ["Ki", "Mi", "Gi", "Ti", "Pi", "Ei"].iter().position(|it| *it == suffix);
    let exponent = match (decimal, binary) {
        (Some(place), _) => 3 * (place as i32 - 3),
        (_, Some(place)) => {
            return Some(number.parse::<f64>().ok()? * 1024_f64.powi(place as i32 + 1));
        }
        _ => suffix.strip_prefix(['e', 'E'])?.parse().ok()?,
    };
    format!("{number}e{exponent}").parse().ok()
}

pub(crate) fn is_valid(text: &str) -> bool {
    value(text).is_some()
}

/// `512m` is half a byte for Kubernetes, which warns of it.
pub(crate) fn is_size(text: &str) -> bool {
    value(text).is_some_and(|bytes| !text.ends_with('m') || bytes * 1000.0 >= MILLIBYTES_MIN)
}

fn bytes_of(text: &str) -> Option<u64> {
    let exact = units::size(text).ok().filter(|_| !(text.ends_with('m') && is_size(text)));
    exact.or_else(|| Some(value(text)?.ceil() as u64))
}

impl Node {
    /// A quantity in thousandths.
    pub(super) fn milli(&self) -> Option<u64> {
        let rounded_up = |text: &str| Some(((value(text)? * 1e9).round() / 1e6).ceil() as u64);
        self.parsed(|text| units::milli(text).filter(|it| *it > 0).or_else(|| rounded_up(text)))
    }

    pub(super) fn bytes(&self) -> Option<u64> {
        self.parsed(bytes_of)
    }

    /// A size for a spec: as it is written, if a spec reads that alike.
    pub(super) fn size(&self) -> Option<String> {
        self.parsed(|text| {
            let bytes = bytes_of(text)?;
            Some(if units::size(text) == Ok(bytes) { text.to_owned() } else { bytes.to_string() })
        })
    }
}
