//! The version and the commit of this program.

use std::sync::{LazyLock, OnceLock};

static COMMIT: OnceLock<&str> = OnceLock::new();

/// Called by `main`, so that no library has to be compiled again after a commit.
pub fn set_commit(commit: &'static str) {
    COMMIT.get_or_init(|| commit);
}

/// Empty if it is not known.
#[must_use]
pub fn commit() -> &'static str {
    COMMIT.get().copied().unwrap_or_default()
}

/// What `--version` prints after the program's name, such as `0.4.0 (1a2b3c4)`.
#[must_use]
pub fn text() -> &'static str {
    static TEXT: LazyLock<String> = LazyLock::new(|| match commit() {
        "" => env!("CARGO_PKG_VERSION").into(),
        commit => format!("{} ({commit})", env!("CARGO_PKG_VERSION")),
    });
    &TEXT
}
