//! Replays each file of `fuzz/corpus/TARGET` through that target's function.

const HERE: &str = env!("CARGO_MANIFEST_DIR");
const MUTANTS: u32 = 8;

#[test]
fn datagram_corpus() {
    corpus::replay(HERE, "datagram", MUTANTS, netshim::fuzz::datagram);
}

#[test]
fn packet_corpus() {
    corpus::replay(HERE, "packet", MUTANTS, netshim::fuzz::packet);
}

#[test]
fn dns_corpus() {
    corpus::replay(HERE, "names", MUTANTS, netshim::fuzz::names);
}

#[test]
fn service_corpus() {
    corpus::replay(HERE, "service", MUTANTS, netshim::fuzz::service);
}

#[test]
fn ipam_corpus() {
    corpus::replay(HERE, "ipam", MUTANTS, netshim::fuzz::ipam);
}

#[test]
fn the_corpora_stay_small() {
    corpus::stay_small(HERE, &["datagram", "packet", "names", "service", "ipam"]);
}
