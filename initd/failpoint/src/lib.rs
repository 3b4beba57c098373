//! Failpoints for crash tests. An agent of a debug build that reaches the step named in `RUN/fall`
//! kills itself with SIGKILL, once. Other builds contain none of this.
//!
//! The steps of a pod's start, in order: `admitted`, `fetching`, `fetched`, `directory`, `files`,
//! `userns`, `root`, `network`, `overlay`, `shim`, `prepared`, `running`. The steps of its removal:
//! `teardown`, `killed`, `unmounted`.

#[cfg(debug_assertions)]
static FILE: std::sync::OnceLock<std::path::PathBuf> = std::sync::OnceLock::new();
#[cfg(debug_assertions)]
static AT_START: std::sync::OnceLock<String> = std::sync::OnceLock::new();

/// The file's name in the node's `run` directory.
pub const FILE_NAME: &str = "fall";

/// Sets the directory that holds the file.
pub fn watch(run: &std::path::Path) {
    #[cfg(debug_assertions)]
    if let Ok(text) = std::fs::read_to_string(FILE.get_or_init(|| run.join(FILE_NAME))) {
        let _ = AT_START.set(text);
    }
    #[cfg(not(debug_assertions))]
    let _ = run;
}

/// Whether the file said `minimal` at the start. The agent then acts as a build without features.
#[inline(always)]
#[must_use]
pub fn is_minimal() -> bool {
    #[cfg(debug_assertions)]
    return AT_START.get().is_some_and(|text| text == "minimal");
    #[cfg(not(debug_assertions))]
    false
}

/// Crashes the agent if the file names this failpoint.
#[inline]
pub fn hit(name: &str) {
    #[cfg(debug_assertions)]
    if let Some(file) = FILE.get()
        && std::fs::read_to_string(file).is_ok_and(|text| text.trim() == name)
        // Removing the file lets the next agent get past this point.
        && std::fs::remove_file(file).is_ok()
    {
        let _ = nix::sys::signal::kill(nix::unistd::getpid(), nix::sys::signal::Signal::SIGKILL);
        // The signal is asynchronous; this thread must not continue meanwhile.
        loop {
            std::thread::park();
        }
    }
    #[cfg(not(debug_assertions))]
    let _ = name;
}
