//! Accounts for containers without a memory limit by their actual use.

use compact::BTreeMap;

use super::Admit;
use crate::spec::{MEMORY_AT_FIRST, Role, Spec};
use crate::turn::Turn;

/// The least that containers without a limit count for, bytes.
const LEAST: u64 = 16 << 20;

impl Admit {
    /// Handles measured memory use, in bytes by container. The claim is updated when use exceeds
    /// the last value or falls below half of it: a few times in most pods' lives.
    pub(super) fn uses(&mut self, turn: &mut Turn<'_>, id: &str, used: &BTreeMap<String, u64>) {
        let Some(local_pod) = self.local_pods.get_mut(id) else { return };
        let counted = local_pod.spec.as_ref().and_then(|spec| counted(spec, used));
        let Some(counted) = counted.filter(|_| local_pod.record.holds()) else { return };
        let told = local_pod.record.memory_bytes;
        if counted > told || counted <= told / 2 {
            local_pod.record.memory_bytes = counted;
            self.publish(turn, id);
        }
    }
}

/// Limits count in full, the rest in steps of a half. `None`: all containers have limits.
fn counted(spec: &Spec, used: &BTreeMap<String, u64>) -> Option<u64> {
    let run = || spec.containers.iter().filter(|c| c.role != Role::Init);
    let limits = run().filter_map(|c| c.memory_bytes).fold(0, u64::saturating_add);
    let free = run().filter(|c| c.memory_bytes.is_none());
    let used = free.map(|c| used.get(&c.name).copied().unwrap_or(MEMORY_AT_FIRST));
    let used = used.reduce(u64::saturating_add)?;
    let mut step = LEAST;
    while step < used {
        step = step.saturating_add(step / 2);
    }
    Some(limits.saturating_add(step))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn containers_without_a_limit_count_for_what_they_use() {
        let text = "app = \"a\"\n[[container]]\nname = \"db\"\nimage = \"i\"\n[[container]]\nname = \"log\"\nimage = \"i\"\n";
        let counted = |text: &str, mib: u64| {
            let spec = Spec::parse(text, "a").unwrap();
            let counted = counted(&spec, &[("db".to_owned(), mib << 20)].into());
            counted.map(|bytes| bytes >> 20)
        };
        let limited = text.replace("name = \"log\"", "name = \"log\"\nmemory = \"1Gi\"");
        assert_eq!(
            [0, 16, 17, 24, 25].map(|mib| counted(&limited, mib).unwrap() - 1024),
            [16, 16, 24, 24, 36]
        );
        assert!(counted(text, 0).unwrap() >= 128, "nothing is known of the other");
        let all = limited.replace("name = \"db\"", "name = \"db\"\nmemory = \"1Gi\"");
        assert_eq!(counted(&all, 5), None);
    }
}
