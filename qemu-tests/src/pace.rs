//! Scales deadlines, which are written for an idle machine, to the host's speed and load.

use std::{
    sync::atomic::{AtomicU32, AtomicU64, Ordering},
    time::{Duration, Instant},
};

/// The largest factor; anything slower counts as broken.
pub const STRETCH_MAX: f64 = 8.0;
/// From QEMU's start to PID 1's first line on the machine the deadlines were written on.
const FIRST_LINE: Duration = Duration::from_millis(3000);

const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(3);

static STRETCH: AtomicU32 = AtomicU32::new(100);
/// See [`take_baseline`]; 0 without one.
static BASELINE_MS: AtomicU64 = AtomicU64::new(0);

/// Measures the CPU share of a busy loop and raises the factor to match.
pub fn probe() {
    let (wall, cpu) = (Instant::now(), cpu_time());
    let mut x = 1u64;
    while wall.elapsed() < Duration::from_millis(60) {
        for _ in 0..1000 {
            x = std::hint::black_box(x.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1));
        }
    }
    let used = cpu_time().saturating_sub(cpu).as_secs_f64().max(0.001);
    raise(wall.elapsed().as_secs_f64() / used);
}

/// Raises the factor to match the time that a boot took.
pub fn booted(first_line: Duration) {
    raise(first_line.as_secs_f64() / FIRST_LINE.as_secs_f64());
    let ms = u64::try_from(first_line.as_millis()).unwrap_or(u64::MAX);
    // An earlier one stays.
    let _ = BASELINE_MS.compare_exchange(0, ms, Ordering::Relaxed, Ordering::Relaxed);
}

/// The time of firmware and kernel, before any code of Quelea, in the first boot since the last
/// call. Other times of emulated machines mean little without it.
pub fn take_baseline() -> Option<Duration> {
    Some(Duration::from_millis(BASELINE_MS.swap(0, Ordering::Relaxed))).filter(|it| !it.is_zero())
}

/// Raises the factor to at least this.
pub fn raise(stretch: f64) {
    let hundredths = (stretch.clamp(1.0, STRETCH_MAX) * 100.0) as u32;
    STRETCH.fetch_max(hundredths, Ordering::Relaxed);
}

/// The factor deadlines are multiplied by, 1 to [`STRETCH_MAX`].
#[must_use]
pub fn stretch() -> f64 {
    f64::from(STRETCH.load(Ordering::Relaxed)) / 100.0
}

/// Retries until `attempt` succeeds, for at most `timeout` times [`stretch`].
///
/// # Errors
/// The last error, with the time waited.
pub fn eventually<T>(
    timeout: Duration,
    what: &str,
    mut attempt: impl FnMut() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let start = Instant::now();
    let timeout = timeout.mul_f64(stretch());
    loop {
        let began = Instant::now();
        match attempt() {
            Ok(value) => return Ok(value),
            Err(why) if start.elapsed() > timeout => {
                return Err(
                    why.context(format!("{what}: not within {:.1} s", timeout.as_secs_f64()))
                );
            }
            Err(_) => std::thread::sleep(pause(began.elapsed(), start.elapsed())),
        }
    }
}

/// A command costs an emulated machine much CPU time, which the work that is awaited then lacks. So
/// attempts take a quarter of the time, unless that makes a measured wait over a fifth longer.
fn pause(attempt: Duration, waited: Duration) -> Duration {
    (attempt * 3).min(waited / 5).clamp(PAUSE_MIN, PAUSE_MAX)
}

fn cpu_time() -> Duration {
    let t = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    Duration::new(u64::try_from(t.tv_sec).unwrap_or(0), u32::try_from(t.tv_nsec).unwrap_or(0))
}
