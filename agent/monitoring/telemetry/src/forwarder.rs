//! Follows containers' log files and sends their lines, at least once.
//!
//! The files are the only queue, so a slow sink blocks no app. Lines lost to rotation are counted
//! in an extra line.

use std::io;
use std::path::{Path, PathBuf};

use compact::BTreeMap;
use containers::log::{self, Line, Tail};
use quelea_http::Client;

use crate::sink::Sink;

mod join;
mod send;

/// Per source and round, so that a noisy container starves no other.
const BATCH_BYTES: usize = 32 << 10;
/// A longer line is sent in parts, which are marked.
const MESSAGE_BYTES_MAX: usize = 256 << 10;
/// The start of a long line waits this many rounds for its end, and is then sent as a part.
const WAITS_MAX: u8 = 5;
const CURSORS: &str = "forwarded.json";

/// One container's log.
#[derive(Clone, Debug)]
pub struct Source {
    pub node: String,
    pub namespace: String,
    pub pod: String,
    pub claim: String,
    pub container: String,
    pub dir: PathBuf,
}

impl Source {
    pub(crate) fn app(&self) -> &str {
        self.pod.split('.').next().unwrap_or_default()
    }

    fn key(&self) -> String {
        format!("{}/{}", self.claim, self.container)
    }
}

/// The time of the last line sent, and how many lines of that time were sent.
type Cursor = (String, usize);

struct Reader {
    dir: PathBuf,
    tail: Tail,
    /// A newly opened log is skipped up to this cursor.
    skip: Option<Cursor>,
    unsent: Vec<u8>,
    /// The rounds in which `unsent` has had no whole line.
    waits: u8,
    /// The last round has found everything sent.
    is_idle: bool,
}

impl Reader {
    /// Returns the length of the next batch in `unsent`, or `None` if there is none for now.
    fn batch_bytes(&mut self) -> Option<usize> {
        self.is_idle = false;
        let whole = join::whole_bytes(&self.unsent);
        if whole > 0 {
            return Some(whole);
        }
        if self.unsent.len() > MESSAGE_BYTES_MAX + BATCH_BYTES || self.waits >= WAITS_MAX {
            return Some(self.unsent.len());
        }
        if self.fill() {
            return Some(join::whole_bytes(&self.unsent));
        }
        self.is_idle = self.unsent.is_empty();
        self.waits += u8::from(!self.is_idle);
        None
    }

    /// Reads on. Returns whether there was more to read.
    fn fill(&mut self) -> bool {
        // An unreadable log must not hold up the others.
        let more = self.tail.read(BATCH_BYTES, &mut self.unsent).unwrap_or(false);
        let mut skipped = 0;
        for line in self.unsent.split_inclusive(|byte| *byte == b'\n') {
            match &mut self.skip {
                Some((time, count @ 1..)) if line.starts_with(time.as_bytes()) => *count -= 1,
                Some((time, _)) if line < time.as_bytes() => {}
                _ => {
                    self.skip = None;
                    break;
                }
            }
            skipped += line.len();
        }
        self.unsent.drain(..skipped);
        more
    }
}

pub struct Forwarder {
    sink: Sink,
    since: String,
    path: PathBuf,
    cursors: BTreeMap<String, Cursor>,
    is_dirty: bool,
    readers: BTreeMap<String, Reader>,
    /// The source whose batch has failed last. Rounds end with it, so that a sink which refuses a
    /// noisy container still gets the lines of the others.
    failed: Option<String>,
}

impl Forwarder {
    /// Continues where the last forwarder of `state` ended, but not before `since`.
    #[must_use]
    pub fn new(sink: Sink, since: &str, state: &Path) -> Self {
        let path = state.join(CURSORS);
        let cursors =
            serde_json::from_slice(&std::fs::read(&path).unwrap_or_default()).unwrap_or_default();
        Self {
            sink,
            since: since.trim_end_matches('Z').into(),
            path,
            cursors,
            is_dirty: false,
            readers: BTreeMap::new(),
            failed: None,
        }
    }

    /// Sends one batch of each source. Returns the sources that may have more.
    pub async fn round(
        &mut self,
        http: &Client,
        mut sources: Vec<Source>,
    ) -> io::Result<Vec<Source>> {
        let failed =
            self.failed.as_ref().and_then(|key| sources.iter().position(|it| it.key() == *key));
        sources.rotate_left(failed.map_or(0, |at| at + 1));
        let mut busy = Vec::new();
        for source in sources {
            let cursor = self.cursors.entry(source.key()).or_default();
            // The logs of an ended pod move.
            if self.readers.get(&source.key()).is_none_or(|reader| reader.dir != source.dir)
                && let Ok(tail) = Tail::oldest(&source.dir, &source.container)
            {
                let skip = Some(cursor.clone().max((self.since.clone(), 0)));
                let (dir, unsent) = (source.dir.clone(), Vec::new());
                let reader = Reader { dir, tail, skip, unsent, waits: 0, is_idle: false };
                self.readers.insert(source.key(), reader);
            }
            let Some(reader) = self.readers.get_mut(&source.key()) else { continue };
            let Some(bytes) = reader.batch_bytes() else { continue };
            let lines: Vec<Line<'_>> = reader.unsent[..bytes]
                .split(|byte| *byte == b'\n')
                .filter_map(log::parse)
                .collect();
            if bytes == 0 {
                busy.push(source);
                continue;
            }
            let messages = join::messages(&lines, self.sink.message_bytes_max());
            let sent = self.sink.send(http, &source, &messages).await;
            if sent.as_ref().err().is_none_or(|error| error.kind() == io::ErrorKind::InvalidData) {
                for line in lines {
                    *cursor =
                        (line.time.into(), if cursor.0 == line.time { cursor.1 + 1 } else { 1 });
                }
                (reader.unsent, reader.waits) = (reader.unsent[bytes..].to_vec(), 0);
                self.is_dirty = true;
            }
            sent.inspect_err(|_| self.failed = Some(source.key()))?;
            busy.push(source);
        }
        Ok(busy)
    }

    /// Whether the last round of `source` has found all its lines sent.
    #[must_use]
    pub fn is_idle(&self, source: &Source) -> bool {
        self.readers.get(&source.key()).is_some_and(|it| it.is_idle && it.dir == source.dir)
    }

    /// Forgets removed logs and saves the cursors. Losing the cursors only causes duplicates.
    pub fn checkpoint(&mut self, sources: &[Source]) -> io::Result<()> {
        let keys: Vec<String> = sources.iter().map(Source::key).collect();
        // Drop a cursor one call after its reader, because a terminating pod may briefly be
        // unlisted.
        self.cursors.retain(|key, _| self.readers.contains_key(key) || keys.contains(key));
        self.readers.retain(|key, _| keys.contains(key));
        if std::mem::take(&mut self.is_dirty) {
            abi::file::replace(&self.path, &serde_json::to_vec(&self.cursors)?)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};

    use super::*;

    #[tokio::test]
    async fn lines_wait_for_the_sink_and_a_restart_repeats_none() {
        let dir = scratch::temp_dir("forwarder");
        let source = Source {
            node: "n1".into(),
            namespace: "shop".into(),
            pod: "web.0".into(),
            claim: "x".into(),
            container: "c".into(),
            dir: dir.clone(),
        };
        let (sources, http) = (vec![source], Client::new(None, false, String::new()));
        let line = |second: u8, text: &str| {
            format!("2026-01-01T00:00:0{second}.000000000Z stdout F {text}\n")
        };
        let mut log = line(1, "old") + &line(2, "a");
        std::fs::write(dir.join("c.log"), &log).unwrap();
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let url = format!("tcp://{}", socket.local_addr().unwrap());
        let start = || Forwarder::new(url.parse().unwrap(), "2026-01-01T00:00:02Z", &dir);

        let mut first = Some(start());
        assert!(first.as_mut().unwrap().round(&http, sources.clone()).await.is_err());
        let listener = socket.listen(1).unwrap().into_std().unwrap();
        listener.set_nonblocking(false).unwrap();
        for expected in ["a", "b"] {
            let mut forwarder = first.take().unwrap_or_else(start);
            forwarder.round(&http, sources.clone()).await.unwrap();
            forwarder.checkpoint(&sources).unwrap();
            drop(forwarder);
            let mut received = String::new();
            listener.accept().unwrap().0.read_to_string(&mut received).unwrap();
            assert_eq!(
                received,
                format!("57 <30>1 2026-01-01T00:00:02.000000Z n1 web.shop web.0 c - {expected}")
            );
            log += &line(2, "b");
            std::fs::write(dir.join("c.log"), &log).unwrap();
        }
    }

    #[tokio::test]
    async fn a_long_line_waits_for_its_end_and_is_split_only_above_a_datagram() {
        let dir = scratch::temp_dir("long-line");
        let [node, namespace, pod, claim, container] = ["c"; 5].map(String::from);
        let sources = [Source { node, namespace, pod, claim, container, dir: dir.clone() }];
        let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        socket.set_nonblocking(true).unwrap();
        let sink = format!("udp://{}", socket.local_addr().unwrap()).parse().unwrap();
        let (mut forwarder, http) =
            (Forwarder::new(sink, "", &dir), Client::new(None, false, String::new()));
        let mut file = std::fs::File::create(dir.join("c.log")).unwrap();
        let line = |rest: &str| format!("2026-01-01T00:00:01.000000000Z stdout {rest}\n");
        let (part, end) = (line(&format!("P {}", "x".repeat(log::LINE_BYTES_MAX))), line("F x"));
        let mut received_after = async |text: String| {
            file.write_all(text.as_bytes()).unwrap();
            while !forwarder.round(&http, sources.to_vec()).await.unwrap().is_empty() {}
            let (mut all, mut datagram) = (Vec::new(), vec![0; 1 << 16]);
            while let Ok(length) = socket.recv(&mut datagram) {
                let text = str::from_utf8(&datagram[..length]).unwrap();
                let mark =
                    if text.contains(" c [meta partial=\"true\"] x") { "part" } else { "end" };
                all.push(format!("{mark} {}", text.matches('x').count()));
            }
            all.join(", ")
        };
        assert_eq!(received_after(part.repeat(2)).await, "");
        assert_eq!(received_after(end.clone()).await, "end 32769");
        assert_eq!(received_after(part.repeat(5) + &end).await, "part 49152, end 32769");
        let mut unfinished = received_after(part).await;
        for _ in 0..WAITS_MAX {
            unfinished += &received_after(String::new()).await;
        }
        assert_eq!(unfinished, "part 16384");
    }

    #[tokio::test]
    async fn a_sink_that_throttles_one_pod_still_gets_the_lines_of_the_next() {
        let dir = scratch::temp_dir("throttled");
        let sources = Vec::from(["noisy", "quiet"].map(|name| {
            let line = format!("2026-01-01T00:00:01.000000000Z stdout F {name} text\n");
            std::fs::write(dir.join(format!("{name}.log")), line).unwrap();
            let [node, namespace, pod, claim, container] = [name; 5].map(String::from);
            Source { node, namespace, pod, claim, container, dir: dir.clone() }
        }));
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let sink = format!("http://{}", listener.local_addr().unwrap()).parse().unwrap();
        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let (mut request, mut part) = (String::new(), [0; 4096]);
                while !request.contains(" text")
                    && let Ok(length @ 1..) = stream.read(&mut part)
                {
                    request += &String::from_utf8_lossy(&part[..length]);
                }
                let status = if request.contains("noisy") { 429 } else { 200 };
                let answer = format!(
                    "HTTP/1.1 {status} X\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
                );
                stream.write_all(answer.as_bytes()).unwrap();
            }
        });
        let (mut forwarder, http) =
            (Forwarder::new(sink, "", &dir), Client::new(None, false, String::new()));
        for _ in 0..2 {
            assert!(forwarder.round(&http, sources.clone()).await.is_err());
        }
        assert_eq!(["noisy/noisy", "quiet/quiet"].map(|key| forwarder.cursors[key].1), [0, 1]);
    }
}
