//! Keeps the logs of terminated pods, so that an operator can find out why one crashed.
//!
//! Logs stay where they were written ([`crate::logs`]). For pods that an older agent started, they
//! are moved to `<run>/ended/<claim>/`, which holds `kept.json` and `logs/`. Retention is limited
//! per slot and in total bytes. Beyond the total, the app that has most loses its oldest.
//!
//! Logs that the forwarder has yet to send count only against the totals. If one is deleted, a line
//! in the log [`LOSSES`] says so, which is forwarded too.

use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use compact::{BTreeMap, Sort as _};

use crate::plan::PodCheckpoint;
use crate::worker::CHECKPOINT_NAME;

/// The number of terminated pods whose logs are kept per slot.
const SLOT_MAX: usize = 3;
/// The same limit per node.
const PODS_MAX: usize = 1_000;
/// The total size of the kept logs.
const BYTES_MAX: u64 = 64 << 20;
/// The name of a log in the directory of all logs.
pub const LOSSES: &str = "lost";
/// The file beside it that holds [`forwarded_ms`].
const FORWARDED: &str = "forwarded";

/// A terminated pod whose logs are still here.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TerminatedPod {
    pub claim: String,
    /// `NAMESPACE/APP.SLOT`.
    pub name: String,
    pub containers: Vec<String>,
    pub ended_ms: u64,
    pub bytes: u64,
    /// The directory of its logs.
    pub logs: PathBuf,
}

impl TerminatedPod {
    /// `NAMESPACE/APP`.
    pub(crate) fn app(&self) -> &str {
        self.name.split('.').next().unwrap_or_default()
    }
}

/// The logs of pods that have ended before this time are forwarded. `None`: forwarding is off.
#[must_use]
pub fn forwarded_ms(logs: &Path) -> Option<u64> {
    std::fs::read_to_string(logs.join(FORWARDED)).ok()?.parse().ok()
}

/// Sets [`forwarded_ms`]. A failure only keeps logs for longer, or not beyond their slot's limit.
pub fn set_forwarded_ms(logs: &Path, wall_ms: Option<u64>) {
    let path = logs.join(FORWARDED);
    let _ = match wall_ms {
        Some(wall_ms) => std::fs::create_dir_all(logs)
            .and_then(|()| abi::file::replace(&path, wall_ms.to_string().as_bytes())),
        None => std::fs::remove_file(path),
    };
}

/// Call this before a part of the pod's log is deleted.
pub(crate) fn report_loss(logs: &Path, pod: &TerminatedPod) {
    if forwarded_ms(logs).is_some_and(|until_ms| pod.ended_ms >= until_ms) {
        let TerminatedPod { name, bytes, .. } = pod;
        let text = format!(
            "[up to {bytes} bytes of the log of the ended pod {name} were deleted before they were \
             forwarded]\n"
        );
        containers::log::append_note(logs, LOSSES, &text);
    }
}

/// The location that older agents use.
fn in_run(run: &Path) -> PathBuf {
    run.join("ended")
}

/// Preserves the logs of a pod that is being torn down, and prunes those beyond the limits.
///
/// # Errors
/// If something cannot be moved or removed.
pub fn keep(pod_dir: &Path) -> std::io::Result<()> {
    let (logs, kept) = (pod_dir.join("logs"), pod_dir.join(CHECKPOINT_NAME));
    let run = pod_dir.parent().and_then(Path::parent);
    let (Some(run), Some(claim)) = (run, pod_dir.file_name()) else { return Ok(()) };
    if let Ok(place) = std::fs::read_link(&logs) {
        std::fs::remove_file(&logs)?;
        let Some((own, all)) = place.parent().and_then(|own| Some((own, own.parent()?))) else {
            return Ok(());
        };
        // The modification time records when the pod ended. A read-only state directory must not
        // block the teardown.
        let _ = std::fs::File::open(own).and_then(|own| own.set_modified(SystemTime::now()));
        tidy(run, all);
    } else if bytes_of(&logs) > 0 && kept.exists() {
        let to = in_run(run).join(claim);
        std::fs::create_dir_all(&to)?;
        std::fs::rename(&kept, to.join(CHECKPOINT_NAME))?;
        std::fs::rename(&logs, to.join("logs"))?;
        tidy(run, Path::new(""));
    }
    Ok(())
}

/// Removes logs that are beyond the limits or hold nothing useful. `logs` is the directory of all
/// logs.
pub fn tidy(run: &Path, logs: &Path) {
    let all = list(run, logs);
    let surplus = surplus(&all, forwarded_ms(logs).unwrap_or(u64::MAX));
    surplus.iter().for_each(|gone| report_loss(logs, gone));
    let surplus = surplus.into_iter().filter_map(|gone| gone.logs.parent());
    let told = |own: &PathBuf| all.iter().any(|ended| ended.logs.parent() == Some(own));
    let silent = directories(logs).filter(|own| !is_live(run, own) && !told(own));
    for own in surplus.map(Path::to_owned).chain(silent) {
        if let Err(error) = fstree::remove(&own) {
            tracing::warn!(path = %own.display(), %error, "cannot remove old logs");
        }
    }
}

/// All terminated pods with logs, the most recent first.
#[must_use]
pub fn list(run: &Path, logs: &Path) -> Vec<TerminatedPod> {
    let own = directories(logs).filter(|own| !is_live(run, own));
    let mut all: Vec<TerminatedPod> =
        own.chain(directories(&in_run(run))).filter_map(|own| read(&own)).collect();
    all.stable_sort_by(|a, b| (b.ended_ms, &b.claim).cmp(&(a.ended_ms, &a.claim)));
    all
}

fn directories(of: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let entries = std::fs::read_dir(of).into_iter().flatten().flatten();
    entries.filter(|entry| entry.file_type().is_ok_and(|t| t.is_dir())).map(|entry| entry.path())
}

/// Whether the pod that owns this log directory still exists, which is the case if its own
/// directory links here.
pub(crate) fn is_live(run: &Path, own: &Path) -> bool {
    let claim = own.file_name().unwrap_or_default();
    std::fs::symlink_metadata(run.join("pods").join(claim).join("logs")).is_ok()
}

pub(crate) fn read(own: &Path) -> Option<TerminatedPod> {
    let kept = own.join(CHECKPOINT_NAME);
    let PodCheckpoint { record, containers, .. } =
        serde_json::from_slice(&std::fs::read(&kept).ok()?).ok()?;
    let logs = own.join("logs");
    let bytes = bytes_of(&logs);
    // After a power cut, the last write is the only known end time.
    let files = std::fs::read_dir(&logs).into_iter().flatten().flatten();
    let times = files.map(|file| file.metadata()).chain([std::fs::metadata(own)]);
    let last = times.filter_map(|seen| seen.ok()?.modified().ok()).max().unwrap_or(UNIX_EPOCH);
    let since = SystemTime::duration_since(&last, UNIX_EPOCH).unwrap_or_default();
    (bytes > 0).then_some(TerminatedPod {
        claim: own.file_name()?.to_str()?.to_owned(),
        name: format!("{}/{}", record.namespace, record.pod_name()),
        containers,
        ended_ms: u64::try_from(since.as_millis()).unwrap_or(u64::MAX),
        bytes,
        logs,
    })
}

fn bytes_of(dir: &Path) -> u64 {
    let files = std::fs::read_dir(dir).into_iter().flatten().flatten();
    files.filter_map(|file| file.metadata().ok()).map(|m| m.len()).sum()
}

/// The pods whose logs exceed the limits. Both lists have the most recent first.
fn surplus(all: &[TerminatedPod], forwarded_ms: u64) -> Vec<&TerminatedPod> {
    let mut slots: BTreeMap<&str, usize> = BTreeMap::new();
    // By app, the bytes and the indices of the logs that are kept.
    let mut apps: BTreeMap<&str, (u64, Vec<usize>)> = BTreeMap::new();
    let (mut is_kept, mut bytes, mut pods) = (vec![false; all.len()], 0, 0);
    for (index, ended) in all.iter().enumerate().filter(|(_, it)| it.bytes <= BYTES_MAX) {
        let of_slot = slots.entry(&ended.name).or_default();
        if *of_slot < SLOT_MAX || ended.ended_ms >= forwarded_ms {
            let app = apps.entry(ended.app()).or_default();
            app.1.push(index);
            app.0 += ended.bytes;
            (*of_slot, is_kept[index], bytes, pods) =
                (*of_slot + 1, true, bytes + ended.bytes, pods + 1);
        }
    }
    while bytes > BYTES_MAX || pods > PODS_MAX {
        let largest = apps.values_mut().max_by_key(|(own_bytes, kept)| {
            (if bytes > BYTES_MAX { *own_bytes } else { kept.len() as u64 }, kept.last().copied())
        });
        let Some((own_bytes, Some(index))) = largest.map(|it| (&mut it.0, it.1.pop())) else {
            break;
        };
        *own_bytes -= all[index].bytes;
        (is_kept[index], bytes, pods) = (false, bytes - all[index].bytes, pods - 1);
    }
    all.iter().zip(is_kept).filter_map(|(ended, is_kept)| (!is_kept).then_some(ended)).collect()
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    fn ended(name: &str, ended_ms: u64, bytes: u64) -> TerminatedPod {
        let claim = format!("{name}-{ended_ms}");
        let (containers, logs) = (Vec::new(), PathBuf::new());
        TerminatedPod { claim, name: name.into(), containers, ended_ms, bytes, logs }
    }

    /// The checkpoint of a pod in the namespace `shop`.
    pub(crate) fn checkpoint(app: &str, slot: u32) -> Vec<u8> {
        let record = sched::ClaimRecord {
            namespace: "shop".into(),
            app: app.into(),
            slot,
            ..sched::ClaimRecord::default()
        };
        let addr = netshim::ipam::PodAddr { ip4: [10, 0, 0, 1].into(), ip6: [0; 16].into() };
        let kept = PodCheckpoint {
            writable: Vec::new(),
            has_network_volumes: false,
            host_access: Box::default(),
            writes: None,
            record,
            addr,
            slot: 1,
            containers: vec!["main".into()],
            mains: Vec::new(),
            ends: false,
            grace_ms: 0,
            images: Vec::new(),
            disk: BTreeMap::new(),
            scratch: BTreeMap::new(),
        };
        serde_json::to_vec(&kept).unwrap()
    }

    #[test]
    fn retention_keeps_the_newest_per_slot_and_takes_from_the_largest_app() {
        let large = BYTES_MAX / 2 + 1;
        let all = [
            ended("a.0", 9, 10),
            ended("b.0", 8, large),
            // It does not fit beside the newer one.
            ended("c.0", 7, large),
            ended("a.0", 6, 10),
            ended("a.0", 5, 10),
            ended("a.0", 4, 10),
            ended("d.0", 1, 10),
        ];
        let gone = |forwarded_ms| surplus(&all, forwarded_ms).into_iter().map(|it| it.ended_ms);
        assert!(gone(5).eq([7, 4]));
        assert!(gone(4).eq([7]), "only the totals limit what is not forwarded yet");
        let many: Vec<TerminatedPod> =
            (0..PODS_MAX as u64 + 5).map(|n| ended(&n.to_string(), n, 1)).collect();
        assert_eq!(surplus(&many, 0).len(), 5);
        for (pods, bytes) in [(PODS_MAX as u64, 1), (8, BYTES_MAX / 8)] {
            let crowd = (1..=pods).rev().map(|n| ended(&format!("job.{n}"), n, bytes));
            let all = Vec::from_iter(crowd.chain([ended("db.0", 0, 5_000)]));
            assert_eq!(Vec::from_iter(surplus(&all, 0).iter().map(|it| &*it.name)), ["job.1"]);
        }
    }

    #[test]
    fn a_log_that_is_deleted_before_it_is_forwarded_is_reported() {
        let logs = scratch::temp_dir("unsent");
        for (forwarded_ms, reports) in [(None, 0), (Some(u64::MAX), 0), (Some(0), 1)] {
            std::fs::create_dir_all(logs.join("c1/logs")).unwrap();
            std::fs::write(logs.join("c1").join(CHECKPOINT_NAME), checkpoint("web", 2)).unwrap();
            let file = std::fs::File::create(logs.join("c1/logs/main.log")).unwrap();
            file.set_len(BYTES_MAX + 1).unwrap();
            set_forwarded_ms(&logs, forwarded_ms);
            tidy(&logs.join("run"), &logs);
            let text = std::fs::read_to_string(logs.join("lost.log")).unwrap_or_default();
            let words = "67108865 bytes of the log of the ended pod shop/web.2 were deleted";
            assert_eq!((logs.join("c1").exists(), text.matches(words).count()), (false, reports));
        }
        std::fs::remove_dir_all(&logs).unwrap();
    }

    #[test]
    fn logs_of_an_older_agent_are_moved_with_their_checkpoint() {
        let run = scratch::temp_dir("ended");
        let pod = run.join("pods/c1");
        std::fs::create_dir_all(pod.join("logs")).unwrap();
        keep(&pod).unwrap();
        assert_eq!(list(&run, Path::new("")), [], "it wrote nothing");
        std::fs::write(pod.join(CHECKPOINT_NAME), checkpoint("web", 2)).unwrap();
        std::fs::write(pod.join("logs/main.log"), "#0\nwhy\n").unwrap();
        keep(&pod).unwrap();
        let [ended] = list(&run, Path::new("")).try_into().unwrap();
        assert_eq!(
            (ended.name.as_str(), ended.claim.as_str(), ended.bytes),
            ("shop/web.2", "c1", 7)
        );
        assert_eq!(std::fs::read(ended.logs.join("main.log")).unwrap(), b"#0\nwhy\n");
        std::fs::remove_dir_all(&run).unwrap();
    }

    #[test]
    fn logs_of_a_pod_that_is_torn_down_stay_where_they_are() {
        let top = scratch::temp_dir("stays");
        let (state, run) = (top.join("state"), top.join("run"));
        for claim in ["c1", "silent"] {
            let pod = run.join("pods").join(claim);
            std::fs::create_dir_all(&pod).unwrap();
            std::fs::write(pod.join(CHECKPOINT_NAME), checkpoint("web", 0)).unwrap();
            crate::logs::place(&state, &pod).unwrap();
        }
        std::fs::write(run.join("pods/c1/logs/main.log"), "#0\nwhy\n").unwrap();
        keep(&run.join("pods/c1")).unwrap();
        keep(&run.join("pods/silent")).unwrap();
        let logs = crate::logs::dir(&state);
        let [ended] = list(&run, &logs).try_into().unwrap();
        assert_eq!((ended.claim.as_str(), ended.bytes), ("c1", 7));
        assert!(!logs.join("silent").exists(), "it wrote nothing");
        std::fs::remove_dir_all(&top).unwrap();
    }
}
