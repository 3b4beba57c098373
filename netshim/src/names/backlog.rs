//! The queries that wait for their turn at the upstream resolvers, in one queue for each pod.

use std::collections::VecDeque;
use std::net::{IpAddr, SocketAddr};

use compact::BTreeMap;

/// The memory of all queues. One pod gets half of it, which holds about 3,500 usual queries.
pub(super) const BYTES_MAX: usize = 1 << 20;
/// A pod may always have this fraction (1/n) of a limit. With 250 pods a limit can so grow to nine
/// times its size.
const RESERVED_PART: usize = 32;

/// Whether a pod may take more of something of which it has `own`, and all pods `total`. Each gets
/// at most half of what the others leave, so there is room for one that comes later. Its reserved
/// part serves it when several others have left next to nothing.
pub(super) fn has_share(own: usize, total: usize, max: usize) -> bool {
    own + total < max || own < max / RESERVED_PART
}

/// A socket of a pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Client {
    pub(super) addr: SocketAddr,
    /// The server socket that it used. The client accepts the answer only from that address.
    pub(super) socket: usize,
}

/// A client's query for an outside name.
#[derive(Debug)]
pub(super) struct Request {
    pub(super) client: Client,
    pub(super) query: Vec<u8>,
    /// The random id with which it goes upstream.
    pub(super) id: [u8; 2],
    /// For a short name: the domains in which to look for it.
    pub(super) search: Option<Vec<String>>,
    /// When its client gets a failure.
    pub(super) until_us: u64,
}

impl Request {
    fn bytes(&self) -> usize {
        let domains = self.search.iter().flatten().map(|it| size_of::<String>() + it.len());
        size_of::<Self>() + self.query.len() + domains.sum::<usize>()
    }
}

#[derive(Debug, Default)]
pub(super) struct Backlog {
    /// No queue is empty. Each has its size in bytes.
    queues: BTreeMap<IpAddr, (VecDeque<Request>, usize)>,
    bytes: usize,
}

impl Backlog {
    pub(super) fn has(&self, pod: IpAddr) -> bool {
        self.queues.contains_key(&pod)
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns `false` if the pod has its share.
    pub(super) fn push(&mut self, request: Request) -> bool {
        let pod = request.client.addr.ip();
        let own = self.queues.get(&pod).map_or(0, |(_, bytes)| *bytes);
        let has_room = has_share(own, self.bytes, BYTES_MAX);
        if has_room {
            let (queue, bytes) = self.queues.entry(pod).or_default();
            *bytes += request.bytes();
            self.bytes += request.bytes();
            queue.push_back(request);
        }
        has_room
    }

    /// Offers the pods' oldest requests in turn, until `take` accepts none.
    pub(super) fn drain(&mut self, mut take: impl FnMut(&Request) -> bool) {
        let mut before = 0;
        while std::mem::replace(&mut before, self.bytes) != self.bytes {
            self.queues.retain(|_, (queue, bytes)| {
                if let Some(request) = queue.pop_front_if(|request| take(request)) {
                    *bytes -= request.bytes();
                    self.bytes -= request.bytes();
                }
                !queue.is_empty()
            });
        }
    }

    pub(super) fn next_deadline(&self) -> Option<u64> {
        self.queues.values().filter_map(|(queue, _)| Some(queue.front()?.until_us)).min()
    }
}
