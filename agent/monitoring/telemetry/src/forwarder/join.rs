//! Joins the parts in which a log file holds a long line. No IO.

use std::borrow::Cow;

use containers::log::{self, Line, PART_BYTES_MIN, Stream};

/// What a sink gets for one line of output.
pub(crate) struct Message<'a> {
    pub(crate) time: &'a str,
    pub(crate) stream: Stream,
    /// The line continues in the next message of this stream.
    pub(crate) is_partial: bool,
    pub(crate) text: Cow<'a, [u8]>,
}

/// A shorter partial line was cut off by its program's exit, and has no further part.
fn is_continued(line: &Line<'_>) -> bool {
    line.partial && line.text.len() >= PART_BYTES_MIN
}

/// The length of the longest prefix of `lines` that ends within no long line of either stream.
pub(super) fn whole_bytes(lines: &[u8]) -> usize {
    let (mut is_open, mut end, mut whole) = ([false; 2], 0, 0);
    for text in lines.split_inclusive(|byte| *byte == b'\n') {
        if let Some(line) = text.strip_suffix(b"\n").and_then(log::parse) {
            is_open[line.stream as usize] = is_continued(&line);
        }
        end += text.len();
        whole = if is_open == [false; 2] { end } else { whole };
    }
    whole
}

/// A line above `bytes_max` becomes several messages.
pub(super) fn messages<'a>(lines: &[Line<'a>], bytes_max: usize) -> Vec<Message<'a>> {
    let mut all: Vec<Message<'a>> = Vec::new();
    // By stream, the index of the message that the next line continues.
    let mut open: [Option<usize>; 2] = [None; 2];
    for line in lines {
        let (Line { time, stream, text, .. }, is_partial) = (*line, is_continued(line));
        let open = &mut open[stream as usize];
        match open.map(|at| &mut all[at]).filter(|it| it.text.len() + text.len() <= bytes_max) {
            Some(message) => {
                message.text.to_mut().extend_from_slice(text);
                message.is_partial = is_partial;
            }
            None => {
                *open = Some(all.len());
                all.push(Message { time, stream, is_partial, text: text.into() });
            }
        }
        open.take_if(|_| !is_partial);
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    const PART: usize = log::LINE_BYTES_MAX;

    fn file(lines: &[(&str, usize)]) -> Vec<u8> {
        let line = |(head, bytes): &(&str, usize)| format!("t {head} {}\n", "x".repeat(*bytes));
        String::from_iter(lines.iter().map(line)).into()
    }

    #[test]
    fn parts_are_joined_by_stream_up_to_the_limit() {
        let (part, other, cut_off) = (("stdout P", PART), ("stderr F", 1), ("stdout P", 2));
        let file = file(&[part, other, part, ("stdout F", 5), cut_off, ("stdout F", 3)]);
        let lines = Vec::from_iter(file.split(|byte| *byte == b'\n').filter_map(log::parse));
        let sizes = |bytes_max| {
            let all = messages(&lines, bytes_max);
            Vec::from_iter(all.iter().map(|it| (it.text.len(), it.is_partial)))
        };
        assert_eq!(sizes(usize::MAX), [(2 * PART + 5, false), (1, false), (2, false), (3, false)]);
        assert_eq!(sizes(2 * PART)[..3], [(2 * PART, true), (1, false), (5, false)]);
    }

    #[test]
    fn a_batch_ends_between_whole_lines() {
        let whole = file(&[("stdout P", PART), ("stdout F", 0), ("stderr P", 7)]);
        let open = file(&[("stdout P", PART), ("stderr F", 1)]);
        assert_eq!(whole_bytes(&[&whole[..], &open].concat()), whole.len());
        assert_eq!(whole_bytes(&open), 0);
    }
}
