//! gossip through its public API: flocks on virtual time ([`world`]), on real sockets and links,
//! and beside other implementations ([`peers`]).

mod bursts;
mod compromised;
mod corpus;
mod discover;
mod driver;
mod edits;
mod faults;
mod flock;
mod hostile;
mod netns;
mod oracles;
mod path;
mod peers;
mod roster;
mod tombstones;
mod world;
