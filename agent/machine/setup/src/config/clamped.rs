//! Messages about settings that are accepted, but of which another value is in effect.

use sched::spec::units::duration_ms;

use super::{NodeConfig, NodeFile};
use crate::host::PODS_MAX;
use crate::units::HOUR_MS;

impl NodeFile {
    /// One for each clamped key that can change while the node runs.
    #[must_use]
    pub fn clamped(&self) -> Vec<String> {
        let pods = self.capacity.pods.filter(|pods| *pods > PODS_MAX).map(|pods| {
            format!("capacity.pods = {pods} counts as {PODS_MAX}, the most that a node can run")
        });
        let written = self.before.get("images").and_then(|it| it.get("unused_hours")?.as_str());
        let is_rounded = |text: &&str| {
            text.parse::<u64>().is_err() && duration_ms(text).is_ok_and(|ms| ms % HOUR_MS != 0)
        };
        let hours = written.map(str::trim).filter(is_rounded).map(|text| {
            let hours = self.images.unused_hours;
            format!("images.unused_hours = {text} counts as {hours}h, the next whole hour")
        });
        pods.into_iter().chain(hours).collect()
    }
}

impl NodeConfig {
    /// One for each list that is cut short when the agent starts.
    #[must_use]
    pub fn clamped(&self) -> Vec<String> {
        let (seeds, max) = (self.join.len(), gossip::SEEDS_MAX);
        let seeds = (seeds > max)
            .then(|| format!("join has {seeds} seeds, of which only the lowest {max} are used"));
        let labels = (!self.dropped_labels.is_empty()).then(|| {
            let (max, dropped) = (records::LABELS_MAX, self.dropped_labels.join(", "));
            format!("only {max} labels of all sources are used, and these are not: {dropped}")
        });
        seeds.into_iter().chain(labels).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::boot_facts::{Boot, Net};

    #[test]
    fn a_clamped_value_is_accepted_and_named() {
        let clamped = |text| NodeFile::parse(text).unwrap().clamped();
        assert!(clamped("capacity.pods = 250\nimages.unused_hours = '120m'").is_empty());
        assert!(clamped("images.unused_hours = '5'").is_empty());
        let both = clamped("capacity.pods = 400\nimages.unused_hours = '90m'");
        assert!(both[0].starts_with("capacity.pods = 400 counts as 250"), "{both:?}");
        assert!(both[1].starts_with("images.unused_hours = 90m counts as 2h"), "{both:?}");
    }

    #[test]
    fn a_list_that_is_cut_short_is_named() {
        let clamped = |seeds, labels| {
            let join = Vec::from_iter((0..seeds).map(|n| format!("10.0.1.{n}")));
            let labels: String = (0..labels).map(|n| format!("l{n} = 'x'\n")).collect();
            let text = format!("address = '10.0.0.1'\njoin = {join:?}\n[labels]\n{labels}");
            let boot = Boot::parse("label=l0=y\nlabel=rack=a3");
            let file = NodeFile::parse(&text).unwrap();
            file.resolve("n1", &[], &boot, &Net::default()).unwrap().clamped()
        };
        assert!(clamped(64, 31).is_empty());
        let both = clamped(65, 32);
        assert!(both[0].contains("65 seeds") && both[1].ends_with("are not: rack"), "{both:?}");
    }
}
