//! Lines, rotation, policies.

use super::*;

fn writer(policy: LogPolicy) -> (std::path::PathBuf, Writer) {
    use std::sync::atomic::{AtomicU32, Ordering};

    static NEXT: AtomicU32 = AtomicU32::new(0);
    let n = NEXT.fetch_add(1, Ordering::Relaxed);
    let dir = std::env::temp_dir().join(format!("quelea-log-{}-{n}", std::process::id()));
    std::fs::create_dir_all(&dir).expect("temporary directory");
    let fd = rustix::fs::open(&dir, OFlags::PATH | OFlags::DIRECTORY, Mode::empty()).expect("open");
    (dir, Writer::new(fd, "c", policy))
}

fn texts(file: &std::path::Path) -> Vec<String> {
    let bytes = std::fs::read(file).expect("log");
    let lines = bytes.split(|b| *b == b'\n').filter(|l| !l.is_empty());
    // The first line is the header.
    lines
        .skip(1)
        .map(|l| {
            let l = parse(l).expect("one of ours");
            format!(
                "{}{}{}",
                l.stream.name().get(3..4).expect("letter"),
                if l.partial { "~" } else { "|" },
                String::from_utf8_lossy(l.text)
            )
        })
        .collect()
}

#[test]
fn dates() {
    for (s, want) in [
        (0, "1970-01-01T00:00:00.000000005Z"),
        (951_782_400, "2000-02-29T00:00:00.000000005Z"),
        (1_795_192_906, "2026-11-20T16:41:46.000000005Z"),
        (4_107_542_399, "2100-02-28T23:59:59.000000005Z"),
        (4_107_542_400, "2100-03-01T00:00:00.000000005Z"),
    ] {
        let mut out = Vec::new();
        timestamp(s * 1_000_000_000 + 5, &mut out);
        assert_eq!(String::from_utf8(out).expect("ascii"), want);
    }
}

#[test]
fn pieces_become_lines_and_streams_do_not_mix() {
    let (dir, mut w) = writer(LogPolicy::default());
    w.feed(Stream::Stdout, b"a", 1);
    w.feed(Stream::Stderr, b"x\n\ny", 2);
    w.feed(Stream::Stdout, b"b\nc d\n", 3);
    w.end(4);
    assert_eq!(texts(&dir.join("c.log")), ["e|x", "e|", "o|ab", "o|c d", "e~y"]);
    std::fs::remove_dir_all(dir).expect("clean up");
}

#[test]
fn parts_end_between_characters_and_the_last_one_is_short() {
    let parts = |text: &str| {
        let (mut lines, mut out) = (Lines::default(), Vec::new());
        lines.feed(Stream::Stdout, text.as_bytes(), 0, &mut out);
        lines.end(0, &mut out);
        let texts = out.split(|b| *b == b'\n').filter_map(parse);
        let texts = Vec::from_iter(texts.map(|l| str::from_utf8(l.text).expect("UTF-8")));
        assert_eq!(texts.concat(), text);
        Vec::from_iter(texts.iter().map(|text| text.len()))
    };
    assert_eq!(parts(&"€".repeat(6000)), [16_383, 1617]);
    assert_eq!(parts(&format!("x{}", "🦀".repeat(4096))), [16_381, 4]);
    assert_eq!(parts(&"é".repeat(8192)), [16_384, 0]);
    assert_eq!(parts(&"x".repeat(16_382)), [16_382, 0]);
}

#[test]
fn long_lines_are_cut_at_the_same_place_however_they_arrive() {
    let line = vec![b'z'; LINE_BYTES_MAX * 2 + 10];
    for chunk in [1000, LINE_BYTES_MAX, LINE_BYTES_MAX + 1, line.len()] {
        let (mut lines, mut out) = (Lines::default(), Vec::new());
        for c in line.chunks(chunk) {
            lines.feed(Stream::Stdout, c, 0, &mut out);
        }
        lines.feed(Stream::Stdout, b"\n", 0, &mut out);
        let parts: Vec<_> = out
            .split(|b| *b == b'\n')
            .filter_map(parse)
            .map(|l| (l.partial, l.text.len()))
            .collect();
        assert_eq!(
            parts,
            [(true, LINE_BYTES_MAX), (true, LINE_BYTES_MAX), (false, 10)],
            "chunk {chunk}"
        );
    }
}

#[test]
fn files_rotate_between_lines_and_old_ones_go() {
    let policy = LogPolicy { file_bytes: 4096, files: 3, overflow: Overflow::Wait };
    let (dir, mut w) = writer(policy);
    for i in 0..1000 {
        w.feed(Stream::Stdout, format!("line {i}\n").as_bytes(), 0);
    }
    let mut all = Vec::new();
    for file in ["c.log.2", "c.log.1", "c.log"] {
        let path = dir.join(file);
        assert!(std::fs::metadata(&path).expect(file).len() <= 4096);
        all.extend(texts(&path));
    }
    assert!(!dir.join("c.log.3").exists());
    let first = 1000 - all.len();
    let want: Vec<String> = (first..1000).map(|i| format!("o|line {i}")).collect();
    assert_eq!(all, want);
    std::fs::remove_dir_all(dir).expect("clean up");
}

#[test]
fn where_logs_are_crowded_each_keeps_its_last_lines_alone() {
    let top = std::env::temp_dir().join(format!("quelea-crowded-{}", std::process::id()));
    let dir = top.join("claim/logs");
    std::fs::create_dir_all(&dir).expect("directory");
    let fd = rustix::fs::open(&dir, OFlags::PATH | OFlags::DIRECTORY, Mode::empty()).expect("open");
    let policy = LogPolicy { file_bytes: 1 << 20, files: 4, overflow: Overflow::Wait };
    let mut w = Writer::new(fd, "c", policy);
    let held = || -> u64 {
        let files = std::fs::read_dir(&dir).expect("logs").flatten();
        files.map(|file| file.metadata().expect("file").len()).sum()
    };
    let line = format!("{}\n", "x".repeat(1000));
    let mut write =
        |lines: u32| (0..lines).for_each(|_| w.feed(Stream::Stdout, line.as_bytes(), 1));
    write(6000);
    assert!(held() > 3 << 20, "{}", held());
    for marker in [top.join(CROWDED_NAME), top.join("claim").join(CROWDED_NAME)] {
        std::fs::write(&marker, "").expect("mark");
        write(300);
        assert!((1_000..200_000).contains(&held()), "{}", held());
        std::fs::remove_file(&marker).expect("mark");
        write(2000);
        assert!(held() > 1 << 20, "{}", held());
    }
    std::fs::remove_dir_all(top).expect("clean up");
}

#[test]
fn a_flood_is_cut_to_its_rate_and_counted() {
    let policy =
        LogPolicy { overflow: Overflow::Drop { bytes_per_s: 100 }, ..LogPolicy::default() };
    let (dir, mut w) = writer(policy);
    let second = 1_000_000_000;
    w.feed(Stream::Stdout, &[b'a'; 300], second);
    assert_eq!(w.dropped, 200);
    w.feed(Stream::Stdout, b"bbbb\n", second + second / 2);
    let got = texts(&dir.join("c.log"));
    assert_eq!(got.len(), 3, "{got:?}");
    assert_eq!(got[0].len(), 102);
    assert_eq!(got[1], "e|[200 bytes of output dropped]");
    assert_eq!(got[2], "o|bbbb");
    std::fs::remove_dir_all(dir).expect("clean up");
}

/// Reads what there is, as line numbers.
fn follow(tail: &mut Tail, seen: &mut Vec<u32>) {
    let mut bytes = Vec::new();
    while tail.read(100, &mut bytes).expect("read") {}
    let lines = bytes.split(|b| *b == b'\n').filter_map(parse);
    seen.extend(lines.map(|l| String::from_utf8_lossy(l.text).parse::<u32>().expect("number")));
}

#[test]
fn following_loses_nothing_across_rotations() {
    let policy = LogPolicy { file_bytes: 4096, files: 4, overflow: Overflow::Wait };
    let (dir, mut w) = writer(policy);
    let mut tail = Tail::oldest(&dir, "c").expect("open");
    let mut seen = Vec::new();
    follow(&mut tail, &mut seen);
    assert_eq!(seen, []);
    for i in 0..2000u32 {
        w.feed(Stream::Stdout, format!("{i}\n").as_bytes(), 0);
        // Sometimes several rotations pass between two looks, but fewer than there are files.
        if i % 190 == 0 {
            follow(&mut tail, &mut seen);
        }
    }
    follow(&mut tail, &mut seen);
    assert!(seen.iter().copied().eq(0..2000), "{seen:?}");
    std::fs::remove_dir_all(dir).expect("clean up");
}

/// A slow reader finishes its file and continues with the oldest retained one. The gap is reported
/// once, with its size.
#[test]
fn a_gap_is_reported_with_its_size() {
    let policy = LogPolicy { file_bytes: 4096, files: 3, overflow: Overflow::Wait };
    let (dir, mut w) = writer(policy);
    let line = |i: u32| format!("{i:05}\n");
    w.feed(Stream::Stdout, line(0).as_bytes(), 0);
    let mut tail = Tail::oldest(&dir, "c").expect("open");
    let mut bytes = Vec::new();
    tail.read(100, &mut bytes).expect("read");
    let line_bytes = bytes.len();
    for i in 1..2000 {
        w.feed(Stream::Stdout, line(i).as_bytes(), 0);
    }
    while tail.read(100, &mut bytes).expect("read") {}
    let lines: Vec<Line<'_>> = bytes.split(|b| *b == b'\n').filter_map(parse).collect();
    let (said, numbers): (Vec<&Line<'_>>, Vec<&Line<'_>>) =
        lines.iter().partition(|l| l.text.starts_with(b"["));
    let said: Vec<_> = said.iter().map(|l| String::from_utf8_lossy(l.text)).collect();
    let [said] = said.as_slice() else { panic!("one gap, not {said:?}") };
    let told: usize = said[1..].split(' ').next().and_then(|n| n.parse().ok()).expect("a number");
    let missing = (2000 - numbers.len()) * line_bytes;
    // The heads of the files between count as bytes, too.
    assert!(told >= missing && told < missing + 22 * 30, "{told}, not {missing}");
    assert_eq!(numbers.last().map(|l| l.text), Some(b"01999".as_slice()));
    std::fs::remove_dir_all(dir).expect("clean up");
}

/// While the writer rotates as fast as it can, the reported gaps must add up to what is missing.
#[test]
fn a_reader_beside_a_fast_writer_knows_what_it_missed() {
    let policy = LogPolicy { file_bytes: 16 << 10, files: 3, overflow: Overflow::Wait };
    let (dir, mut w) = writer(policy);
    let mut tail = Tail::oldest(&dir, "c").expect("open");
    const LINES: u64 = 100_000;
    let writing = std::thread::spawn(move || {
        for i in 0..LINES {
            w.feed(Stream::Stdout, format!("{i:08}\n").as_bytes(), 0);
        }
    });
    let (mut read, mut told, mut last) = (0u64, 0u64, 0u64);
    while last + 1 < LINES {
        let over = writing.is_finished();
        let mut bytes = Vec::new();
        let more = tail.read(64 << 10, &mut bytes).expect("read");
        for line in bytes.split(|b| *b == b'\n').filter_map(parse) {
            let text = std::str::from_utf8(line.text).expect("text");
            if let Some(gap) = text.strip_prefix('[') {
                told +=
                    gap.split(' ').next().and_then(|n| n.parse::<u64>().ok()).expect("a number");
            } else {
                let n: u64 = text.parse().expect("a number");
                assert!(n == 0 || n > last, "{n} after {last}");
                (read, last) = (read + 1, n);
            }
        }
        assert!(more || !over || last + 1 == LINES, "it ended at {last}");
    }
    writing.join().expect("writer");
    // "1970-01-01T00:00:00.000000000Z stdout F 00000000\n"
    let lost = (LINES - read) * 49;
    assert!(told >= lost && told <= lost + lost / 100 + 1000, "{told} told, {lost} lost");
    std::fs::remove_dir_all(dir).expect("clean up");
}

/// A reader opens the log after a file is created but before its header is written.
#[test]
fn a_file_opened_before_its_header_still_reports_gaps() {
    let (dir, _) = writer(LogPolicy::default());
    let log = |n: &str, text: &str| std::fs::write(dir.join(format!("c.log{n}")), text).unwrap();
    log("", "");
    let mut tail = Tail::oldest(&dir, "c").expect("open");
    let line = |i: u32| format!("1970-01-01T00:00:00.000000000Z stdout F {i}\n");
    log("", &format!("#100\n{}", line(1)));
    let mut bytes = Vec::new();
    tail.read(1000, &mut bytes).expect("read");
    std::fs::rename(dir.join("c.log"), dir.join("c.log.1")).unwrap();
    log("", &format!("#500\n{}", line(2)));
    tail.read(1000, &mut bytes).expect("read");
    let text = String::from_utf8(bytes).expect("text");
    assert!(text.contains("[100 bytes") && text.contains("[353 bytes"), "{text}");
    std::fs::remove_dir_all(dir).expect("clean up");
}

#[test]
fn the_last_non_blank_line_is_kept_until_the_next_start() {
    let (dir, mut w) = writer(LogPolicy::default());
    w.feed(Stream::Stderr, b"Traceback\n  File x\nError: \x1b[1mno\tdatabase\n\n  \n", 1);
    assert_eq!(w.last_line(), "Error:  [1mno database");
    w.feed(Stream::Stdout, &[b'x'; 5000], 1);
    w.end(2);
    assert_eq!(w.last_line().len(), LAST_LINE_BYTES_MAX);
    w.begin(3);
    assert_eq!(w.last_line(), "");
    std::fs::remove_dir_all(dir).expect("clean up");
}

#[test]
fn the_last_lines_may_lie_in_several_files() {
    let policy = LogPolicy { file_bytes: 4096, files: 3, overflow: Overflow::Wait };
    let (dir, mut w) = writer(policy);
    for i in 0..300u32 {
        w.feed(Stream::Stdout, format!("{i}\n").as_bytes(), 0);
    }
    for n in [0, 1, 5, 100, 150, 100_000] {
        let mut seen = Vec::new();
        follow(&mut Tail::last(&dir, "c", n).expect("open"), &mut seen);
        let first = 300 - u32::try_from(n).expect("small").min(seen.len() as u32);
        assert!(seen.iter().copied().eq(first..300), "{n}: {seen:?}");
        assert!(n > 150 || seen.len() == n, "{n}: {}", seen.len());
    }
    assert!(Tail::oldest(&dir, "../c").is_err());
    std::fs::remove_dir_all(dir).expect("clean up");
}

#[test]
fn lines_that_a_full_disk_has_refused_are_marked_once() {
    let (dir, mut log) =
        writer(LogPolicy { file_bytes: 1 << 20, files: 2, overflow: Overflow::Wait });
    log.feed(Stream::Stdout, b"before\n", 1);
    let file = log.file.take().expect("open");
    write_all(file.as_fd(), b"1970-01-01T00:00:00.000000002Z stdout F to").expect("a torn line");
    log.file = Some(rustix::fs::open("/dev/full", OFlags::RDWR, Mode::empty()).expect("device"));
    for text in ["torn\n", "after\n", "more\n"] {
        log.feed(Stream::Stdout, text.as_bytes(), 2);
    }
    let mark = "e|[45 bytes dropped: disk full or broken]";
    assert_eq!(texts(&dir.join("c.log")), ["o|before", "o|to", mark, "o|after", "o|more"]);
    std::fs::remove_dir_all(dir).expect("temporary directory");
}
