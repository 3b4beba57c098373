//! Forged, replayed and misaddressed packets get no reply and change nothing.

use crate::world::{MS, S, World, addr, keys, name};
use compact::BTreeSet;
use gossip::fuzz::Target;
use gossip::{Config, Gossip, Identity, Input, KeyRing, Output, Profile, SecretKey};
use rand::rngs::Xoshiro256PlusPlus;
use rand::{Rng, SeedableRng};

/// Delivers recorded datagrams, asserts that the state is unchanged, and returns the number of
/// outputs.
fn replay(world: &mut World, node: usize, datagrams: &[(usize, Vec<u8>)]) -> usize {
    let mut rng = Xoshiro256PlusPlus::seed_from_u64(9);
    let now = world.now;
    let gossip = &mut world.nodes[node].gossip;
    // Fire due timers first, so that any output is caused by the replay.
    let mut out = Vec::new();
    gossip.step(now, 0, Input::Timer, &mut rng, &mut out);
    out.clear();
    let members = |g: &Gossip| g.members().cloned().collect::<Vec<_>>();
    let before = (members(gossip), gossip.root(), gossip.view(), gossip.next_deadline());
    for (from, bytes) in datagrams {
        let input = Input::Datagram { from: addr(*from), bytes };
        gossip.step(now, 0, input, &mut rng, &mut out);
    }
    let after = (members(gossip), gossip.root(), gossip.view(), gossip.next_deadline());
    assert_eq!(before, after, "a replay changed something");
    out.len()
}

fn recorded(to: usize, world: &mut World, time: u64) -> Vec<(usize, Vec<u8>)> {
    world.recording = Some(Vec::new());
    world.put(2, "s/default/web", &[1; 500]);
    world.run(time);
    let all = world.recording.take().expect("it was on");
    let mut datagrams: Vec<(usize, Vec<u8>)> = all
        .into_iter()
        .filter(|(target, ..)| *target == to)
        .map(|(_, from, bytes)| ((from.port() - 7946) as usize, bytes))
        .collect();
    assert!(datagrams.len() > 20, "there is something to replay");
    datagrams.reverse();
    datagrams
}

#[test]
fn replays_are_dropped_at_once_later_elsewhere_and_after_a_restart() {
    let mut world = World::new(1);
    world.spawn(5);
    world.recording = Some(Vec::new());
    assert!(world.until(5 * S, World::agreed).is_some());
    let hellos = world.recording.take().expect("it was on");
    let datagrams = recorded(1, &mut world, 60 * S);
    assert_eq!(replay(&mut world, 1, &datagrams), 0, "at once");
    assert_eq!(replay(&mut world, 3, &datagrams), 0, "at another node");
    world.run(60 * S);
    assert_eq!(replay(&mut world, 1, &datagrams), 0, "a minute later");
    world.restart(1);
    assert_eq!(replay(&mut world, 1, &datagrams), 0, "after a restart, before anything is known");
    assert!(world.until(5 * S, World::agreed).is_some());
    assert_eq!(replay(&mut world, 1, &datagrams), 0, "after a restart, joined");

    // Hellos are unbound. The seed drops replays, and after a restart answers each once.
    let to_seed = hellos.into_iter().filter(|(to, ..)| *to == 0);
    let hellos: Vec<(usize, Vec<u8>)> = to_seed.map(|(_, _, bytes)| (1, bytes)).collect();
    assert_eq!(replay(&mut world, 0, &hellos), 0);
    world.restart(0);
    assert!(world.until(5 * S, World::agreed).is_some());
    assert!(replay(&mut world, 0, &hellos) <= 4, "one for each hello of four nodes");
    assert_eq!(replay(&mut world, 0, &hellos), 0);
}

/// A live node with a stale generation gets one short `Outdated` reply per hello ack.
#[test]
fn stale_generation_gets_one_short_reply() {
    let mut world = World::new(8);
    world.spawn_with(3, |cfg| cfg.seeds = vec![addr(0), addr(1)]);
    assert!(world.until(20 * S, World::agreed).is_some());
    for _ in 0..3 {
        for node in [0, 1] {
            world.restart(node);
        }
        assert!(world.until(10 * S, World::agreed).is_some());
    }
    for node in [0, 1] {
        world.kill(node);
        world.forget_generation(node);
    }
    // After six restarts of its peers, the remaining node has poor local health: its suspicions
    // last up to 18 s.
    assert!(world.until(20 * S, World::agreed).is_some());
    world.cut = Box::new(|from, to| (from < 2) != (to < 2));
    for node in [0, 1] {
        world.restart(node);
    }
    world.run(S);
    // Node 2 has a queued update, which must not be piggybacked on the `Outdated` reply.
    world.input(2, Input::Address(addr(2)));
    world.cut = Box::new(|_, _| false);
    world.recording = Some(Vec::new());
    assert!(world.until(10 * S, World::agreed).is_some());
    let all = world.recording.take().expect("it was on");
    // Find the first hello ack and the reply to it.
    let back = all.iter().position(|(to, ..)| *to == 2).expect("a hello was answered");
    let told = all.iter().skip(back).find(|(_, from, _)| *from == addr(2));
    let (heard, told) = (&all[back].2, &told.expect("it was told").2);
    // 30 bytes of frame overhead, 9 of name hash and generation, 10 of message. The shortest update
    // would add 23.
    assert_eq!(told.len(), 49, "nothing rides on it");
    assert!(told.len() <= heard.len(), "{} bytes for {}", told.len(), heard.len());

    let to_two = all.into_iter().filter(|(to, ..)| *to == 2);
    let datagrams: Vec<(usize, Vec<u8>)> = to_two.map(|(_, _, bytes)| (0, bytes)).collect();
    assert!(datagrams.len() > 5, "there is something to replay");
    assert_eq!(replay(&mut world, 2, &datagrams), 0, "at once");
    world.run(60 * S);
    assert_eq!(replay(&mut world, 2, &datagrams), 0, "a minute later");
}

#[test]
fn truncated_flipped_and_foreign_frames_are_dropped() {
    let mut world = World::new(2);
    world.spawn(3);
    assert!(world.until(5 * S, World::agreed).is_some());
    let good = recorded(1, &mut world, 20 * S);
    let mut bad = Vec::new();
    for (from, bytes) in good.iter().take(40) {
        for len in 0..bytes.len().min(60) {
            bad.push((*from, bytes[..len].to_vec()));
        }
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            bad.push((*from, flipped));
        }
        let mut longer = bytes.clone();
        longer.push(0);
        bad.push((*from, longer));
    }
    assert!(bad.len() > 10_000);
    assert_eq!(replay(&mut world, 1, &bad), 0);

    // A node of another flock that knows all addresses.
    let unknown_senders = KeyRing::new(&SecretKey::new(1, [8; 32]));
    let mut cfg = Config::new(unknown_senders, Profile::Lan);
    cfg.seeds = vec![addr(1)];
    let me = Identity { name: name(9), generation: 1, addr: addr(9) };
    let mut outsider = Gossip::new(cfg, me).expect("the name is valid");
    let mut rng = Xoshiro256PlusPlus::seed_from_u64(3);
    let mut out = Vec::new();
    for now in 1..100 {
        outsider.step(now * S, 0, Input::Timer, &mut rng, &mut out);
    }
    let hellos: Vec<(usize, Vec<u8>)> = out
        .into_iter()
        .filter_map(|o| match o {
            Output::Send { bytes, .. } => Some((9, bytes)),
            _ => None,
        })
        .collect();
    assert!(hellos.len() > 10);
    assert_eq!(replay(&mut world, 1, &hellos), 0);
}

#[test]
fn random_bytes_are_dropped() {
    let mut target = Target::default();
    let mut rng = Xoshiro256PlusPlus::seed_from_u64(4);
    let mut bytes = vec![0; 1300];
    for round in 0..100_000 {
        let len = (rng.next_u64() % 1300) as usize;
        rng.fill_bytes(&mut bytes[..len]);
        if round % 2 == 0 && len > 2 {
            // An unauthenticated sender can still guess the version and key id.
            bytes[0] = 1 | ((round % 4) as u8 / 2) << 4;
            bytes[1] = 1;
        }
        target.datagram(&bytes[..len]);
    }
}

/// Arbitrary messages from a node with the gossip key must not cause a panic.
#[test]
fn malformed_authenticated_messages_do_no_harm() {
    let mut rng = Xoshiro256PlusPlus::seed_from_u64(5);
    for round in 0..40 {
        let mut target = if round % 2 == 0 { Target::default() } else { Target::keyed() };
        for _ in 0..300 {
            let mut content = Vec::new();
            while content.len() < 1000 && rng.next_u64() % 8 != 0 {
                let len = (rng.next_u64() % 300) as usize;
                content.push((rng.next_u64() % 28) as u8);
                content.push((len & 0x7f) as u8 | 0x80);
                content.push((len >> 7) as u8);
                let start = content.len();
                content.resize(start + len, 0);
                match rng.next_u64() % 3 {
                    0 => rng.fill_bytes(&mut content[start..]),
                    1 => content[start..].fill((rng.next_u64() % 4) as u8),
                    _ => {}
                }
            }
            target.content(&content);
        }
    }
}

/// Nonces stay unique across restarts, lost boot counters, clock jumps and key rotation.
#[test]
fn no_nonce_is_used_twice() {
    let mut world = World::new(11);
    world.recording = Some(Vec::new());
    world.spawn(4);
    assert!(world.until(5 * S, World::agreed).is_some());
    let next = SecretKey::new(2, [42; 32]);
    for node in &mut world.nodes[..4] {
        node.gossip.keys_mut().accept(&next).expect("there is room");
    }
    world.run(5 * S);
    world.nodes[1].gossip.keys_mut().select(2).expect("it is held");
    world.nodes[1].wall_skew_ms = -1_000_000_000_000;
    world.put(1, "s/a", &[1; 5000]);
    world.restart(2);
    world.run(5 * S);
    world.nodes[1].gossip.keys_mut().select(1).expect("it is held");
    world.forget_generation(3);
    world.restart(3);
    world.put(3, "s/b", &[1; 5000]);
    world.run(10 * S);
    let frames = world.recording.take().expect("it was on");
    // Key id and nonce.
    let nonces: BTreeSet<&[u8]> = frames.iter().map(|(_, _, bytes)| &bytes[1..14]).collect();
    assert_eq!(nonces.len(), frames.len());
    let boots: BTreeSet<&[u8]> = frames.iter().map(|(_, _, bytes)| &bytes[2..9]).collect();
    assert_eq!((boots.len(), frames.len() > 400), (6, true));
}

/// A node cannot decrypt its own bound frames, and recognizes its own hellos by the boot id. After
/// a restart it answers each hello once, like any other.
#[test]
fn reflected_frames_are_dropped() {
    let mut world = World::new(12);
    world.recording = Some(Vec::new());
    world.spawn_with(3, |cfg| cfg.seeds = vec![addr(0), addr(1), addr(7)]);
    assert!(world.until(5 * S, World::agreed).is_some());
    world.put(1, "s/a", &[1; 500]);
    world.run(20 * S);
    let sent = world.recording.take().expect("it was on").into_iter();
    let sent: Vec<(usize, Vec<u8>)> =
        sent.filter(|(_, from, _)| *from == addr(1)).map(|(to, _, bytes)| (to, bytes)).collect();
    let hellos = sent.iter().filter(|(_, bytes)| bytes[0] >> 4 == 1).count();
    assert!(sent.len() > 50 && hellos > 0);
    assert_eq!(replay(&mut world, 1, &sent), 0);
    world.restart(1);
    assert!(world.until(5 * S, World::agreed).is_some());
    assert!(replay(&mut world, 1, &sent) <= hellos);
    assert_eq!(replay(&mut world, 1, &sent), 0);
}

#[test]
fn no_step_of_a_rotation_lets_a_replay_through() {
    let mut world = World::new(13);
    world.spawn(3);
    assert!(world.until(5 * S, World::agreed).is_some());
    let (old, next) = (SecretKey::new(1, [7; 32]), SecretKey::new(2, [42; 32]));
    let frames = recorded(1, &mut world, 30 * S);
    let steps: [fn(&mut KeyRing, &SecretKey, &SecretKey); 5] = [
        |ring, _, next| ring.accept(next).expect("there is room"),
        |ring, _, _| ring.select(2).expect("it is held"),
        |ring, _, _| ring.remove(1).expect("it is not in use"),
        // Roll the rotation back.
        |ring, old, _| ring.accept(old).expect("there is room"),
        |ring, _, _| ring.select(1).expect("it is held"),
    ];
    let counted = |world: &World| world.nodes[1].gossip.key_frames().collect::<Vec<_>>();
    for step in steps {
        for node in &mut world.nodes[..3] {
            step(node.gossip.keys_mut(), &old, &next);
        }
        assert_eq!(replay(&mut world, 1, &frames), 0);
        world.run(S);
        let before = counted(&world);
        assert_eq!(replay(&mut world, 1, &frames), 0);
        assert_eq!(counted(&world), before, "a recording does not keep a key in use");
    }
    assert_eq!(world.deaths(), []);
}

/// Forgetting a member keeps its replay window.
#[test]
fn frames_of_a_forgotten_member_cannot_be_replayed() {
    let mut world = World::new(15);
    world.spawn(4);
    assert!(world.until(5 * S, World::agreed).is_some());
    world.recording = Some(Vec::new());
    world.put(3, "s/a", b"x");
    world.run(20 * S);
    let all = world.recording.take().expect("it was on").into_iter();
    let its = all.filter(|(to, from, _)| (*to, *from) == (1, addr(3)));
    let its: Vec<(usize, Vec<u8>)> = its.map(|(_, _, bytes)| (3, bytes)).collect();
    assert!(its.len() > 20, "there is something to replay");
    world.kill(3);
    assert!(world.until(20 * S, World::agreed).is_some());
    world.input(1, Input::Forget { name: &name(3) });
    world.run(10 * S);
    assert!(world.state(1, 3).is_none(), "it is forgotten");
    assert_eq!(replay(&mut world, 1, &its), 0);
}

/// A hello replayed to another node from a spoofed address gets one reply, with nothing
/// piggybacked.
#[test]
fn hello_with_a_spoofed_source_is_no_amplifier() {
    let mut world = World::new(14);
    world.recording = Some(Vec::new());
    world.spawn(20);
    assert!(world.until(5 * S, World::agreed).is_some());
    let all = world.recording.take().expect("it was on").into_iter();
    let hellos: Vec<Vec<u8>> =
        all.map(|(_, _, bytes)| bytes).filter(|bytes| bytes[0] >> 4 == 1).collect();
    assert!(hellos.len() >= 19);
    world.run(60 * S);
    // Fill the broadcast queues.
    for node in 0..20 {
        world.input(node, Input::Address(addr(node)));
    }
    world.run(30 * MS);
    let now = world.now;
    let mut rng = Xoshiro256PlusPlus::seed_from_u64(9);
    let (mut told, mut asked) = (0, 0);
    for bytes in &hellos {
        let mut out = Vec::new();
        let input = Input::Datagram { from: addr(77), bytes };
        world.nodes[5].gossip.step(now, 0, input, &mut rng, &mut out);
        let sent: Vec<usize> = out.iter().filter_map(sent_to_77).collect();
        assert!(sent.len() <= 1);
        asked += bytes.len();
        told += sent.iter().sum::<usize>();
    }
    println!("{told} bytes for {asked}");
    assert!(told > 0 && told * 4 <= asked * 5, "{told} bytes for {asked}");
}

fn sent_to_77(output: &Output) -> Option<usize> {
    match output {
        Output::Send { to, bytes } if *to == addr(77) => Some(bytes.len()),
        _ => None,
    }
}

#[test]
fn datagrams_of_extreme_lengths_are_dropped() {
    let mut target = Target::default();
    for len in (0..64).chain([1232, 8952, 8953, 65_507]) {
        for first in [0x01, 0x11, 0x21, 0xff] {
            let mut bytes = vec![0; len];
            bytes.iter_mut().zip([first, 1]).for_each(|(to, byte)| *to = byte);
            target.datagram(&bytes);
        }
    }
}

/// A generation that cannot be exceeded must be ignored, not wrapped around to zero.
#[test]
fn generation_at_the_maximum_is_ignored() {
    let outdated = |generation: &[u8]| {
        let addr = [4, 127, 0, 0, 1, 9, 0];
        let content = [generation, &addr].concat();
        [&[12, content.len() as u8], &content[..]].concat()
    };
    let (highest, last) = ([0xff; 9], [0xff; 8]);
    for generation in [[&highest[..], &[1]].concat(), [&last[..], &[0x3f]].concat()] {
        let mut target = Target::default();
        target.content(&outdated(&generation));
        assert_eq!(target.generation(), 3, "{generation:x?}");
    }
    let mut target = Target::default();
    target.content(&outdated(&[9]));
    assert_eq!(target.generation(), 10, "what can be stepped above is");
}

#[test]
fn any_log_is_loaded_or_refused() {
    let mut rng = Xoshiro256PlusPlus::seed_from_u64(6);
    for _ in 0..2000 {
        let mut bytes = vec![0; (rng.next_u64() % 300) as usize];
        rng.fill_bytes(&mut bytes);
        gossip::fuzz::log(&bytes);
    }
}

#[test]
fn a_ring_with_two_keys_carries_a_flock_through_a_rotation() {
    let mut world = World::new(7);
    world.spawn(4);
    assert!(world.until(5 * S, World::agreed).is_some());
    world.clear_events();
    let next = SecretKey::new(2, [42; 32]);
    for node in 0..4 {
        world.nodes[node].gossip.keys_mut().accept(&next).expect("there is room");
        world.run(S);
    }
    for node in 0..4 {
        world.nodes[node].gossip.keys_mut().select(2).expect("it is held");
        world.run(2 * S);
    }
    for node in 0..4 {
        world.nodes[node].gossip.keys_mut().remove(1).expect("it is not in use");
        world.run(2 * S);
    }
    assert_eq!(world.deaths(), []);
    world.put(0, "s/a", b"x");
    assert!(world.until(2 * S, World::roots_equal).is_some());
    // A node with only the old key cannot join.
    world.spawn_with(1, |cfg| cfg.keys = keys());
    world.run(5 * S);
    assert_eq!((world.live(4), world.live(0)), (1, 4));
}
