//! Deserialisers that accept the units of specs in `node.toml`: `memory_mib = "30Gi"`,
//! `unused_hours = "7d"`, `cpu = "7500m"`, `second_copies = "no"`. A bare number has the unit that
//! its key names.

use std::fmt;

use sched::spec::units;
use serde::de::{Deserializer, Error, Visitor};

pub(crate) const HOUR_MS: u64 = 3_600_000;

/// Deserialises any scalar as text.
struct Text;

impl Visitor<'_> for Text {
    type Value = String;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a number or a quoted string")
    }

    fn visit_str<E>(self, text: &str) -> Result<String, E> {
        Ok(text.trim().to_owned())
    }

    fn visit_bool<E>(self, truth: bool) -> Result<String, E> {
        Ok(truth.to_string())
    }

    fn visit_i64<E>(self, number: i64) -> Result<String, E> {
        Ok(number.to_string())
    }

    fn visit_u64<E>(self, number: u64) -> Result<String, E> {
        Ok(number.to_string())
    }

    fn visit_f64<E>(self, number: f64) -> Result<String, E> {
        Ok(number.to_string())
    }
}

fn read<'de, D: Deserializer<'de>, T, E: fmt::Display>(
    value: D,
    read: impl Fn(&str) -> Result<T, E>,
) -> Result<T, D::Error> {
    let text = value.deserialize_any(Text)?;
    read(&text).map_err(D::Error::custom)
}

pub(crate) fn mib<'de, D: Deserializer<'de>>(value: D) -> Result<Option<u64>, D::Error> {
    read(value, |text| match text.parse() {
        Ok(mib) => Ok(Some(mib)),
        Err(_) => units::size(text).map(|bytes| Some(bytes >> 20)),
    })
}

/// Rounds up to whole hours.
pub(crate) fn hours<'de, D: Deserializer<'de>>(value: D) -> Result<u64, D::Error> {
    read(value, |text| match text.parse() {
        Ok(hours) => Ok(hours),
        Err(_) => units::duration_ms(text).map(|ms| ms.div_ceil(HOUR_MS)),
    })
}

/// Rounds up to whole seconds. 0 is refused, because it could be meant as "no limit".
pub(crate) fn seconds<'de, D: Deserializer<'de>>(value: D) -> Result<Option<u64>, D::Error> {
    let seconds = read(value, |text| match text.parse() {
        Ok(seconds) => Ok(seconds),
        Err(_) => units::duration_ms(text).map(|ms| ms.div_ceil(1000)),
    })?;
    if seconds == 0 {
        return Err(D::Error::custom("expected at least 1 s; leave the key out for no limit"));
    }
    Ok(Some(seconds))
}

pub(crate) fn cpus<'de, D: Deserializer<'de>>(value: D) -> Result<Option<f64>, D::Error> {
    read(value, |text| {
        // The cast is exact below 2^53.
        let cpus = units::cpu_milli(text).map(|milli| milli as f64 / 1000.0);
        cpus.map(Some).ok_or_else(|| {
            format!(
                "invalid capacity.cpu `{text}`: expected a number of CPUs, such as `7.5` or `7500m`"
            )
        })
    })
}

pub(crate) fn count<'de, D: Deserializer<'de>>(value: D) -> Result<Option<u32>, D::Error> {
    read(value, |text| {
        text.parse().map(Some).map_err(|_| format!("`{text}` is not a whole number"))
    })
}

/// The pods' MTU. It only needs raising, because narrower paths are found without it.
pub(crate) fn mtu<'de, D: Deserializer<'de>>(value: D) -> Result<Option<u16>, D::Error> {
    let bytes = count(value)?.and_then(|bytes| u16::try_from(bytes).ok());
    let help = "expected bytes from 1400 to 9900, such as 8900 for links with an MTU of 9000";
    bytes.filter(|it| (1_400..=9_900).contains(it)).map(Some).ok_or(D::Error::custom(help))
}

pub(crate) fn truth<'de, D: Deserializer<'de>>(value: D) -> Result<bool, D::Error> {
    read(value, |text| {
        units::truth(text).ok_or_else(|| format!("invalid value `{text}`: expected true or false"))
    })
}
