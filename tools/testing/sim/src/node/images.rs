//! A simulated node's images, managed by the shipped code.

use std::sync::Arc;

use compact::BTreeMap;
use imagefs::ImageRecord;
use records::Key;
use sched::NodeRecord;
use wiring::images::{Bounds, Flock, Found, Hold, Images};

use super::{Effect, InjectedBug, Node, Turn};

/// What a node knows of the flock's images.
#[derive(Default)]
pub(super) struct Library {
    pub(super) own: Images,
    nodes: BTreeMap<String, Arc<NodeRecord>>,
}

impl Turn<'_> {
    /// Handles a changed image name or node record.
    pub(super) fn image_record(&mut self, key: &str, body: Option<&[u8]>) {
        let Some(library) = &mut self.node.library else { return };
        match Key::parse(key) {
            Some(Key::ImageName(name)) => {
                let record = body.map(|body| ImageRecord::decode(body).expect("an image record"));
                let digest = record.map(|record| record.manifest_digest.to_string());
                library.own.name(name, digest.as_deref());
                self.say();
            }
            Some(Key::Node(name)) => match body.map(NodeRecord::decode) {
                Some(record) => {
                    library.nodes.insert(name.to_owned(), record.expect("a node's record").into());
                }
                None => drop(library.nodes.remove(name)),
            },
            _ => {}
        }
    }

    /// Asks for the images of which this node is to have the second copy.
    pub(super) fn second_copies(&mut self) {
        let now_us = self.now_us;
        let wanted = self.with_flock(|own, flock| own.seconds(now_us, flock, |_| false));
        self.effects.extend(wanted.unwrap_or_default().into_iter().map(Effect::Fetch));
    }

    /// The disk is full: collects all unneeded images.
    fn let_images_go(&mut self) {
        let (wall_ms, broken) = (self.wall_ms, self.node.broken == Some(InjectedBug::Images));
        let bounds = Bounds { unused_ms: u64::MAX, bytes_max: u64::MAX, lacks_bytes: u64::MAX };
        let gone = self.with_flock(|own, flock| {
            let layers = |digest: &str| vec![(digest.to_owned(), 1)];
            let found = own.here().map(|digest| Found {
                digest: digest.clone(),
                used_ms: 0,
                layers: layers(digest),
                hold: Hold::Unneeded,
            });
            let found = found.collect();
            // A node that sorts last expects the others to keep every copy.
            let flock = &Flock { me: if broken { "~" } else { flock.me }, ..*flock };
            let gone = own.let_go(wall_ms, found, bounds, flock, |_| false, layers);
            let named = |digest: String| (own.is_named(&digest), digest);
            gone.into_keys().map(named).collect::<Vec<_>>()
        });
        let gone = gone.unwrap_or_default().into_iter();
        self.effects.extend(gone.map(|(named, digest)| Effect::LetGo { digest, named }));
        self.say();
    }

    fn with_flock<T>(&mut self, act: impl FnOnce(&mut Images, &Flock<'_>) -> T) -> Option<T> {
        let mut library = self.node.library.take()?;
        let gossip = &self.node.gossip;
        let name = gossip.me().name.clone();
        let is_live = |node: &str| {
            *node == *name || gossip.member(node).is_some_and(|member| member.state.is_live())
        };
        let flock = Flock { me: &name, nodes: &library.nodes, is_live: &is_live };
        let done = act(&mut library.own, &flock);
        self.node.library = Some(library);
        Some(done)
    }
}

impl Node {
    /// An image has arrived, from an operator or from another node.
    pub fn image_present(
        &mut self,
        now_us: u64,
        wall_ms: u64,
        digest: &str,
        effects: &mut Vec<Effect>,
    ) {
        if let Some(library) = &mut self.library {
            library.own.insert(digest);
        }
        Turn { node: self, now_us, wall_ms, effects }.say();
        self.pump(now_us, wall_ms, effects);
    }

    /// Its disk is full.
    pub fn make_room(&mut self, now_us: u64, wall_ms: u64, effects: &mut Vec<Effect>) {
        Turn { node: self, now_us, wall_ms, effects }.let_images_go();
        self.pump(now_us, wall_ms, effects);
    }
}
