//! Replays `fuzz/corpus`.

const HERE: &str = env!("CARGO_MANIFEST_DIR");
const MUTANTS: u32 = 2;

#[test]
fn projects() {
    corpus::replay(HERE, "project", MUTANTS, crate::fuzz::project);
}

#[test]
fn the_corpus_stays_small() {
    corpus::stay_small(HERE, &["project"]);
}
