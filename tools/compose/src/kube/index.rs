//! Finds objects by kind, by name and by label selector.

use compact::{BTreeMap, BTreeSet};

use super::{Object, texts};
use crate::budget::Budget;
use crate::yaml::Node;

pub(super) type Labels = BTreeMap<String, String>;

/// One condition of a label selector.
struct Requirement {
    key: String,
    operator: Operator,
    values: BTreeSet<String>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Operator {
    In,
    NotIn,
    Exists,
    DoesNotExist,
}

/// The default selects everything.
#[derive(Default)]
pub(super) struct Selector(Vec<Requirement>);

impl Selector {
    /// From `matchLabels` and `matchExpressions`.
    pub(super) fn new(selector: &Node) -> Self {
        let mut all = Self::of_labels(selector.get("matchLabels"));
        selector.consume_at("matchExpressions");
        for expression in selector.items_at("matchExpressions") {
            let values = || expression.strings_at("values").into_iter().collect();
            let (operator, values) = match expression.text_at("operator").as_deref() {
                Some("In") => (Operator::In, values()),
                Some("NotIn") => (Operator::NotIn, values()),
                Some("Exists") => (Operator::Exists, BTreeSet::new()),
                Some("DoesNotExist") => (Operator::DoesNotExist, BTreeSet::new()),
                // `schema` has reported it. It matches nothing.
                _ => (Operator::In, BTreeSet::new()),
            };
            let key = expression.text_at("key").unwrap_or_default();
            all.0.push(Requirement { key, operator, values });
        }
        all
    }

    /// From a plain map, as a Service has.
    pub(super) fn of_labels(labels: Option<&Node>) -> Self {
        Self::of_texts(texts(labels))
    }

    pub(super) fn of_texts(labels: Labels) -> Self {
        let equal =
            |(key, value)| Requirement { key, operator: Operator::In, values: [value].into() };
        Self(labels.into_iter().map(equal).collect())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The steps of one call of [`Selector::matches`].
    pub(super) fn steps(&self) -> usize {
        1 + self.0.len()
    }

    pub(super) fn matches(&self, labels: &Labels) -> bool {
        self.0.iter().all(|Requirement { key, operator, values }| {
            let value = labels.get(key);
            match operator {
                Operator::In => value.is_some_and(|value| values.contains(value)),
                Operator::NotIn => value.is_none_or(|value| !values.contains(value)),
                Operator::Exists => value.is_some(),
                Operator::DoesNotExist => value.is_none(),
            }
        })
    }
}

/// The labels of a list of objects.
#[derive(Default)]
pub(super) struct LabelIndex {
    labels: Vec<Labels>,
    /// Positions by key and value.
    positions: BTreeMap<String, BTreeMap<String, Vec<usize>>>,
}

impl LabelIndex {
    pub(super) fn push(&mut self, labels: Labels) {
        for (key, value) in &labels {
            let of_key = self.positions.entry(key.clone()).or_default();
            of_key.entry(value.clone()).or_default().push(self.labels.len());
        }
        self.labels.push(labels);
    }

    /// The positions that a selector matches, in order. `scope` limits them, and is sorted.
    pub(super) fn select(
        &self,
        scope: Option<&[usize]>,
        selector: &Selector,
        budget: &Budget,
    ) -> Vec<usize> {
        let lists = |it: &Requirement| -> Vec<&[usize]> {
            let of_key = self.positions.get(&it.key);
            it.values.iter().filter_map(|value| Some(of_key?.get(value)?.as_slice())).collect()
        };
        let count = |lists: &Vec<&[usize]>| lists.iter().map(|list| list.len()).sum::<usize>();
        let equalities = selector.0.iter().filter(|it| it.operator == Operator::In);
        let fewest = equalities.map(lists).chain(scope.map(|it| vec![it])).min_by_key(count);
        let candidates = fewest.as_ref().map_or(self.labels.len(), count);
        let values: usize = selector.0.iter().map(|it| it.values.len()).sum();
        if !budget.spend(values + candidates * selector.steps()) {
            return Vec::new();
        }
        let mut found = fewest.map_or_else(|| (0..candidates).collect(), |lists| lists.concat());
        found.retain(|at| {
            scope.is_none_or(|scope| scope.binary_search(at).is_ok())
                && selector.matches(&self.labels[*at])
        });
        found.sort_unstable();
        found
    }
}

/// The objects of one conversion.
#[derive(Default)]
pub(super) struct Index<'a> {
    pub(super) budget: Budget,
    /// In the order of their apps.
    pub(super) workloads: Vec<&'a Object<'a>>,
    pod_labels: LabelIndex,
    /// Positions in `workloads`.
    by_namespace: BTreeMap<&'a str, Vec<usize>>,
    by_kind: BTreeMap<&'a str, Vec<&'a Object<'a>>>,
    /// By kind and name, and then in the order of the input.
    by_name: BTreeMap<(&'a str, &'a str), Vec<&'a Object<'a>>>,
    /// By kind, namespace and name.
    by_identity: BTreeMap<(&'a str, &'a str, &'a str), &'a Object<'a>>,
}

impl<'a> Index<'a> {
    pub(super) fn new(objects: &'a [Object<'a>]) -> Self {
        let mut index = Self::default();
        for object in objects {
            let Object { kind, namespace, name, .. } = object;
            index.by_kind.entry(kind).or_default().push(object);
            index.by_name.entry((kind, name)).or_default().push(object);
            index.by_identity.entry((kind, namespace, name)).or_insert(object);
            if let Some(template) = object.template() {
                index.by_namespace.entry(namespace).or_default().push(index.workloads.len());
                index.pod_labels.push(texts(template.at_path("metadata.labels")));
                index.workloads.push(object);
            }
        }
        index
    }

    pub(super) fn of_kind(&self, kind: &str) -> &[&'a Object<'a>] {
        self.by_kind.get(kind).map_or(&[], Vec::as_slice)
    }

    pub(super) fn find(&self, kind: &str, namespace: &str, name: &str) -> Option<&'a Object<'a>> {
        let by_identity: &BTreeMap<(&str, &str, &str), &'a Object<'a>> = &self.by_identity;
        by_identity.get(&(kind, namespace, name)).copied()
    }

    /// An object of a kind that has no namespace.
    pub(super) fn find_global(&self, kind: &str, name: &str) -> Option<&'a Object<'a>> {
        let by_name: &BTreeMap<(&str, &str), Vec<&'a Object<'a>>> = &self.by_name;
        by_name.get(&(kind, name))?.first().copied()
    }

    /// The positions of a namespace's workloads.
    pub(super) fn in_namespace(&self, namespace: &str) -> &[usize] {
        self.by_namespace.get(namespace).map_or(&[], Vec::as_slice)
    }

    /// The positions of the workloads whose pods a selector matches, in one namespace or in all.
    pub(super) fn select(&self, namespace: Option<&str>, selector: &Selector) -> Vec<usize> {
        self.pod_labels.select(namespace.map(|it| self.in_namespace(it)), selector, &self.budget)
    }
}
