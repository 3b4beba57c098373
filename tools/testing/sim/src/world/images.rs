//! Image imports, their second copies, and full disks.

use gossip::Record;
use imagefs::{Digest, ImageHints, ImageRecord};
use rand::RngExt;
use records::Key;

use super::{Ev, S, World};
use crate::keys;
use crate::options::Fault;

/// Image names in use; each is moved to a newer image now and then.
const NAMES: u32 = 4;
/// Copies of a named image that no full disk may end.
const COPIES: usize = 2;
/// No node can know at once that another has lost its disk, so its copies count for this long.
const NOTICE_US: u64 = 5 * S;

fn record(reference: &str, number: u32) -> ImageRecord {
    let digest = Digest::of(&number.to_le_bytes());
    ImageRecord {
        reference: reference.to_owned(),
        manifest_digest: digest,
        manifest_bytes: 1,
        config_digest: digest,
        config_bytes: 1,
        platform: "linux/amd64".into(),
        layers: Vec::new(),
        origin: String::new(),
        says: ImageHints::default(),
    }
}

impl World {
    /// Whether this run has images.
    pub(super) fn has_images(&self) -> bool {
        self.drawn.faults.contains(&Fault::DiskFull)
    }

    /// Counts the machines with an image, except those in `but`.
    pub(super) fn holders(&self, digest: &str, but: &[usize]) -> usize {
        let machines = self.machines.iter().enumerate();
        let there = machines.filter(|(at, m)| !m.gone && !but.contains(at));
        there.filter(|(_, m)| m.images.contains(digest)).count()
    }

    /// Whether each image that an operator has named would still be somewhere without these disks.
    pub(super) fn can_lose_images(&self, lost: &[usize]) -> bool {
        self.named.values().all(|digest| self.holders(digest, lost) > 0)
    }

    /// A disk has no room left. Often that is because an operator has just brought it an image.
    pub(crate) fn disk_full(&mut self, node: usize) {
        let (now, wall) = (self.local_us(node), self.wall_ms(node));
        let new = self.named.len() < 2 || self.rng.random_bool(0.3);
        let number = self.rng.random::<u32>();
        let m = &mut self.machines[node];
        let Some(n) = m.node.as_mut().filter(|_| !m.paused) else { return };
        let mut effects = Vec::new();
        if new {
            self.marks.hit("operator image");
            let name = format!("img{}:1", number % NAMES);
            let key = Key::ImageName(&name).to_string();
            let image = record(&name, number);
            let digest = image.manifest_digest.to_string();
            let last = n.gossip.version(&key);
            let (rev, prev) = last.map_or((0, 0), |last| (last.rev + 1, last.hash));
            let rev = rev.max(wall);
            let body = Some(image.encode().into());
            let named = Record::new(&key, rev, wall, keys::OPERATOR.into(), prev, body);
            m.images.insert(digest.clone());
            n.image_present(now, wall, &digest, &mut effects);
            n.hand_in(now, wall, keys::sign(named), &mut effects);
            self.named.insert(name, digest);
        }
        self.marks.hit("fault disk full");
        n.make_room(now, wall, &mut effects);
        self.apply(node, effects);
    }

    pub(super) fn let_go(&mut self, node: usize, digest: &str, named: bool) {
        self.machines[node].images.remove(digest);
        self.marks.hit("image let go");
        let left = self.holders(digest, &[node]);
        let losses = self.machines.iter().map(|m| &m.lost_images);
        let unnoticed = losses.filter(|(at, it)| self.now < at + NOTICE_US && it.contains(digest));
        // The node may not have heard yet that the name has moved to another image.
        let named = named && self.named.values().any(|it| it == digest);
        if named && left + unnoticed.count() < COPIES {
            let name = &self.machines[node].name;
            self.violate(format!("{name} let go of {digest}, which has a name and {left} copies"));
        }
    }

    /// Completes a fetch from any node that has the image.
    pub(super) fn fetched(&mut self, node: usize, boot: u64, digest: &str) {
        let (now, wall) = (self.local_us(node), self.wall_ms(node));
        let gives = |(at, m): (usize, &super::Machine)| {
            let up = m.node.is_some() && !m.paused && m.images.contains(digest);
            up && self.net.reaches(at, node) && self.net.reaches(node, at)
        };
        let comes = self.machines.iter().enumerate().any(gives);
        let m = &mut self.machines[node];
        let Some(n) = m.node.as_mut().filter(|_| comes && !m.paused && m.boots == boot) else {
            return;
        };
        self.marks.hit("image copied");
        m.images.insert(digest.to_owned());
        let mut effects = Vec::new();
        n.image_present(now, wall, digest, &mut effects);
        self.apply(node, effects);
    }

    /// Schedules a fetch.
    pub(super) fn fetch(&mut self, node: usize, digest: String) {
        let (after, boot) = (self.rng.random_range(50_000..3_000_000), self.machines[node].boots);
        self.queue.push(self.now + after, Ev::Fetched { node, boot, digest });
    }

    /// Checks that each named image that exists is on two machines.
    pub(super) fn images_are_whole(&self) -> Result<(), String> {
        let machines = self.machines.iter().filter(|m| !m.gone);
        let Some(map) = machines.filter_map(|m| Some(&m.node.as_ref()?.gossip)).next() else {
            return Ok(());
        };
        let needed = COPIES.min(self.machines.iter().filter(|m| !m.gone).count());
        for name in map.range("t/") {
            let image = name.body.as_deref().and_then(|body| ImageRecord::decode(body).ok());
            let Some(image) = image else { continue };
            let copies = self.holders(&image.manifest_digest.to_string(), &[]);
            if copies > 0 && copies < needed {
                return Err(format!("the image {} has {copies} copies", image.reference));
            }
        }
        Ok(())
    }
}
