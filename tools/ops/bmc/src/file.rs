//! `bmc.toml`: the BMC of each machine, and its login.
//!
//! ```toml
//! [defaults]
//! user = "admin"
//! password = "…"
//!
//! [[machine]]
//! name = "a1-01"
//! address = "10.0.1.11"
//! fingerprint = "5F:0B:…"  # optional, as are its own `user` and `password`
//! ```
//!
//! It is not part of `rack.toml`, because every node gets that file.

use serde::Deserialize;

use crate::{Access, Address, Fingerprint, Password};

/// A mistake in the file. None quotes a value, which may be a misplaced password.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FileError {
    /// It is not TOML, or a key is unknown, missing or not a string.
    #[error(
        "line {line} is invalid; [defaults] takes `user` and `password`, and each [[machine]] \
         needs `name` and `address` and takes those two and `fingerprint`, all in quotes"
    )]
    Syntax { line: usize },
    /// It has no machine.
    #[error("it lists no [[machine]]")]
    Empty,
    /// The address has none of the forms of [`Address`].
    #[error(
        "machine {name}: `address` must be HOST, ipmi://HOST[:PORT] or \
         https://HOST[:PORT][/redfish/v1/Systems/ID]"
    )]
    Address { name: String },
    /// The fingerprint is not a SHA-256 hash.
    #[error("machine {name}: `fingerprint` must be the 64 hex digits of a SHA-256 hash")]
    Fingerprint { name: String },
    /// Neither the machine nor the defaults have a part of the login.
    #[error("machine {name} has no `{key}`; add it there or under [defaults]")]
    Login { name: String, key: &'static str },
    /// Two machines have one name or one address, so a command could switch the wrong one.
    #[error("machines {first} and {second} have the same `{key}`")]
    Duplicate { first: String, second: String, key: &'static str },
}

/// A machine, by the name that it has or will have as a node.
#[derive(Clone)]
pub struct Machine {
    pub name: String,
    pub access: Access,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    #[serde(default)]
    defaults: Defaults,
    #[serde(default)]
    machine: Vec<Entry>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct Defaults {
    user: Option<String>,
    password: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Entry {
    name: String,
    address: String,
    user: Option<String>,
    password: Option<String>,
    fingerprint: Option<String>,
}

/// The machines of a file, in its order.
///
/// # Errors
/// The text is invalid.
pub fn parse(text: &str) -> Result<Vec<Machine>, FileError> {
    // The parser's own message would quote the line or the value.
    let file: File = toml::from_str(text).map_err(|error| {
        let before = text.bytes().take(error.span().map_or(0, |span| span.start));
        FileError::Syntax { line: before.filter(|byte| *byte == b'\n').count() + 1 }
    })?;
    let mut machines = Vec::<Machine>::new();
    for entry in file.machine {
        let new = machine(entry, &file.defaults)?;
        let is_same =
            |it: &&Machine| it.name == new.name || it.access.address == new.access.address;
        if let Some(old) = machines.iter().find(is_same) {
            let key = if old.name == new.name { "name" } else { "address" };
            return Err(FileError::Duplicate { first: old.name.clone(), second: new.name, key });
        }
        machines.push(new);
    }
    if machines.is_empty() { Err(FileError::Empty) } else { Ok(machines) }
}

fn machine(entry: Entry, defaults: &Defaults) -> Result<Machine, FileError> {
    let name = || entry.name.clone();
    let login = |own: Option<String>, default: &Option<String>, key| {
        own.or_else(|| default.clone()).ok_or_else(|| FileError::Login { name: name(), key })
    };
    let fingerprint = |text: String| {
        Fingerprint::parse(&text).ok_or_else(|| FileError::Fingerprint { name: name() })
    };
    let access = Access {
        address: Address::parse(&entry.address)
            .ok_or_else(|| FileError::Address { name: name() })?,
        user: login(entry.user, &defaults.user, "user")?,
        password: Password::new(login(entry.password, &defaults.password, "password")?),
        fingerprint: entry.fingerprint.map(fingerprint).transpose()?,
    };
    Ok(Machine { name: entry.name, access })
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "[defaults]\nuser = 'admin'\npassword = 'common'\n\
                        [[machine]]\nname = 'n1'\naddress = '10.0.1.11'\n\
                        [[machine]]\nname = 'n2'\n";

    fn error(text: &str) -> String {
        parse(text).err().expect(text).to_string()
    }

    #[test]
    fn a_machine_overrides_the_default_login() {
        let all = parse(&format!("{TEXT}address = 'ipmi://bmc-2'\npassword = 'own'")).unwrap();
        let show = |Machine { name, access }: &Machine| {
            format!("{name} {} {} {}", access.address, access.user, access.password.expose())
        };
        let expected = ["n1 10.0.1.11 admin common", "n2 ipmi://bmc-2 admin own"];
        assert_eq!(Vec::from_iter(all.iter().map(show)), expected);
    }

    #[test]
    fn no_error_quotes_a_password() {
        for (rest, start) in [
            ("address = 'b'\npassword = 4711", "line 10 "),
            ("address = 'b'\npassword = \"4711", "line 10 "),
            ("address = 'b'\npassword = x4711", "line 10 "),
            ("address = 'b'\npasword = '4711'", "line 10 "),
            ("address = 'b'\nx4711 = ''", "line 10 "),
            ("address = 'https://root:4711@b'", "machine n2: `address`"),
            ("address = 'b'\nfingerprint = '4711'", "machine n2: `fingerprint`"),
        ] {
            let error = error(&format!("{TEXT}{rest}"));
            assert!(error.starts_with(start) && !error.contains("4711"), "{rest}: {error}");
        }
    }

    #[test]
    fn duplicates_and_gaps_are_refused() {
        let twice = format!("{TEXT}address = '10.0.1.11'");
        assert_eq!(error(&twice), "machines n1 and n2 have the same `address`");
        assert!(error(&format!("{}address = 'b'", TEXT.replace("n2", "n1"))).ends_with("`name`"));
        assert!(error(&twice.replace("password = 'common'", "")).contains("n1 has no `password`"));
        assert_eq!(error(""), "it lists no [[machine]]");
    }
}
