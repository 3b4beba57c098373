//! How a container ended: the fields that the events about exits share.

use std::fmt::{self, Display};

use crate::field::{Field, Fields, optional, seconds};

/// A Unix signal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Signal {
    pub number: i32,
    /// Such as `SIGKILL`; `None` for a real-time signal.
    pub name: Option<&'static str>,
}

impl Display for Signal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.name {
            Some(name) => write!(f, "{name} ({})", self.number),
            None => write!(f, "signal {}", self.number),
        }
    }
}

impl Field for Signal {
    fn add(&self, name: &str, fields: &mut Fields) {
        self.number.add(name, fields);
    }
}

/// The details of a container's exit. It displays as the rest of a sentence about the container.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Termination {
    pub exit_code: Option<i32>,
    pub signal: Option<Signal>,
    /// The kernel killed it for exceeding its memory limit.
    pub oom: bool,
    /// The failure of the probe for which it was stopped.
    pub probe_error: Option<String>,
    /// The stop signal that it ignored, and the grace period in milliseconds.
    pub ignored_stop: Option<(Signal, u32)>,
    /// It left background processes, which were killed.
    pub left_processes: bool,
    /// Its last line of output.
    pub last_output: Option<String>,
    /// `None` if it is not restarted.
    pub restart_in_ms: Option<u32>,
}

impl Termination {
    /// The names of its fields in the API.
    #[cfg(test)]
    pub(crate) const FIELDS: [&str; 7] = [
        "exit_code",
        "signal",
        "probe_error",
        "grace_ms",
        "left_processes",
        "last_output",
        "restart_in_ms",
    ];
}

impl Field for Termination {
    fn add(&self, _: &str, fields: &mut Fields) {
        self.exit_code.add("exit_code", fields);
        self.signal.add("signal", fields);
        self.probe_error.add("probe_error", fields);
        self.ignored_stop.map(|(_, grace_ms)| grace_ms).add("grace_ms", fields);
        self.left_processes.then_some(true).add("left_processes", fields);
        self.last_output.add("last_output", fields);
        self.restart_in_ms.add("restart_in_ms", fields);
    }
}

/// Released clients look for "exited with code N" and "left processes behind".
impl Display for Termination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.exit_code, self.signal) {
            (Some(code), _) => write!(f, "exited with code {code}")?,
            (None, Some(signal)) => write!(f, "was killed by {signal}")?,
            (None, None) => f.write_str("exited")?,
        }
        if let Some(error) = &self.probe_error {
            write!(f, " after it was stopped as unhealthy ({error})")?;
        } else if self.oom {
            f.write_str(": out of memory (OOM); raise `memory` or reduce its memory use")?;
        }
        if let Some((signal, grace_ms)) = self.ignored_stop {
            write!(f, "; it {}", stop_timeout(signal, grace_ms, None))?;
        }
        if self.left_processes {
            f.write_str(
                "; it left processes behind, which were killed: a container ends when its main \
                 process exits, so run the program in the foreground",
            )?;
        }
        let output = optional("; last output: ", self.last_output.as_ref());
        write!(f, "{output}{}", optional("; starts again in ", self.restart_in_ms.map(seconds)))
    }
}

/// The rest of a sentence about a container that ignored its stop signal.
pub(crate) fn stop_timeout(signal: Signal, grace_ms: u32, setting: Option<&str>) -> impl Display {
    fmt::from_fn(move |f| {
        write!(f, "did not exit within {} of {signal} and is killed", seconds(grace_ms))?;
        match setting {
            Some(setting) => write!(
                f,
                " early, because the node setting `{setting}` limits this shutdown: raise it with \
                 `quelea node set`"
            ),
            None => f.write_str(
                ": handle that signal in the program, or set another signal or grace period in \
                 `stop`",
            ),
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_documented_fields_are_the_reported_ones() {
        let signal = Signal { number: 9, name: Some("SIGKILL") };
        let all = Termination {
            exit_code: Some(1),
            signal: Some(signal),
            oom: true,
            probe_error: Some("timeout".into()),
            ignored_stop: Some((signal, 1)),
            left_processes: true,
            last_output: Some("bye".into()),
            restart_in_ms: Some(0),
        };
        let (mut fields, mut documented) = (Fields::new(), Termination::FIELDS);
        all.add("", &mut fields);
        documented.sort_unstable();
        assert_eq!(Vec::from_iter(fields.keys().map(String::as_str)), documented);
        assert_eq!(fields["signal"], "9");
    }
}
