use super::*;

const S: u64 = 1_000_000;
const FULL: usize = 1_436;
const PEER: PeerId = PeerId(3);

fn addr(port: u16) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, 1], port))
}

/// A path on virtual time.
struct World {
    paths: Paths,
    now_us: u64,
    /// Longest datagram that passes, and that this machine's kernel takes.
    carries: usize,
    takes: usize,
    /// Whether the peer's build answers probes.
    answers: bool,
    round_trip_us: u64,
    under_way: Vec<(u64, usize)>,
    probes: usize,
    /// Whether pods send.
    in_use: bool,
}

impl World {
    fn new(carries: usize) -> Self {
        Self {
            paths: Paths::new(FULL),
            now_us: 0,
            carries,
            takes: 9_000,
            answers: true,
            round_trip_us: 500,
            under_way: Vec::new(),
            probes: 0,
            in_use: true,
        }
    }

    /// With a session.
    fn up(mut self) -> Self {
        self.paths.up(self.now_us, PEER, addr(1));
        self
    }

    fn run(&mut self, time_us: u64) -> usize {
        let end_us = self.now_us + time_us;
        while self.now_us < end_us {
            self.now_us += 500;
            if self.in_use {
                let room = self.paths.room(self.now_us, PEER);
                if room > self.takes {
                    self.paths.refused(self.now_us, PEER, room);
                }
            }
            let mut probes = Vec::new();
            self.paths.timer(self.now_us, &mut probes);
            self.probes += probes.len();
            for (peer, size) in probes {
                assert_eq!(peer, PEER);
                assert!(size <= FULL + 1, "{size}");
                if size > self.takes {
                    self.paths.refused(self.now_us, PEER, size);
                } else if self.answers && size <= self.carries {
                    self.under_way.push((self.now_us + self.round_trip_us, size));
                }
            }
            let now_us = self.now_us;
            let (here, later) = self.under_way.iter().partition(|(at, _)| *at <= now_us);
            self.under_way = later;
            let here: Vec<(u64, usize)> = here;
            here.iter().for_each(|(_, size)| self.paths.answered(now_us, PEER, *size));
        }
        self.found()
    }

    fn found(&self) -> usize {
        self.paths.paths[usize::from(PEER.0)].as_ref().unwrap().found
    }
}

#[test]
fn the_usual_path_is_confirmed_within_a_round_trip() {
    let mut world = World::new(FULL).up();
    assert_eq!(world.run(1_500), FULL);
    assert_eq!((world.probes, world.paths.narrow(PEER)), (3, None));
    // An active path gets one probe per second, an idle one none.
    world.run(10 * S);
    assert!((8..=11).contains(&(world.probes - 3)), "{}", world.probes);
    world.in_use = false;
    world.run(2 * S);
    let probes = world.probes;
    world.run(100 * S);
    assert_eq!((world.probes, world.paths.next_deadline()), (probes, None));
}

#[test]
fn each_size_is_found_to_the_byte() {
    for carries in SAFE_BYTES..=FULL {
        for takes in [9_000, carries] {
            let mut world = World { takes, ..World::new(carries) }.up();
            assert_eq!(world.run(S), carries, "own link {takes}");
            assert!(world.probes <= 40, "{} probes for {carries}", world.probes);
            assert_eq!(world.paths.narrow(PEER), (carries < FULL).then_some(carries));
        }
    }
}

#[test]
fn a_path_that_shrinks_is_left_within_two_seconds_and_one_that_grows_used_again() {
    for carries in [SAFE_BYTES, 1_312, 1_402] {
        let mut world = World::new(FULL).up();
        world.run(5 * S);
        world.carries = carries;
        assert!(world.run(3 * S / 2) <= carries, "not longer than what passes");
        assert_eq!(world.run(S), carries);
        assert!(world.paths.take_changed());
        let state = world.paths.states().next();
        assert_eq!(state, Some((addr(1), PathState::Narrow(carries))));
        world.carries = FULL;
        assert_eq!(world.run(12 * S), FULL);
        assert_eq!(world.paths.states().next(), None);
    }
}

#[test]
fn slow_paths_are_searched_like_others() {
    for round_trip_us in [200_000, 450_000, 800_000] {
        let mut world = World { round_trip_us, ..World::new(1_300) }.up();
        assert_eq!(world.run(10 * S), 1_300, "{round_trip_us} us");
        assert_eq!(world.run(20 * S), 1_300, "{round_trip_us} us");
    }
}

#[test]
fn an_outage_does_not_change_the_size() {
    let mut world = World::new(FULL).up();
    world.run(5 * S);
    world.carries = 0;
    assert_eq!(world.run(60 * S), FULL);
    world.carries = 1_350;
    assert_eq!(world.run(5 * S), 1_350);
    // Not even just after a session was renewed.
    world.paths.up(world.now_us, PEER, addr(1));
    world.carries = 0;
    assert_eq!(world.run(8 * S), 1_350);
    world.carries = 1_350;
    assert_eq!(world.run(20 * S), 1_350);
    assert!(world.paths.takes_pieces(PEER));
}

#[test]
fn an_earlier_build_gets_full_size_datagrams() {
    let mut world = World { answers: false, ..World::new(FULL) }.up();
    assert_eq!(world.run(4 * S), FULL);
    assert!(!world.paths.takes_pieces(PEER));
    let probes = world.probes;
    world.run(100 * S);
    assert!(world.probes - probes <= 33, "{}", world.probes - probes);
    // Its path is judged by this machine's own link.
    for (takes, found) in [(1_400, REFUSED_BYTES), (1_252, SAFE_BYTES), (9_000, FULL)] {
        world.takes = takes;
        assert_eq!(world.run(22 * S), found, "{takes}");
        assert_eq!(world.run(22 * S), found, "{takes}");
    }
    // The peer is upgraded.
    world.answers = true;
    world.carries = 1_300;
    world.paths.up(world.now_us, PEER, addr(1));
    assert_eq!(world.run(S), 1_300);
    assert!(world.paths.takes_pieces(PEER));
}

#[test]
fn a_path_below_the_least_size_of_ipv6_is_told_apart_from_an_outage() {
    let mut world = World::new(1_100).up();
    world.run(2 * S);
    let state = world.paths.states().next();
    assert_eq!(state, Some((addr(1), PathState::TooNarrow)));
    world.carries = 1_280;
    assert_eq!(world.run(15 * S), 1_280);
    let state = world.paths.states().next();
    assert_eq!(state, Some((addr(1), PathState::Narrow(1_280))));
}

#[test]
fn unsolicited_replies_are_ignored_and_peer_ids_are_reused() {
    let mut world = World::new(1_300).up();
    world.run(S);
    for len in [0, 1_400, 65_000] {
        world.paths.answered(world.now_us, PEER, len);
    }
    world.paths.answered(world.now_us, PeerId(999), 1_400);
    world.paths.refused(world.now_us, PeerId(999), 1_400);
    assert_eq!(world.found(), 1_300);
    world.paths.set_peers(|_| Some(addr(1)));
    assert_eq!(world.found(), 1_300);
    world.paths.set_peers(|_| Some(addr(2)));
    assert_eq!(world.paths.room(world.now_us, PEER), SAFE_BYTES);
    assert_eq!((world.paths.next_deadline(), world.paths.narrow(PEER)), (None, None));
    world.paths.up(world.now_us, PEER, addr(2));
    assert_eq!(world.run(S), 1_300);
}
