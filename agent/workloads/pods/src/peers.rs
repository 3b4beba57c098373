//! Decides when to rewrite each pod's `peers.json`. All pods of an app share one text, which is
//! written only if it has changed.
//!
//! Changes are batched. The worker has at most one batch, and the next is built from the then
//! current state, no sooner than [`WRITE_EVERY_US`] later. So the backlog is one batch, however
//! many changes there were.

use std::sync::Arc;

use compact::BTreeMap;

/// The minimum interval between batches. A change after a quiet period is written at once.
pub const WRITE_EVERY_US: u64 = 150_000;

/// Namespace and name of an app.
pub type App = (String, String);

/// A file's content, shared by all pods that get it.
pub type Text = Arc<[u8]>;

/// Tracks which text each pod has. It does no IO.
#[derive(Debug, Default)]
pub struct PeerFiles {
    /// The newest text of each app that has a pod here.
    texts: BTreeMap<App, Text>,
    /// The text last written for each local pod, by claim.
    given: BTreeMap<String, Text>,
    /// Something may be different since the last batch.
    stale: bool,
    /// The earliest time for the next batch.
    free_us: u64,
    /// A batch is with the worker.
    under_way: bool,
}

impl PeerFiles {
    /// Marks the texts as possibly outdated.
    pub fn changed(&mut self) {
        self.stale = true;
    }

    /// When the next batch is due; `None` while one is being written.
    pub fn next_deadline(&self) -> Option<u64> {
        (self.stale && !self.under_way).then_some(self.free_us)
    }

    /// Registers a new pod's initial text, which the caller writes.
    pub fn first(&mut self, claim: &str, app: &App, text: Vec<u8>) -> Text {
        let text = self.share(app, text);
        self.given.insert(claim.to_owned(), text.clone());
        text
    }

    /// The files to write now, by claim: those of `pods` (claim and app) whose text has changed.
    /// Apps without a text are forgotten.
    pub fn batch<'a>(
        &mut self,
        now_us: u64,
        texts: BTreeMap<App, Vec<u8>>,
        pods: impl Iterator<Item = (&'a str, &'a App)>,
    ) -> Vec<(String, Text)> {
        self.stale = false;
        self.texts.retain(|app, _| texts.contains_key(app));
        for (app, text) in texts {
            self.share(&app, text);
        }
        let mut files = Vec::new();
        for (claim, app) in pods {
            let Some(text) = self.texts.get(app) else { continue };
            if self.given.get(claim).is_some_and(|given| Arc::ptr_eq(given, text) || given == text)
            {
                continue;
            }
            self.given.insert(claim.to_owned(), text.clone());
            files.push((claim.to_owned(), text.clone()));
        }
        if !files.is_empty() {
            self.under_way = true;
            self.free_us = now_us + WRITE_EVERY_US;
        }
        files
    }

    /// Puts the next batch off until this time at least.
    pub fn pause_until(&mut self, at_us: u64) {
        self.free_us = self.free_us.max(at_us);
    }

    /// Completes the batch. The `failed` claims are rewritten at the next change.
    pub fn written(&mut self, failed: &[String]) {
        self.under_way = false;
        for claim in failed {
            self.given.remove(claim);
        }
    }

    /// The batch did not fit the worker's queue, so it is rebuilt later.
    pub fn refused(&mut self, claims: &[String]) {
        self.written(claims);
        self.stale = true;
    }

    /// Forgets a removed pod.
    pub fn forget(&mut self, claim: &str) {
        self.given.remove(claim);
    }

    /// Interns an app's text.
    fn share(&mut self, app: &App, text: Vec<u8>) -> Text {
        match self.texts.get(app) {
            Some(old) if **old == *text => old.clone(),
            _ => {
                let text = Text::from(text);
                self.texts.insert(app.clone(), text.clone());
                text
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn app(name: &str) -> App {
        ("default".into(), name.into())
    }

    /// Drives [`PeerFiles`] as a node does.
    struct Bench {
        files: PeerFiles,
        pods: Vec<(String, App)>,
    }

    impl Bench {
        fn new(pods: usize) -> Self {
            let pods = (0..pods).map(|i| (format!("c{i}"), app("a"))).collect();
            Self { files: PeerFiles::default(), pods }
        }

        fn turn(&mut self, now_us: u64, text: &str) -> Vec<(String, Text)> {
            if self.files.next_deadline().is_none_or(|at| at > now_us) {
                return Vec::new();
            }
            let texts = BTreeMap::from([(app("a"), text.as_bytes().to_vec())]);
            self.files.batch(now_us, texts, self.pods.iter().map(|(c, a)| (c.as_str(), a)))
        }
    }

    #[test]
    fn many_changes_are_few_batches_and_the_last_holds_the_newest() {
        let mut bench = Bench::new(100);
        let (mut batches, mut last) = (0, BTreeMap::new());
        // A hundred pods come up within a second, each of them two changes.
        for change in 0..200_u64 {
            bench.files.changed();
            let files = bench.turn(change * 5_000, &format!("{change}"));
            if !files.is_empty() {
                batches += 1;
                last.extend(files);
                bench.files.written(&[]);
            }
        }
        let due = bench.files.next_deadline().unwrap();
        last.extend(bench.turn(due, "199"));
        assert!((6..=8).contains(&batches), "{batches} batches in a second");
        assert_eq!(last.len(), 100);
        assert!(last.values().all(|text| **text == *b"199"));
    }

    #[test]
    fn a_slow_worker_has_one_batch_and_gets_the_newest_after_it() {
        let mut bench = Bench::new(2);
        bench.files.changed();
        assert_eq!(bench.turn(0, "0").len(), 2);
        for change in 1..1000_u64 {
            bench.files.changed();
            assert_eq!(bench.files.next_deadline(), None, "the first is still under way");
            assert!(bench.turn(change * 10_000, "x").is_empty());
        }
        bench.files.written(&[]);
        let files = bench.turn(10_000_000, "newest");
        assert_eq!(files.len(), 2);
        assert!(files.iter().all(|(_, text)| **text == *b"newest"));
    }

    #[test]
    fn after_a_quiet_time_a_change_is_written_at_once() {
        let mut bench = Bench::new(1);
        bench.files.changed();
        assert_eq!(bench.turn(7, "0").len(), 1);
        bench.files.written(&[]);
        assert_eq!(bench.files.next_deadline(), None, "nothing has changed");
        bench.files.changed();
        assert_eq!(bench.files.next_deadline(), Some(7 + WRITE_EVERY_US));
        assert_eq!(bench.turn(9_000_000, "1").len(), 1);
    }

    #[test]
    fn the_same_text_is_not_written_again_and_is_there_once() {
        let mut bench = Bench::new(3);
        let first: Vec<Text> = bench
            .pods
            .clone()
            .iter()
            .map(|(claim, app)| bench.files.first(claim, app, b"same".to_vec()))
            .collect();
        assert!(first.iter().all(|text| Arc::ptr_eq(text, &first[0])));
        bench.files.changed();
        assert!(bench.turn(0, "same").is_empty(), "they were made with it");
        bench.files.changed();
        assert_eq!(bench.files.next_deadline(), Some(0), "an empty batch holds nothing up");
        let files = bench.turn(0, "other");
        assert!(files.iter().all(|(_, text)| Arc::ptr_eq(text, &files[0].1)));
        assert_eq!(Arc::strong_count(&first[0]), 3, "only the test still has the old text");
    }

    #[test]
    fn a_batch_that_found_no_room_is_made_again_with_the_newest() {
        let mut bench = Bench::new(2);
        bench.files.changed();
        let claims: Vec<String> = bench.turn(0, "0").into_iter().map(|file| file.0).collect();
        bench.files.refused(&claims);
        assert_eq!(bench.files.next_deadline(), Some(WRITE_EVERY_US), "not in a loop");
        let files = bench.turn(WRITE_EVERY_US, "1");
        assert_eq!(files.len(), 2);
        assert!(files.iter().all(|(_, text)| **text == *b"1"));
    }

    #[test]
    fn a_failed_write_is_retried_and_removed_pods_are_forgotten() {
        let mut bench = Bench::new(2);
        bench.files.changed();
        assert_eq!(bench.turn(0, "0").len(), 2);
        bench.files.written(&["c1".into()]);
        assert_eq!(bench.files.next_deadline(), None, "not in a loop");
        bench.files.changed();
        let files = bench.turn(WRITE_EVERY_US, "0");
        assert_eq!(files.iter().map(|f| f.0.as_str()).collect::<Vec<_>>(), ["c1"]);
        bench.files.written(&[]);
        bench.files.forget("c0");
        bench.files.forget("c1");
        bench.files.batch(2 * WRITE_EVERY_US, BTreeMap::new(), std::iter::empty());
        assert!(bench.files.given.is_empty() && bench.files.texts.is_empty());
    }
}
