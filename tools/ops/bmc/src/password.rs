//! A BMC's password, which cannot be printed.

use zeroize::Zeroizing;

/// The rest of a longer message from a BMC is dropped.
const MESSAGE_CHARS_MAX: usize = 300;

/// Wiped when dropped, and without `Debug`.
#[derive(Clone)]
pub struct Password(Zeroizing<String>);

impl Password {
    #[must_use]
    pub fn new(text: String) -> Self {
        Self(Zeroizing::new(text))
    }

    pub(crate) fn expose(&self) -> &str {
        &self.0
    }

    /// Makes a foreign message fit for an error. A server may quote the request in it.
    pub(crate) fn redact(&self, message: &str) -> String {
        let clean = match self.0.is_empty() {
            true => message.to_owned(),
            false => message.replace(self.expose(), "***"),
        };
        clean.replace(char::is_control, " ").chars().take(MESSAGE_CHARS_MAX).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_foreign_message_loses_the_password_and_control_characters() {
        let password = Password::new("hunter2".into());
        assert_eq!(password.redact("bad:\nhunter2\x1b"), "bad: *** ");
        let long = "x".repeat(MESSAGE_CHARS_MAX - 3) + "hunter2 and more";
        assert!(password.redact(&long).ends_with("x***"));
        assert_eq!(Password::new(String::new()).redact("plain"), "plain");
    }
}
