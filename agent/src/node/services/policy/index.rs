//! An index of apps by label, so that resolving all selectors costs the number of matches rather
//! than the square of the number of apps.

use std::collections::HashMap;

use compact::BTreeMap;
use sched::spec::PeerSelector;
use sched::spec::expr::Op;

/// An app's labels, including `app` and `namespace`.
type Labels = BTreeMap<String, String>;

pub(super) struct Index<'a> {
    apps: &'a [Labels],
    /// Numbers of the apps that have a label with a value.
    by_label: HashMap<(&'a str, &'a str), Vec<u32>>,
}

impl<'a> Index<'a> {
    pub(super) fn new(apps: &'a [Labels]) -> Self {
        let mut by_label: HashMap<(&str, &str), Vec<u32>> = HashMap::new();
        for (number, labels) in (0..).zip(apps) {
            for (key, value) in labels {
                by_label.entry((key, value)).or_default().push(number);
            }
        }
        Self { apps, by_label }
    }

    /// The apps that a selector in the namespace `home` matches, and how many were examined.
    pub(super) fn named(&self, home: &str, named: &PeerSelector) -> (Vec<u32>, usize) {
        let all = match named {
            PeerSelector::Apps(all) => all,
            PeerSelector::On(who, _) => return self.named(home, who),
            PeerSelector::Range(..) => return (Vec::new(), 0),
        };
        let with = |key, value| self.by_label.get(&(key, value)).map_or(&[][..], Vec::as_slice);
        let equal = all.iter().filter(|expr| expr.op == Op::Eq);
        let equal = equal.filter_map(|expr| Some(with(&expr.key, expr.values.first()?)));
        let elsewhere = all.iter().any(|expr| expr.key == "namespace");
        let at_home = (!elsewhere).then(|| with("namespace", home));
        let admits = |number: &u32| {
            let labels = usize::try_from(*number).ok().and_then(|at| self.apps.get(at));
            labels.is_some_and(|labels| named.admits(home, labels))
        };
        match equal.chain(at_home).min_by_key(|list| list.len()) {
            Some(few) => (few.iter().copied().filter(admits).collect(), few.len()),
            None => ((0..).take(self.apps.len()).filter(admits).collect(), self.apps.len()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn apps(count: usize) -> Vec<Labels> {
        let labels = |n: usize| {
            let pairs = [
                ("app", format!("a{n}")),
                ("namespace", format!("n{}", n % 10)),
                ("tier", if n.is_multiple_of(100) { "db" } else { "web" }.to_owned()),
            ];
            pairs.map(|(key, value)| (key.to_owned(), value)).into()
        };
        (0..count).map(labels).collect()
    }

    #[test]
    fn the_index_agrees_with_a_linear_scan() {
        let apps = apps(300);
        let index = Index::new(&apps);
        for text in [
            "app == a7",
            "tier == db",
            "tier != web",
            "tier",
            "!tier",
            "app == a8 and namespace == n8",
            "namespace in [n1, n2] and tier == web",
            "namespace != n7",
            "tier == none",
            "tier == db on 5432",
            "10.0.0.0/8",
        ] {
            let named = PeerSelector::parse(text).unwrap();
            for home in ["n7", "n0", "other"] {
                let each = (0..).zip(&apps).filter(|(_, labels)| named.admits(home, labels));
                let each: Vec<u32> = each.map(|(number, _)| number).collect();
                assert_eq!(index.named(home, &named).0, each, "{text} in {home}");
            }
        }
    }

    /// Each of 10,000 apps has its own rule, and each rule examines one app.
    #[test]
    fn the_cost_follows_the_number_of_matches() {
        let apps = apps(10_000);
        let index = Index::new(&apps);
        let examined = (0..apps.len()).map(|n| {
            let named = PeerSelector::parse(&format!("app == a{n}")).unwrap();
            let (found, examined) = index.named(&format!("n{}", n % 10), &named);
            assert_eq!(found.len(), 1);
            examined
        });
        assert_eq!(examined.sum::<usize>(), apps.len());
    }
}
