//! Time zone rules, read from the operator's machine because nodes have no zone database.

use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Context as _, Result, bail};

use ops_context::input;

const ZONES: &str = "/usr/share/zoneinfo";

/// Returns a zone's current rule as a POSIX `TZ` string: `CET-1CEST,M3.5.0,M10.5.0/3`.
pub(super) fn rule(zone: &str) -> Result<String> {
    rule_in(Path::new(ZONES), zone)
}

fn rule_in(dir: &Path, zone: &str) -> Result<String> {
    let path = dir.join(zone);
    let bytes = match input::SETTINGS.read(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound && dir.exists() => {
            bail!(
                "there is no time zone `{zone}` in {}; write one like `Europe/Berlin`",
                dir.display()
            )
        }
        Err(error) if error.kind() == ErrorKind::NotFound => {
            bail!(
                "the spec uses the time zone `{zone}`, but this machine has no zone database: apt-get install tzdata"
            )
        }
        other => other.with_context(|| format!("cannot read {}", path.display()))?,
    };
    let rule =
        footer(&bytes).with_context(|| format!("{} is not a time zone file", path.display()))?;
    if rule.is_empty() {
        bail!(
            "the time zone `{zone}` has no recurring rule for its future UTC offsets, which cron \
             schedules need; use a neighbouring zone or UTC"
        );
    }
    Ok(rule.to_owned())
}

/// Returns the footer of a TZif file (RFC 8536, 3.3).
fn footer(bytes: &[u8]) -> Option<&str> {
    let line = bytes.starts_with(b"TZif").then_some(bytes)?.strip_suffix(b"\n")?;
    let at = line.iter().rposition(|byte| *byte == b'\n')?;
    std::str::from_utf8(line.get(at + 1..)?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_zones_rule_is_the_last_line_of_its_file() {
        let dir = std::env::temp_dir().join(format!("quelea-zones-{}", std::process::id()));
        std::fs::create_dir_all(dir.join("Europe")).unwrap();
        let write = |name: &str, bytes: &[u8]| std::fs::write(dir.join(name), bytes).unwrap();
        write("Europe/Berlin", b"TZif2\0\0\n\x01\x02\nCET-1CEST,M3.5.0,M10.5.0/3\n");
        write("Odd", b"TZif2\0\0\n\n");
        write("text", b"hello\n");
        assert_eq!(rule_in(&dir, "Europe/Berlin").unwrap(), "CET-1CEST,M3.5.0,M10.5.0/3");
        let error = |zone: &str| format!("{:#}", rule_in(&dir, zone).unwrap_err());
        assert!(error("Odd").contains("no recurring rule"));
        assert!(error("text").contains("is not a time zone"));
        assert!(error("Europe/Paris").contains("there is no time zone `Europe/Paris`"));
        std::fs::remove_dir_all(&dir).unwrap();
        assert!(error("Odd").contains("apt-get install tzdata"));
    }
}
