//! Shortens texts, so that no message or note repeats much of its input.

use std::borrow::Cow;

/// Replaces the middle of a text that has more than `bytes_max` bytes. The end of a message often
/// states a limit or the next step.
pub(crate) fn clipped(text: &str, bytes_max: usize) -> Cow<'_, str> {
    if text.len() <= bytes_max {
        return text.into();
    }
    let half = bytes_max.saturating_sub('…'.len_utf8()) / 2;
    let (head, tail) = (text.floor_char_boundary(half), text.ceil_char_boundary(text.len() - half));
    format!("{}…{}", &text[..head], &text[tail..]).into()
}
