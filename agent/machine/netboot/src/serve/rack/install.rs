//! The key `install` of `rack.toml`.

use serde::{Deserialize, Deserializer, de::Error as _};

/// Where a machine installs itself. It takes only blank disks, or the state disk that it uses.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Install {
    #[default]
    Off,
    /// On the state disk, else on the only blank disk, else on the only two as a mirror.
    Auto,
    /// On the disks with these serial numbers; two become a mirror.
    Disks(Vec<String>),
}

impl<'de> Deserialize<'de> for Install {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let serials = match toml::Value::deserialize(deserializer)? {
            toml::Value::Boolean(on) => return Ok(if on { Self::Auto } else { Self::Off }),
            toml::Value::String(word) if word == "auto" => return Ok(Self::Auto),
            toml::Value::String(word) if word == "off" => return Ok(Self::Off),
            toml::Value::Array(serials) => serials,
            one => vec![one],
        };
        let text = |value: &toml::Value| {
            Some(value.as_str()?.trim().to_owned()).filter(|it| !it.is_empty())
        };
        match serials.iter().map(text).collect::<Option<Vec<_>>>() {
            Some(all) if all.len() == 1 || all.len() == 2 && all[0] != all[1] => {
                Ok(Self::Disks(all))
            }
            _ => Err(D::Error::custom(
                "`install` must be \"auto\", \"off\", a disk's serial number in quotes, or a list of \
                 two different ones for a mirror",
            )),
        }
    }
}
