//! Fuzz entry points, one per trust boundary. They panic if an invariant breaks.
//!
//! `fuzz/` has a target for each, and `tests/corpus.rs` replays the corpora.

use compact::BTreeSet;

use crate::addr::{OVERLAY4, Prefix4, Prefix6};
use crate::ipam::{Claim, Input, Ipam, Output, key};
pub use crate::names::fuzz::names;
pub use crate::overlay::fuzz::{datagram, packet};
pub use crate::service::fuzz::service;

/// The most steps in one run, and the most deadlines handled in one time jump.
const OPS_MAX: usize = 400;
const TURNS_MAX: usize = 1_000;

/// Feeds arbitrary records and times. There must be no panic and no spinning timer, and a prefix is
/// used only between writing its claim and losing it.
pub fn ipam(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    if let Ok(prefix) = text.parse::<Prefix4>() {
        assert_eq!(prefix.to_string().parse(), Ok(prefix));
    }
    if let Ok(prefix) = text.parse::<Prefix6>() {
        assert_eq!(prefix.to_string().parse(), Ok(prefix));
    }
    if let Some(claim) = Claim::decode(bytes) {
        assert_eq!(Claim::decode(&claim.encode()), Some(claim));
    }
    let (mut ipam, mut now_us) = (Ipam::new("m", b"flock", OVERLAY4), 1);
    let (mut written, mut usable) = (None, None);
    // The prefixes claimed under this node's name, in this run or before a restart.
    let mut claimed = BTreeSet::new();
    for op in bytes.as_chunks::<3>().0.iter().take(OPS_MAX) {
        let [what, a, b] = [op[0], op[1], op[2]];
        let mut out = Vec::new();
        // Most records concern this node's prefix.
        let index = written.filter(|_| a & 1 == 0).unwrap_or(u16::from(a >> 2) << 8 | u16::from(b));
        let node = ["a", "m", "z", "b"][usize::from(a >> 1 & 3)];
        match what % 6 {
            0 => ipam.step(now_us, Input::Synced, &mut out),
            1 => {
                if node == "m" {
                    claimed.insert(index);
                }
                let body = Claim { index }.encode();
                ipam.step(now_us, Input::Record { key: &key(node), body: Some(&body) }, &mut out);
            }
            2 => ipam.step(now_us, Input::Record { key: &key(node), body: None }, &mut out),
            3 if node != "m" => {
                ipam.step(now_us, Input::Record { key: &key(node), body: Some(op) }, &mut out);
            }
            4 if text != key("m") => {
                ipam.step(now_us, Input::Record { key: &text, body: Some(bytes) }, &mut out);
            }
            _ => {
                let end_us = now_us + u64::from(b) * 20_000;
                for turn in 0.. {
                    let Some(at) = ipam.next_deadline().filter(|at| *at <= end_us) else { break };
                    assert!(turn < TURNS_MAX, "a timer that never rests");
                    now_us = now_us.max(at);
                    ipam.step(now_us, Input::Timer, &mut out);
                }
                now_us = end_us;
            }
        }
        for at in 0.. {
            let Some(output) = out.get(at).cloned() else { break };
            match output {
                Output::Put { key, body } => {
                    assert_eq!(key, "p/m", "it writes its own record and no other");
                    let index = Claim::decode(&body).expect("a claim").index;
                    claimed.insert(index);
                    written = Some(index);
                    // The map rejects one write in four, which must then be repeated.
                    if what & 0xc0 != 0 {
                        let input = Input::Record { key: &key, body: Some(&body) };
                        ipam.step(now_us, input, &mut out);
                    }
                }
                Output::Usable(prefix) => {
                    let index = OVERLAY4.index_of(prefix).expect("a node's prefix");
                    assert!(claimed.contains(&index), "not claimed");
                    usable = Some(prefix);
                }
                Output::Lost { prefix, to } => {
                    assert!(usable.take() == Some(prefix) && to != "m");
                }
                Output::Exhausted => {}
            }
        }
        if let Some(prefix) = ipam.prefix4() {
            assert_eq!(Some(prefix), usable, "what it holds it has told");
        }
    }
}
