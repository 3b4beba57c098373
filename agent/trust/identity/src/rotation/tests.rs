use proptest::prelude::*;

use super::*;

fn steps(next: &Ring) -> [Step; 3] {
    next.steps().unwrap()
}

#[test]
fn three_idempotent_steps_rotate_the_key() {
    let first = Ring::first([7; 32]);
    let next = first.next(["n3".to_owned()]).unwrap();
    let mut ring = first.clone();
    for (step, stand) in steps(&next).iter().zip([(2, 1, 0), (2, 2, 0), (1, 2, 1)]) {
        ring = ring.after(step).unwrap();
        ring = ring.after(step).unwrap();
        let seen = ring.stand("n1");
        assert_eq!((seen.accepts.len(), seen.uses, seen.epoch), stand);
        // A restart in between changes nothing.
        let dir = scratch::temp_dir("ring");
        ring.write(&dir.join(FILE)).unwrap();
        assert!(Ring::read(&dir.join(FILE)).unwrap() == Some(ring.clone()));
        std::fs::remove_dir_all(dir).unwrap();
        assert_eq!(ring.key_ring().unwrap().used(), seen.uses);
    }
    assert!(ring == next);
    assert!(ring.has_evicted("n3") && !ring.has_evicted("n1"));
    // A node that missed this rotation must do it before the next.
    let third = ring.next([]).unwrap();
    assert_eq!(
        first.after(&steps(&third)[0]).err(),
        Some(StepError::OutOfOrder { epoch: 2, last: 0 })
    );
}

#[test]
fn unknown_lines_are_ignored_and_preserved() {
    let dir = scratch::temp_dir("ring-later");
    let path = dir.join(FILE);
    let key = "07".repeat(32);
    let later = format!("epoch 3\nkey 1 {key} used\nexpires 1 2030-01-01\n");
    std::fs::write(&path, &later).unwrap();
    let ring = Ring::read(&path).unwrap().unwrap();
    assert!(ring.accepts(&Ring::first([7; 32])));
    let next = ring.next([]).unwrap();
    for ring in [ring.after(&steps(&next)[0]).unwrap(), next] {
        ring.write(&path).unwrap();
        assert!(std::fs::read_to_string(&path).unwrap().contains("\nexpires 1 2030-01-01\n"));
    }
    for (line, said) in
        [("needs 1", None), ("needs 2", Some("format 2")), ("key 2", Some("line 4"))]
    {
        std::fs::write(&path, format!("{later}{line}\n")).unwrap();
        let read = Ring::read(&path);
        let refused = read.err().map(|error| error.to_string());
        assert_eq!(refused.is_some(), said.is_some(), "{line}: {refused:?}");
        assert!(said.is_none_or(|said| refused.unwrap().contains(said)));
    }
    std::fs::remove_dir_all(dir).unwrap();
}

#[test]
fn a_rekey_cuts_nobody_off_at_any_step() {
    let first = Ring::first([7; 32]);
    let next = first.next([]).unwrap();
    let mut nodes: BTreeMap<String, Ring> =
        ["n1", "n2", "n3"].map(|name| (name.to_owned(), first.clone())).into();
    let mut rotation = Rotation::new(&next).unwrap();
    let mut steps = 0;
    loop {
        let names: BTreeSet<String> = nodes.keys().cloned().collect();
        let due = rotation.due(&names);
        if due.is_empty() {
            break;
        }
        for (node, step) in due {
            let ring = nodes[&node].after(&step).unwrap();
            nodes.insert(node.clone(), ring);
            rotation.told(&node);
            steps += 1;
            for one in nodes.values() {
                for other in nodes.values() {
                    assert!(other.accepts(one), "after {steps} steps");
                }
            }
        }
        if steps == 6 {
            // All nodes use the new key, and one joins with older credentials.
            nodes.insert("n4".into(), first.with_next(&next).unwrap());
        }
    }
    assert_eq!(steps, 12);
    assert!(nodes.values().all(|ring| *ring == next));
    assert!(!next.accepts(&first));
}

/// At any step, any machine may lose its disk, and the command may be restarted.
#[test]
fn node_reinstalled_at_any_step_stays_connected_and_gets_the_new_key() {
    let names = ["n1", "n2", "n3"].map(str::to_owned);
    for (at, lost, again) in (0..9)
        .flat_map(|at| (0..3).map(move |lost| (at, lost)))
        .flat_map(|(at, lost)| [false, true].map(|again| (at, lost, again)))
    {
        let mut bundle = Ring::first([7; 32]);
        let next = bundle.next([]).unwrap();
        let all: BTreeSet<String> = names.iter().cloned().collect();
        let mut nodes: BTreeMap<&String, Ring> =
            names.iter().map(|n| (n, bundle.clone())).collect();
        let mut rotation = Rotation::new(&next).unwrap();
        let mut told = 0;
        while let Some((node, step)) = rotation.due(&all).into_iter().next() {
            bundle = rotation.issued(&bundle, &all).unwrap();
            let ring = nodes.get_mut(&node).unwrap();
            *ring = ring.after(&step).unwrap();
            rotation.told(&node);
            if told == at {
                nodes.insert(&names[lost], bundle.clone());
                if again {
                    rotation = Rotation::new(&next).unwrap();
                }
            }
            told += 1;
            for (one, other) in nodes.values().flat_map(|one| nodes.values().map(move |o| (one, o)))
            {
                assert!(other.accepts(one), "{} is set up anew after {told} steps", names[lost]);
            }
        }
        assert!(nodes.values().chain([&bundle]).all(|ring| *ring == next), "{lost} after {at}");
    }
}

#[test]
fn steps_out_of_order_are_refused() {
    let first = Ring::first([7; 32]);
    let [accept, use_it, drop_old] = steps(&first.next([]).unwrap());
    assert_eq!(first.after(&use_it).err(), Some(StepError::NotAccepted(2)));
    assert_eq!(first.after(&drop_old).err(), Some(StepError::NotAccepted(2)));
    let accepted = first.after(&accept).unwrap();
    assert_eq!(accepted.after(&drop_old).err(), Some(StepError::InUse { used: 1, id: 2 }));
    // Another operator's rotation at the same time.
    let [other, ..] = steps(&first.next([]).unwrap());
    assert_eq!(accepted.after(&other).err(), Some(StepError::Conflict(2)));
    let bad = Step::Accept { epoch: 1, id: 2, key: "ab".into() };
    assert_eq!(first.after(&bad).err(), Some(StepError::InvalidKey));
    let malformed = Step::Drop { epoch: 1, id: 2, evicted: ["../n3".to_owned()].into() };
    let used = accepted.after(&use_it).unwrap();
    assert_eq!(used.after(&malformed).err(), Some(StepError::Evicted));
}

#[test]
fn key_id_wraps_and_differs_from_its_predecessor() {
    let mut ring = Ring::first([0; 32]);
    for _ in 0..300 {
        let next = ring.next([]).unwrap();
        assert_ne!(next.used, ring.used);
        assert_ne!(next.used, 0);
        ring = next;
    }
    assert_eq!(ring.epoch, 300);
}

#[test]
fn a_damaged_file_is_refused_without_showing_its_keys() {
    let hex = "ab".repeat(32);
    for bad in [
        String::new(),
        "epoch x\n".into(),
        format!("key 1 {hex}\n"),
        format!("key 1 {hex} used\nkey 1 {hex}\n"),
        format!("key 1 {hex} used\nkey 2 {hex}\nkey 3 {hex}\n"),
        format!("key 1 {hex}0 used\n"),
        format!("key 1 {hex} used\nevicted ../x\n"),
        format!("{hex}\n"),
        format!("key 1 {hex} used often\n"),
    ] {
        let reason = Ring::parse(&bad).err().unwrap_or_else(|| panic!("{bad:?} was read"));
        assert!(!reason.to_string().contains(&hex), "{reason}");
    }
    assert!(Ring::parse(&format!("epoch 3\n\nkey 1 {hex} used\nevicted n3\n")).is_ok());
}

#[test]
fn the_latest_of_several_rings_counts() {
    let first = Ring::first([1; 32]);
    let second = first.next([]).unwrap();
    assert!(Ring::latest([Some(first.clone()), None, Some(second.clone())]) == Some(second));
    assert!(Ring::latest([None, None]).is_none());
}

/// Valid and nearly valid lines.
fn line() -> impl Strategy<Value = String> {
    let hex = prop_oneof![
        8 => proptest::collection::vec(any::<u8>(), 32).prop_map(|bytes| hex::encode(&bytes)),
        1 => "[0-9a-fg]{0,70}",
    ];
    prop_oneof![
        any::<u64>().prop_map(|epoch| format!("epoch {epoch}")),
        (0..4u8, hex, prop_oneof![Just(""), Just(" used"), Just(" used used")])
            .prop_map(|(id, hex, used)| format!("key {id} {hex}{used}")),
        "evicted [a-z0-9-]{1,63}",
        "(epoch|key|evicted)?[ -~]{0,40}",
    ]
}

proptest! {
    /// Any file is refused without leaking its keys, or round-trips and is accepted by gossip.
    #[test]
    fn any_file_round_trips_or_is_refused(lines in proptest::collection::vec(line(), 0..6)) {
        match Ring::parse(&lines.join("\n")) {
            Ok(ring) => {
                let dir = scratch::temp_dir("any-ring");
                ring.write(&dir.join(FILE)).expect("written");
                // `Ring` has no `Debug`, so `prop_assert_eq` cannot be used.
                prop_assert!(Ring::read(&dir.join(FILE)).expect("read") == Some(ring.clone()));
                std::fs::remove_dir_all(dir).expect("removed");
                let held = ring.key_ring().expect("gossip holds as many");
                prop_assert_eq!(held.used(), ring.used);
            }
            Err(reason) => {
                for word in lines.iter().flat_map(|line| line.split(' ')).filter(|w| w.len() > 40) {
                    prop_assert!(!reason.to_string().contains(word), "{}", reason);
                }
            }
        }
    }
}
