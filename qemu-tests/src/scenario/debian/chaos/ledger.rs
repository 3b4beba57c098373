//! The account of a run: every request, every fault, and the verdict on each request.

use std::fmt;
use std::ops::Range;
use std::time::Duration;

use crate::cluster::name;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Service {
    Web,
    Cache,
    Database,
}

impl Service {
    pub(super) const ALL: [Self; 3] = [Self::Web, Self::Cache, Self::Database];
}

#[derive(Debug)]
pub(super) enum Failure {
    Error(String),
    Timeout,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Error(text) => f.write_str(text),
            Self::Timeout => f.write_str("no response"),
        }
    }
}

pub(super) struct Request {
    /// For a write also its row.
    pub(super) id: u64,
    pub(super) service: Service,
    /// The node that the client connected to.
    pub(super) node: usize,
    pub(super) span: Range<Duration>,
    pub(super) result: Result<(), Failure>,
}

/// One fault, until the stack was healthy again.
pub(super) struct Incident {
    pub(super) fault: &'static str,
    pub(super) node: Option<usize>,
    pub(super) span: Range<Duration>,
    /// It breaks the connections that are open when it begins.
    pub(super) is_abrupt: bool,
    pub(super) stops_database: bool,
}

impl fmt::Display for Incident {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let place = self.node.map(|node| format!(" on {}", name(node))).unwrap_or_default();
        let Range { start, end } = self.span;
        let database = if self.stops_database { ", with the database" } else { "" };
        write!(f, "{start:.1?} to {end:.1?}: {}{place}{database}", self.fault)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Answered,
    /// It was in flight when a machine vanished.
    Interrupted,
    /// It failed while the database's only replica was down.
    NoReplica,
    /// It failed although a replica lived.
    Lost,
    /// It got neither a response nor an error.
    Hung,
}

pub(super) struct Ledger {
    pub(super) requests: Vec<Request>,
    pub(super) incidents: Vec<Incident>,
}

impl Ledger {
    pub(super) fn verdict(&self, request: &Request) -> Verdict {
        let Err(failure) = &request.result else { return Verdict::Answered };
        let during = || {
            let Range { start, end } = request.span;
            self.incidents.iter().filter(move |it| it.span.start <= end && start <= it.span.end)
        };
        if during().any(|it| it.is_abrupt && request.span.start <= it.span.start) {
            Verdict::Interrupted
        } else if matches!(failure, Failure::Timeout) {
            Verdict::Hung
        } else if request.service == Service::Database && during().any(|it| it.stops_database) {
            Verdict::NoReplica
        } else {
            Verdict::Lost
        }
    }

    pub(super) fn count(&self, verdict: Verdict) -> usize {
        self.requests.iter().filter(|request| self.verdict(request) == verdict).count()
    }

    /// The ids of a service's successful requests.
    pub(super) fn acknowledged(&self, service: Service) -> impl Iterator<Item = u64> {
        let requests = self.requests.iter().filter(move |request| request.service == service);
        requests.filter(|request| request.result.is_ok()).map(|request| request.id)
    }

    /// A line for each lost or hung request.
    pub(super) fn failures(&self) -> Vec<String> {
        let line = |request: &Request| {
            let (failure, verdict) = (request.result.as_ref().err()?, self.verdict(request));
            let Request { service, span: Range { start, end }, .. } = request;
            let node = name(request.node);
            matches!(verdict, Verdict::Lost | Verdict::Hung).then(|| {
                format!("{start:.1?} to {end:.1?}: {verdict:?}, {service:?} by {node}: {failure}")
            })
        };
        self.requests.iter().filter_map(line).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fault_excuses_only_open_connections_and_a_stopped_database() {
        let span = |from, to| Duration::from_secs(from)..Duration::from_secs(to);
        let incident = |span, is_abrupt, stops_database| Incident {
            fault: "test",
            node: None,
            span,
            is_abrupt,
            stops_database,
        };
        let incidents =
            vec![incident(span(10, 20), true, true), incident(span(30, 40), false, false)];
        let ledger = Ledger { requests: Vec::new(), incidents };
        let refused = || Err(Failure::Error("refused".into()));
        for (service, span, result, verdict) in [
            (Service::Web, span(11, 12), Ok(()), Verdict::Answered),
            (Service::Web, span(9, 11), refused(), Verdict::Interrupted),
            (Service::Web, span(11, 12), refused(), Verdict::Lost),
            (Service::Web, span(29, 31), refused(), Verdict::Lost),
            (Service::Database, span(11, 12), refused(), Verdict::NoReplica),
            (Service::Database, span(11, 71), Err(Failure::Timeout), Verdict::Hung),
            (Service::Database, span(21, 22), refused(), Verdict::Lost),
            (Service::Database, span(31, 32), refused(), Verdict::Lost),
        ] {
            let request = Request { id: 0, service, node: 0, span: span.clone(), result };
            assert_eq!(ledger.verdict(&request), verdict, "{service:?} {span:?}");
        }
    }
}
