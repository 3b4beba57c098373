//! Reads restic's standard error. Restic retries a refused request for a quarter of an hour, so a
//! wrong key or a full bucket has to be recognised from its messages. No IO.

use std::collections::VecDeque;
use std::time::Duration;

use compact::BTreeMap;

/// A request that is refused this often, for this long, will not succeed.
const FAILURES_MAX: u32 = 3;
const FAILING_MAX: Duration = Duration::from_secs(10);
/// The time to end after a write has failed for good. Restic 0.18 can deadlock instead.
const EXIT_TIMEOUT: Duration = Duration::from_secs(3);
/// Begins the cause when restic has passed its deadline without a message.
pub(super) const NO_RESULT: &str = "no result within";
/// Failing requests that are tracked; restic has only a few connections.
const REQUESTS_MAX: usize = 64;
/// The last lines that an error quotes, and the length of each.
const LINES_MAX: usize = 3;
const LINE_BYTES_MAX: usize = 300;

/// Words in the errors that waiting does not cure.
const FULL: &[&str] =
    &["no space", "quota", "storage full", "insufficient storage", "minimum free"];
const WRONG_KEY: &[&str] = &["signature", "access key", "access denied"];
const NO_ACCESS: &[&str] = &["permission denied", "read-only file system"];
/// Words in the error for a file that was deleted or replaced after restic had listed it.
const VANISHED: &[&str] =
    &["no such file or directory", "changed type", "not a directory", "stale"];
/// Words in the error for a damaged file in `snapshots`.
pub(super) const UNREADABLE_SNAPSHOT: &str = "failed to load snapshot";

struct FailingRequest {
    since: Duration,
    failures: u32,
    cause: String,
}

#[derive(Default)]
pub(super) struct Messages {
    requests: BTreeMap<String, FailingRequest>,
    /// The time and cause of the first write that restic gave up.
    failed_write: Option<(Duration, String)>,
    lines: VecDeque<String>,
    /// The first error that is about a part of the work, other than a vanished file.
    pub(super) first_error: Option<String>,
    has_vanished_files: bool,
    /// A listing leaves these out, and succeeds.
    pub(super) unreadable_snapshots: u64,
}

impl Messages {
    /// `now` counts from the start of the program.
    pub(super) fn push(&mut self, line: &str, now: Duration) {
        let is_error = line.contains(r#""message_type":"error""#);
        let line = text_of(line);
        self.unreadable_snapshots += u64::from(line.contains(UNREADABLE_SNAPSHOT));
        // A file's name comes before the cause, and must not pass for it.
        let cause = line.rsplit([':', '"']).next().unwrap_or_default();
        if is_error && has(cause, VANISHED) {
            self.has_vanished_files = true;
        } else if is_error {
            self.first_error.get_or_insert_with(|| shortened(line.trim().trim_end_matches(':')));
        }
        if let Some((request, _)) = line.split_once(" operation successful after ") {
            self.requests.remove(request);
        } else if let Some((request, rest)) = line.split_once(" returned error, retrying after ") {
            if self.requests.len() < REQUESTS_MAX || self.requests.contains_key(request) {
                let new = FailingRequest { since: now, failures: 0, cause: String::new() };
                let failing = self.requests.entry(request.to_owned()).or_insert(new);
                failing.failures += 1;
                failing.cause = shortened(rest.split_once(": ").map_or(rest, |(_, cause)| cause));
            }
        } else {
            if let Some((_, cause)) = line.split_once(") failed: ").filter(|_| is_data_write(&line))
            {
                self.failed_write.get_or_insert_with(|| (now, shortened(cause)));
            }
            let lines = line.lines().map(str::trim).filter(|line| !line.is_empty());
            self.lines.extend(lines.map(|line| shortened(line.trim_start_matches("Fatal: "))));
            self.lines.drain(..self.lines.len().saturating_sub(LINES_MAX));
        }
    }

    /// The error of a request that keeps failing, or of one that should have ended the program.
    pub(super) fn lasting_failure(&self, now: Duration, patience: Duration) -> Option<&str> {
        let lasts = |request: &&FailingRequest| {
            let is_final = [FULL, WRONG_KEY, NO_ACCESS].iter().any(|it| has(&request.cause, it));
            request.failures >= FAILURES_MAX
                && now.saturating_sub(request.since)
                    >= if is_final { FAILING_MAX } else { patience }
        };
        let fatal = self.failed_write.as_ref().filter(|(at, _)| *at + EXIT_TIMEOUT <= now);
        let retried = || self.requests.values().find(lasts).map(|request| &request.cause);
        fatal.map(|(_, cause)| cause).or_else(retried).map(String::as_str)
    }

    pub(super) fn lacks_only_vanished_files(&self) -> bool {
        self.has_vanished_files && self.first_error.is_none()
    }

    /// Restic takes a missing bucket for a passing failure, though `restic init` would create it.
    pub(super) fn is_bucket_missing(&self) -> bool {
        self.requests.values().any(|request| request.cause.contains("bucket does not exist"))
    }

    /// What restic said last; empty if nothing.
    pub(super) fn summary(&self) -> String {
        match self.requests.values().next().filter(|_| self.lines.is_empty()) {
            Some(request) => request.cause.clone(),
            None => Vec::from_iter(self.lines.iter().map(String::as_str)).join("; "),
        }
    }
}

/// How long a command waits for a server that is down. A transfer is worth as long as restic tries.
/// The upkeep holds up this node's backups, and another node can do it.
pub(super) fn patience(command: &str) -> Duration {
    match command {
        "backup" | "restore" | "dump" => Duration::MAX,
        "check" | "forget" | "repair" => 6 * FAILING_MAX,
        _ => FAILING_MAX,
    }
}

/// Restic goes on when it cannot renew its lock once.
fn is_data_write(line: &str) -> bool {
    line.starts_with("Save(<") && !line.starts_with("Save(<lock/")
}

/// With `--json`, restic wraps some of its messages.
fn text_of(line: &str) -> String {
    let json: serde_json::Value = serde_json::from_str(line).unwrap_or_default();
    let message = json["message"].as_str().or(json["error"]["message"].as_str());
    message.unwrap_or(line).to_owned()
}

fn shortened(text: &str) -> String {
    text[..text.floor_char_boundary(LINE_BYTES_MAX)].trim_end_matches('.').to_owned()
}

fn has(cause: &str, words: &[&str]) -> bool {
    words.iter().any(|word| cause.to_lowercase().contains(word))
}

/// The next step after a failure of the storage.
pub(super) fn advice(cause: &str) -> &'static str {
    if cause.starts_with(NO_RESULT) {
        "check that the storage answers and that the node's CPU is not overloaded, then try again"
    } else if has(cause, FULL) {
        "it is full: make room there, or keep fewer backups"
    } else if has(cause, WRONG_KEY) {
        "check the S3 key (AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY), its rights and the bucket's \
         quota"
    } else {
        "check that the storage is reachable from the nodes, accepts the credentials and has room"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fail(messages: &mut Messages, request: &str, at_s: u64) {
        let line = format!("{request} returned error, retrying after 1.5s: Access Denied.");
        messages.push(&line, Duration::from_secs(at_s));
    }

    #[test]
    fn only_a_request_that_keeps_failing_ends_the_program() {
        let mut messages = Messages::default();
        let lasting = |messages: &Messages, at_s| {
            messages
                .lasting_failure(Duration::from_secs(at_s), patience("backup"))
                .map(str::to_owned)
        };
        for (request, at_s) in [("Save(<data/1>)", 0), ("Save(<data/2>)", 1), ("Save(<data/3>)", 2)]
        {
            fail(&mut messages, request, at_s);
        }
        assert_eq!(lasting(&messages, 600), None, "a retry may be a slow upload");
        fail(&mut messages, "Save(<data/1>)", 3);
        fail(&mut messages, "Save(<data/1>)", 6);
        assert_eq!(lasting(&messages, 9), None);
        assert_eq!(lasting(&messages, 10).as_deref(), Some("Access Denied"));
        messages.push("Save(<data/1>) operation successful after 3 retries", FAILING_MAX);
        assert_eq!(lasting(&messages, 600), None);
    }

    #[test]
    fn silence_is_not_blamed_on_the_storage_alone() {
        assert!(advice("no result within 20 s").contains("CPU"));
        assert!(!advice("503 Service Unavailable").contains("CPU"));
    }

    #[test]
    fn a_transfer_outlasts_an_outage() {
        let mut messages = Messages::default();
        let line = "Save(<data/1>) returned error, retrying after 1s: 503 Service Unavailable";
        (0..5).for_each(|_| messages.push(line, Duration::ZERO));
        assert_eq!(messages.lasting_failure(60 * FAILING_MAX, patience("backup")), None);
        assert!(messages.lasting_failure(6 * FAILING_MAX, patience("check")).is_some());
        assert_eq!(
            messages.lasting_failure(FAILING_MAX, patience("cat")),
            Some("503 Service Unavailable")
        );
    }

    #[test]
    fn an_unreadable_file_is_not_taken_for_a_vanished_one() {
        let mut messages = Messages::default();
        let mut is_harmless = |text: &str| {
            let line = serde_json::json!({"message_type": "error", "error": {"message": text}});
            messages.push(&line.to_string(), Duration::ZERO);
            messages.lacks_only_vanished_files()
        };
        assert!(is_harmless("lstat /volumes/a/tmp: no such file or directory"));
        assert!(!is_harmless("read /volumes/a/stale: input/output error"));
    }

    #[test]
    fn a_program_that_hangs_after_a_failed_write_is_ended() {
        let mut messages = Messages::default();
        for harmless in ["Save(<lock/1>) failed: no space", "Load(<data/1>, 0, 0) failed: gone"] {
            messages.push(harmless, Duration::ZERO);
        }
        assert_eq!(messages.lasting_failure(FAILING_MAX, patience("backup")), None);
        messages.push("Save(<data/1>) failed: write /r/1: no space", FAILING_MAX);
        assert_eq!(
            messages.lasting_failure(FAILING_MAX, patience("backup")),
            None,
            "it may end by itself"
        );
        let cause = messages.lasting_failure(FAILING_MAX + EXIT_TIMEOUT, patience("backup"));
        assert_eq!(cause, Some("write /r/1: no space"));
    }

    #[test]
    fn the_last_messages_are_quoted_without_their_json() {
        let mut messages = Messages::default();
        let exit = r#"{"message_type":"exit_error","code":1,"message":"Fatal: c\nd"}"#;
        for line in ["a", r#"{"message_type":"error","error":{"message":"b"}}"#, "", exit] {
            messages.push(line, Duration::ZERO);
        }
        assert_eq!(messages.summary(), "b; c; d");
    }
}
