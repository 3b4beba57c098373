//! Marks written by a later version: unknown fields are preserved, and unknown states block the
//! slot.

use serde_json::{Value, json};

use super::model::Model;
use super::*;

fn places() -> Places {
    Places::new(Path::new("/v"), "default", "db", 0)
}

fn stored(disk: &Model, mark: &Value) {
    let home = places().home();
    disk.make_dirs(&home).unwrap();
    disk.write(&home.join(MARK_NAME), mark.to_string().as_bytes()).unwrap();
}

fn now(disk: &Model) -> Value {
    let bytes = disk.read(&places().home().join(MARK_NAME)).unwrap().unwrap();
    serde_json::from_slice(&bytes).unwrap()
}

#[test]
fn fields_of_a_later_build_stay_in_a_mark_that_is_written_again() {
    let disk = Model::default();
    let copied = json!({ "data": { "at_ms": 5, "to": "n2", "digest": "x" } });
    stored(
        &disk,
        &json!({ "epoch": 3, "state": "live", "copied": copied, "encrypted": { "by": "k" } }),
    );
    let new = Mark { epoch: 1, bytes: 99, ..Mark::default() };
    assert_eq!(begin(&disk, &places(), new, 7).unwrap(), None);
    let last = LastCopy { at_ms: 6, to: "n3".into(), ..LastCopy::default() };
    self::copied(&disk, &places(), "dump", last).unwrap();
    hand_over(&disk, &places(), ("n2", 4), Vec::new(), 8).unwrap();
    let mark = now(&disk);
    assert_eq!((&mark["encrypted"]["by"], &mark["bytes"]), (&json!("k"), &json!(99)));
    assert_eq!(mark["copied"]["data"]["digest"], "x");
    assert_eq!(mark["state"]["moved_on"]["to"], "n2");
}

#[test]
fn files_in_a_state_of_a_later_build_wait_for_an_operator() {
    for state in [json!("frozen"), json!({ "frozen": { "until_ms": 7 } })] {
        let disk = Model::default();
        stored(&disk, &json!({ "epoch": 3, "state": state }));
        let new = |epoch| Mark { epoch, ..Mark::default() };
        assert_eq!(begin(&disk, &places(), new(1), 7).unwrap().as_deref(), Some(""));
        assert_eq!(now(&disk)["state"], state, "left as it was");
        let held = super::super::slots::found([(
            super::super::Owner { namespace: "default".into(), app: "db".into(), slot: 0 },
            read(&disk, &places().home()).unwrap().unwrap(),
        )]);
        let (old, to) = super::super::slots::old_copies(&held);
        assert_eq!(
            (old.len(), to),
            (1, vec![String::new()]),
            "no other node begins the slot empty"
        );

        // `quelea volume restore` goes on with them, `quelea volume abandon` without.
        let again = restore(&disk, &places(), None, 4, 9).unwrap();
        assert_eq!((again.epoch, again.state), (4, State::Live));
        stored(&disk, &json!({ "epoch": 3, "state": state }));
        assert_eq!(begin(&disk, &places(), new(4), 9).unwrap(), None);
        assert_eq!(now(&disk)["state"], "live");
        let kept = places().all_retained(&disk);
        assert!(matches!(&kept[..], [(_, Mark { epoch: 3, state: State::Unknown(_), .. })]));
    }
}
