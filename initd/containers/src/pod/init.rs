//! Detects programs that must be PID 1 of their container, such as init systems.

/// Names of inits that refuse to run below another.
const INITS: [&str; 4] = ["init", "systemd", "runit-init", "openrc-init"];
/// systemd's messages for this case, which do not mention the PID.
const SYSTEMD: [&str; 2] = ["been booted with systemd", "to run as user manager"];
/// What may stand between `process` and its number.
const BETWEEN: [&str; 6] = ["no", "nr", "number", "id", "is", "be"];

/// Whether a program is an init by its name: s6-overlay's `/init`, `/sbin/init`, `busybox init`.
#[must_use]
pub fn is_init(argv: &[String]) -> bool {
    let mut names = argv.iter().map(|word| word.rsplit('/').next().unwrap_or_default());
    match names.next() {
        Some("busybox") => names.next() == Some("init"),
        Some(name) => INITS.contains(&name),
        None => false,
    }
}

/// Whether this is the last line of a systemd that is not PID 1.
pub(crate) fn is_from_systemd(last_line: &str) -> bool {
    let text = last_line.to_ascii_lowercase();
    SYSTEMD.iter().any(|phrase| text.contains(phrase))
}

/// Whether a program's last line demands PID 1, like `can only run as pid 1` or `must be run as
/// process no 1`.
#[must_use]
pub(crate) fn asks_for_pid_1(last_line: &str) -> bool {
    let text = last_line.to_ascii_lowercase();
    let words: Vec<&str> =
        text.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty()).collect();
    let numbered = words.iter().enumerate().any(|(at, word)| {
        let mut after = words.iter().skip(at + 1).skip_while(|word| BETWEEN.contains(word));
        *word == "pid1" || matches!(*word, "pid" | "process") && after.next() == Some(&"1")
    });
    numbered || is_from_systemd(last_line)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inits_are_known_by_name() {
        let is = |line: &str| is_init(&line.split(' ').map(str::to_owned).collect::<Vec<_>>());
        for init in ["/init", "/sbin/init --log", "/lib/systemd/systemd", "/bin/busybox init"] {
            assert!(is(init), "{init}");
        }
        for other in ["nginx", "/bin/busybox sh init", "/init.sh", "/usr/bin/tini -- /init", ""] {
            assert!(!is(other), "{other}");
        }
        assert!(!is_init(&[]));
    }

    #[test]
    fn messages_that_demand_pid_1_are_recognised() {
        for text in [
            "s6-overlay-suexec: fatal: can only run as pid 1",
            "init: must be run as PID 1",
            "runit: fatal: must be run as process no 1.",
            "this init can only be process 1",
            "error: PID must be 1, process number 1 is another",
            "Not PID1: giving up",
            "Trying to run as user instance, but the system has not been booted with systemd.",
        ] {
            assert!(asks_for_pid_1(text), "{text}");
        }
        for text in [
            "",
            "cannot connect to 10.0.0.1",
            "a server is running already, says /tmp/pid",
            "worker process 17 exited with code 1",
            "1 process",
        ] {
            assert!(!asks_for_pid_1(text), "{text}");
        }
    }
}
