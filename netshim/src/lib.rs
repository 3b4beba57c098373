//! Packets: pod networks, the encrypted overlay and address management.
//!
//! Every pod has a network namespace with one L3 TUN; every node has one more, `mesh0`, for itself.
//! The workers of one process move packets between these TUNs and one UDP port, in the clear
//! between pods of a node and sealed between nodes.
//!
//! ```text
//!   pod netns          a worker of the overlay                            another node
//!   ┌──────┐  vnet_hdr ┌────────────────────────────────────────┐  UDP    ┌─────────┐
//!   │ eth0 │◀─────────▶│ forwarding ─▶ gso split ─▶ seal ───────┼────────▶│         │
//!   └──────┘  ≤ 64 KiB │  ▲                                     │ SEGMENT │ overlay │
//!   ┌──────┐           │  │                                     │   GRO   │         │
//!   │ mesh0│◀─────────▶│ forwarding ◀─ gso join  ◀─ open ◀──────┼─────────│         │
//!   └──────┘           └────────────────────────────────────────┘         └─────────┘
//!    podnet             ipam allocates the addresses
//! ```
//!
//! | module | purpose | IO |
//! |---|---|---|
//! | [`addr`], [`ipam`] | node prefixes, their allocation, pod addresses | no |
//! | `forwarding`, [`policy`] | routing of inner packets, ICMP errors, network policy | no |
//! | [`service`] | load balancing of an app's address over its replicas | no |
//! | `connections`, `gauges` | the connection table; how full the overlay's limits are | no |
//! | [`sites`] | aliases of other sites' addresses, and the filter for their packets | no |
//! | `session`, [`keys`] | handshakes, keys, replay windows | no |
//! | `gso`, `wire` | segmentation and coalescing, packet formats | no |
//! | `fragments` | IPv4 reassembly and fragmentation | no |
//! | `pmtu`, `mss` | path MTU discovery, TCP MSS clamping | no |
//! | [`podnet`] | namespaces, TUNs, addresses, routes, and their repair | rtnetlink, ioctl |
//! | [`listening`] | listening sockets and open connections | sock_diag |
//! | [`overlay`] | the process, its workers, and the agent's handle | mio |
//! | [`names`] | the DNS server for a node's pods | mio |
//! | [`nft`] | the host's firewall: egress NAT, published ports | nf_tables |
//! | `conntrack` | removal of stale UDP entries | ctnetlink |
//!
//! # Invariants, and the tests that hold them
//! - A packet is passed on only with a source that its sender owns:
//!   `forwarding::tests::forwarded_sources_belong_to_the_sender`, `any_peer_bytes`,
//!   `a_pod_cannot_send_as_another`.
//! - A packet from a peer is never sent to a peer: `packets_from_a_peer_are_not_relayed`.
//! - Another site reaches only the pods and ports that are exported to it: `sites::tests`.
//! - A sender without the cluster key gets no reply: `a_node_of_another_cluster_gets_no_reply`,
//!   `a_wrong_flock_key_gets_silence`.
//! - A data packet is accepted once, and only authentic ones move the window:
//!   `data_is_accepted_once`, `replay::tests::behaves_like_a_set`.
//! - No nonce is used twice, by any worker or process: `session::tests::no_counter_is_used_twice`.
//! - A flow's packets stay in order: `tests/it/overlay/workers.rs`.
//! - Splitting and joining large packets are inverse, whatever a peer claims:
//!   `split_and_join_are_inverse`, `a_peers_metadata_is_validated`.
//! - A path with a smaller MTU than the pods' carries all their traffic at full speed:
//!   `each_size_is_found_to_the_byte`, `tests/it/mtu.rs`.
//! - No established connection is evicted, and every entry expires:
//!   `connections::tests::the_table_behaves_like_its_model`.
//! - A quiet pod goes before busy ones: `overlay::turns::tests`.
//! - Two nodes do not keep one IPv4 prefix: `claims_converge`.
//! - No call changes the caller's network namespace: `the_caller_stays_in_its_namespace`.
//! - Every queue, table and rate is bounded; each `*_MAX` constant documents what happens at the
//!   limit.
//!
//! # Deliberately not here
//! Ethernet and ARP; per-pod gossip (only node prefixes are known); fragmenting the outer packet;
//! logging (the caller reads [`Stats`]).

#[cfg(test)]
#[macro_use]
extern crate skip;

mod connections;
mod conntrack;
mod counters;
mod error;
mod forwarding;
mod fragments;
#[doc(hidden)]
pub mod fuzz;
mod gauges;
mod gso;
pub mod ipam;
pub mod keys;
pub mod listening;
mod lock;
mod mss;
pub mod names;
pub mod neighbours;
pub mod nft;
pub mod overlay;
mod pmtu;
pub mod podnet;
pub mod policy;
pub mod probe;
pub mod service;
mod session;
mod shared_values;
pub mod sites;
mod status;
mod sys;
mod wire;

#[doc(inline)]
pub use addr;
pub use counters::{Count, DropReason, Stats};
pub use error::Error;
pub use overlay::Overlay;
