//! The machine's resource usage, as cumulative counters of the kernel.

use client::types::{NodeUsage, Stall, Traffic};
use containers::cgroup;
use setup::host;

/// Interfaces whose traffic would be counted twice.
const INNER: [&str; 2] = ["lo", netshim::podnet::HOST_INTERFACE];

pub(crate) fn machine(disk: Option<(u64, u64)>) -> NodeUsage {
    let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
    let memory = read("/proc/meminfo");
    let field = |name| host::field_kib(&memory, name).map(|kib| kib << 10);
    let total_bytes = field("MemTotal:").unwrap_or(0);
    let stall = |file: &str| cgroup::pressure(&read(file)).map(|p| p.some.avg10_permyriad);
    let (disk_total_bytes, disk_free_bytes) = disk.unwrap_or_default();
    NodeUsage {
        disk_total_bytes,
        disk_free_bytes,
        cpus_milli: host::cpu_milli(),
        cpu_us: busy_us(&read("/proc/stat")),
        memory_bytes: total_bytes.saturating_sub(field("MemAvailable:").unwrap_or(total_bytes)),
        memory_total_bytes: total_bytes,
        pressure: Stall {
            cpu_permyriad: stall("/proc/pressure/cpu"),
            memory_permyriad: stall("/proc/pressure/memory"),
            io_permyriad: stall("/proc/pressure/io"),
        },
        net: traffic(&read("/proc/net/dev"), |name| !INNER.contains(&name)),
        agent_cpu_us: host::own_cpu_us(),
        agent_rss_bytes: host::rss_bytes(),
    }
}

/// CPU time other than idle and iowait, from the first line of `/proc/stat`, which counts
/// hundredths of a second (proc_stat(5)).
fn busy_us(stat: &str) -> u64 {
    let line = stat.lines().next().and_then(|line| line.strip_prefix("cpu "));
    let times: Vec<u64> =
        line.unwrap_or_default().split_ascii_whitespace().map_while(|w| w.parse().ok()).collect();
    // user nice system idle iowait irq softirq steal; guests' time is in user already.
    let busy = times.iter().take(8).enumerate().filter(|(at, _)| ![3, 4].contains(at));
    busy.map(|(_, ticks)| ticks).sum::<u64>().saturating_mul(10_000)
}

/// Sums the interfaces that `counts` selects. A line reads `NAME: rx_bytes`, 7 other fields,
/// `tx_bytes` (proc_pid_net(5)).
pub(crate) fn traffic(text: &str, counts: impl Fn(&str) -> bool) -> Option<Traffic> {
    let mut total: Option<Traffic> = None;
    for (name, rest) in text.lines().filter_map(|line| line.split_once(':')) {
        if !counts(name.trim()) {
            continue;
        }
        let number = |at| rest.split_ascii_whitespace().nth(at).and_then(|w| w.parse::<u64>().ok());
        let (Some(received), Some(sent)) = (number(0), number(8)) else { continue };
        let sum = total.get_or_insert_default();
        sum.received_bytes = sum.received_bytes.saturating_add(received);
        sum.sent_bytes = sum.sent_bytes.saturating_add(sent);
    }
    total
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proc_files_are_parsed() {
        assert_eq!(busy_us("cpu  1 2 3 1000 500 4 5 6 7 8\ncpu0 9 9\n"), 21 * 10_000);
        assert_eq!(busy_us(""), 0);
        let dev = "Inter-|   Receive\n face |bytes\n    lo:  7 1 0 0 0 0 0 0 7 1\n  eth0: 100 1 0 0 0 0 0 0 30 1\n mesh0:5 1 0 0 0 0 0 0 5 1\n";
        let own = traffic(dev, |name| !INNER.contains(&name)).unwrap();
        assert_eq!((own.received_bytes, own.sent_bytes), (100, 30));
        assert!(traffic(dev, |name| name == "eth9").is_none());
        assert!(machine(None).memory_total_bytes > 0);
    }
}
