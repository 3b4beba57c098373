//! Accounting of pods without a memory limit.

use crate::rig::{Rig, spec};

/// The memory that pods count for on the node.
fn held(rig: &Rig) -> u64 {
    let node = rig.node_view("n1").unwrap();
    node.memory_bytes - node.memory_free_bytes
}

#[test]
fn a_pod_without_a_limit_counts_for_what_it_uses() {
    let mut rig = Rig::new();
    let mut submission = rig.submission(&spec("web", ""));
    submission.level = 1;
    rig.put("s/default/web", Some(submission.to_body().unwrap())).unwrap();
    rig.until("it runs", |rig| rig.pods().iter().any(|pod| pod.ready));
    assert_eq!(held(&rig) >> 20, 128, "until it is measured");
    let claim = rig.pods()[0].claim.clone();
    let mut uses = |mib: u64| {
        crate::node::usage::report_memory(
            vec![(claim.clone(), [("main".to_owned(), mib << 20)].into())],
            &rig.node.pods,
            &mut rig.node.out,
        );
        rig.settle();
        held(&rig) >> 20
    };
    assert_eq!(uses(5), 16);
    assert!((2000..3000).contains(&uses(2000)));
    let most = uses(2000);
    assert_eq!(uses(1500), most, "the flock is not told of each change");
    assert!(uses(100) < 200);
}
