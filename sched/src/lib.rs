//! The scheduler: decides what should run where, and what this node admits.
//!
//! Nothing here does IO. [`Sched`] is one object per node; it takes the time, an [`Input`] and a
//! random source, and returns [`Output`]s. It holds both halves of scheduling:
//!
//! ```text
//!            signed specs  s/<ns>/<app>          members (SWIM)
//!                    │                              │
//!                    ▼                              ▼
//!   ┌──────────── coordinator ────────────┐   ┌── guard ──┐   the top-ranked live node of
//!   │ per app: settle → place → watch     │◀──│ hold new  │   an app coordinates it; the
//!   │ rollout, drain, dedupe, scale       │   │ starts?   │   others keep the same view
//!   └──────┬───────────────────▲──────────┘   └───────────┘
//!   Offer, │ Stop, Ask         │ Accept, Refuse, Status, Gone    unicast, unreliable, retried
//!          ▼                   │
//!   ┌──────────── admission (every node) ─┐
//!   │ what it really has; terms; unique   │ ──▶ Start / Stop to the agent ──▶ shim
//!   │ host; the only writer of a/<me>/*   │ ◀── PodObservation
//!   └─────────────────────────────────────┘
//! ```
//!
//! A claim's life on its node:
//!
//! ```text
//!  Offer ─▶ Admitted ─▶ Pulling ─▶ Starting ─▶ Running ─(ready)─▶ Running, ready
//!               │           │          │           │ ▲                 │
//!               │           └──────────┴─▶ Failed ◀┘ └── Exited ◀──────┤  (the shim restarts it)
//!               └───────────────── Stopping ◀──────────────────────────┘ ─▶ record deleted
//! ```
//!
//! Invariants, held by the simulator (`tools/testing/sim`) at every step:
//! - the sum of what a node has admitted never exceeds its capacity, whatever it is told;
//! - `unique = "host"` is never violated, and a hard spread leaves a slot pending rather than break
//!   it;
//! - a record `a/<node>/…` or `n/<node>` is written by that node alone; others may only delete it
//!   after the node was forgotten;
//! - a side with less than half of the known roster starts nothing, and one with exactly half only
//!   replicas that may run twice, and only while it reaches the tiebreaker: known losses hold
//!   starts (guard), and what is not known yet shows when the flock is asked before a start and
//!   does not answer (contact);
//! - at rest every slot of an app has exactly one claim.
//!
//! This crate uses no clocks, threads, sockets, files or hash map order, and no types of the other
//! cores. Bytes from the map or from a peer are decoded with bounds ([`record`], [`msg`]);
//! undecodable ones change nothing.

mod admit;
mod api;
mod app;
pub mod autoscale;
mod budget;
mod catalog;
mod changes;
mod contact;
mod coordinator;
pub mod error;
mod forecast;
#[doc(hidden)]
pub mod fuzz;
mod guard;
pub mod hash;
pub mod image_set;
mod lost;
pub mod msg;
pub mod packed;
pub mod paths;
mod place;
mod plan;
pub mod quota;
mod reason;
pub mod rebalance;
pub mod record;
mod rollouts;
mod sched;
pub mod spec;
pub mod spread;
mod status;
pub mod tags;
mod tiebreaker;
mod turn;
mod view;
pub mod volume;
pub mod why;

pub use api::{
    Claim, Config, Departure, Event, Input, LOCAL_TRIES_MAX, MemberState, Output, Permit,
    PodObservation, SMALL_FLOCK,
};
pub use error::Error;
pub use forecast::{Failover, RackForecast, RackLoss};
pub use guard::Hold;
pub use lost::LostPod;
pub use plan::Plan;
pub use reason::{FaultCause, MoveReason, ScaleReason, UpdateFault};
pub use record::{ClaimRecord, ClaimState, NodeRecord, RolloutRecord};
pub use sched::{AppStatus, DiskAccount, NamespaceStatus, Sched};
pub use spec::Spec;
pub use view::ClaimRef;
pub use volume::{Owner, VolumeError};
pub use why::Why;
