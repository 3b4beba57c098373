//! Checks the register exhaustively: two members propose different layouts, one of which replaces
//! a voter, while messages are lost and reordered and members restart.

use compact::BTreeSet;
use replication::register::{Body, Message, Register, Votes};
use replication::{Action, DataCopy, Device, Durable, Input, Layout, Member, Output, Replica};
use stateright::{Checker as _, Model, Property};

const NODES: [&str; 3] = ["a", "b", "w"];

fn member(at: usize) -> Member {
    Member { node: NODES[at].into(), token: at as u64 + 1, port: 0 }
}

fn first() -> Layout {
    let secondary = Some(DataCopy { member: member(1), files: 1, attach: 1 });
    Layout { secondary, witness: Some(member(2)), ..Layout::first(member(0), 1, 0) }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct State {
    members: [Register; 3],
    /// Sender, receiver and message. One that is never delivered counts as lost.
    network: BTreeSet<(usize, String, Message)>,
    proposals_left: [u8; 2],
    restarts_left: u8,
}

#[derive(Clone, Debug, PartialEq)]
enum Step {
    Propose(usize),
    Deliver(Box<(usize, String, Message)>),
    Restart(usize),
}

struct Swaps {
    proposals: [u8; 2],
    /// A restart loses the votes, but keeps the token.
    has_amnesia: bool,
}

impl Model for Swaps {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let members = [0, 1, 2].map(|at| Register::new(Votes::new(member(at), first())));
        let (network, proposals_left) = (BTreeSet::new(), self.proposals);
        vec![State { members, network, proposals_left, restarts_left: 1 }]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        let is_open = |at: &usize| state.members[*at].votes().layout.epoch == 1;
        let proposers = (0..2).filter(is_open).filter(|at| state.proposals_left[*at] > 0);
        steps.extend(proposers.map(Step::Propose));
        steps.extend(state.network.iter().cloned().map(Box::new).map(Step::Deliver));
        steps.extend((0..3).filter(is_open).filter(|_| state.restarts_left > 0).map(Step::Restart));
    }

    fn next_state(&self, state: &State, step: Step) -> Option<State> {
        let (mut state, mut out) = (state.clone(), Vec::new());
        let actor = match step {
            Step::Propose(at) => {
                state.proposals_left[at] -= 1;
                let witness = Some(Member { token: 3 + 10 * at as u64, ..member(2) });
                let size_bytes = state.proposals_left[at].into();
                state.members[at].propose(Layout { witness, size_bytes, ..first() }, &mut out);
                at
            }
            Step::Deliver(packet) => {
                state.network.remove(&packet);
                let (from, to, message) = *packet;
                let at = NODES.iter().position(|node| *node == to)?;
                state.members[at].receive(NODES[from], message, &mut out);
                at
            }
            Step::Restart(at) => {
                state.restarts_left -= 1;
                state.members[at] = Register::new(match self.has_amnesia {
                    true => Votes::new(member(at), first()),
                    false => state.members[at].votes().clone(),
                });
                at
            }
        };
        // These only spread a decision or end a proposal, as a restart does.
        out.retain(|(_, message)| !matches!(message.body, Body::Decided | Body::Rejected(_)));
        state.network.extend(out.into_iter().map(|(to, message)| (actor, to, message)));
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        fn decided(state: &State) -> Vec<&Layout> {
            let layouts = state.members.iter().map(|member| &member.votes().layout);
            layouts.filter(|layout| layout.epoch == 2).collect()
        }
        vec![
            Property::always("one swap wins", |_, state| {
                decided(state).windows(2).all(|pair| pair[0] == pair[1])
            }),
            Property::sometimes("both learn it", |_, state| decided(state).len() == 2),
        ]
    }
}

#[test]
fn only_one_swap_of_an_epoch_wins() {
    // `QUELEA_SWAPS=2` lets the first member propose again, which takes minutes.
    let swaps = std::env::var("QUELEA_SWAPS").map_or(Ok(1), |text| text.parse()).unwrap();
    let model = Swaps { proposals: [swaps, 1], has_amnesia: false };
    let checker = model.checker().spawn_bfs().join();
    println!("{} states", checker.unique_state_count());
    checker.assert_properties();
}

#[test]
fn a_voter_that_forgets_its_votes_would_let_two_swaps_win() {
    let checker = Swaps { proposals: [1, 1], has_amnesia: true }.checker().spawn_dfs().join();
    assert!(checker.discovery("one swap wins").is_some());
}

#[test]
fn a_node_that_is_no_voter_cannot_change_the_layout() {
    let mut register = Register::new(Votes::new(member(0), first()));
    let thief = Member { node: "x".into(), token: 2, port: 0 };
    let forged = Message { from: 2, layout: Layout::first(thief, 9, 0), body: Body::Decided };
    register.receive("x", forged, &mut Vec::new());
    assert_eq!(register.votes().layout, first());
}

#[test]
fn a_former_member_takes_a_layout_from_a_stranger_only_with_an_invitation() {
    let [me, stranger] = ["x", "y"].map(|node| Member { node: node.into(), token: 9, port: 0 });
    let mut replica = Replica::new(Durable { votes: Votes::new(me, first()), isolated_until: 0 });
    for (body, epoch) in [(Body::Decided, 1), (Body::Prepare((1, 9)), 1), (Body::Invite, 50)] {
        let message = Message { from: 9, layout: Layout::first(stranger.clone(), 50, 0), body };
        replica.receive(0, "y", message, &mut Output::default());
        assert_eq!(replica.layout().epoch, epoch);
    }
}

#[test]
fn a_replaced_copy_is_kept_until_its_successor_is_current() {
    for (successor, is_consistent, is_kept) in
        [(0, true, true), (0, false, false), (5, true, false)]
    {
        let mut layout = first();
        layout.secondary.as_mut().unwrap().attach = successor;
        let votes = Votes::new(Member { token: 9, ..member(2) }, layout);
        let mut replica = Replica::new(Durable { votes, isolated_until: 0 });
        let device = Device { files: 1, file_bytes: 1, is_consistent, resource: None };
        let input = Input {
            now_us: 0,
            device,
            is_wanted: false,
            size_bytes: 1,
            peers: &[],
            copy_nodes: &[],
            witness_nodes: &[],
            is_misplaced: false,
            spread_move: None,
        };
        let mut out = Output::default();
        replica.step(&input, &mut out);
        assert_eq!(out.action, (!is_kept).then_some(Action::Delete));
        assert_eq!(replica.report(0, &device).unwrap().is_consistent, is_consistent);
    }
}
