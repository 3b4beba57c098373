//! A gateway's link to one other site: which nodes it calls, what it tells them, and the records
//! in which it passes on what it hears.

use compact::{BTreeMap, BTreeSet, Sort as _};
use gossip::Record;
use records::{Contact, IMPORT_PAGES, Key, PeerSite};

use crate::contacts::{Entry, LIST_MAX, Peer, Verifier};
use crate::exchange::{self, Report};
use crate::exports::{EXPORT_BYTES_MAX, EXPORTS_MAX, Export};
use crate::{Candidate, GATEWAYS, Snapshot};

/// The size of the contacts in one record or message; further ones are left out.
const CONTACTS_BYTES_MAX: usize = 12 * 1024;

sched::tagged! {
    /// The body of `f/<node>/<site>`.
    pub struct LinkRecord("link", max gossip::BODY_MAX_BYTES) {
        /// The gateway at the other end; empty while the link is down.
        1 => peer: String,
        2 => rtt_ms: u32,
        /// The other site's nodes, for this gateway's successors.
        3 => contacts: Vec<Contact>,
    }
}

sched::tagged! {
    /// The body of `f/<node>/<site>/<page>`. A changed app rewrites only its own page.
    pub struct Page("imported apps", max gossip::BODY_MAX_BYTES) {
        /// Each is an encoded [`Export`].
        1 => exports: Vec<Vec<u8>>,
    }
}

sched::tagged! {
    /// What a gateway tells the other site about nodes.
    pub struct Roster("gateways", max exchange::VALUE_BYTES_MAX) {
        /// Its site's gateways, then their standbys, then the key records that replace outdated
        /// ones in the other side's `accepted`.
        1 => contacts: Vec<Contact>,
        /// How many of them are gateways.
        2 => gateways: u8,
        /// The other site's nodes that it accepts, with the revisions of their key records.
        3 => accepted: Vec<(String, u64)>,
    }
}

/// The work of the shell for one site.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LinkPlan {
    /// The site's number in aliases.
    pub number: u8,
    /// The nodes to accept sessions from.
    pub peers: Vec<Peer>,
    /// The node that gets the packets for the site.
    pub next_hop: Option<String>,
    pub exchange: exchange::Plan,
}

/// The flock's records about one other site.
pub(crate) struct SiteRecords<'a> {
    /// By gateway: this node's first, then those of live nodes.
    pub(crate) links: Vec<(&'a str, LinkRecord)>,
    pub(crate) pages: Vec<&'a Record>,
    /// The live gateways whose link is up, with its round-trip time.
    pub(crate) up: Vec<(&'a Candidate, u32)>,
}

impl<'a> SiteRecords<'a> {
    pub(crate) fn read(site: &str, flock: &'a Snapshot<'_>) -> Self {
        let (mut links, mut pages) = (Vec::new(), Vec::new());
        for record in &flock.records {
            match (Key::parse(&record.key), record.body.as_deref()) {
                (Some(Key::Link(node, to)), Some(body)) if to == site => {
                    links.extend(LinkRecord::decode(body).map(|link| (node, link)));
                }
                (Some(Key::Imports(_, from, _)), _) if from == site => pages.push(record),
                _ => {}
            }
        }
        let live = |node: &str| flock.candidates.iter().find(|live| live.name == node);
        let up = links.iter().filter(|(_, link)| !link.peer.is_empty());
        let up = up.filter_map(|(node, link)| Some((live(node)?, link.rtt_ms))).collect();
        links.stable_sort_by_key(|(node, _)| (*node != flock.node, live(node).is_none()));
        Self { links, pages, up }
    }

    /// A former gateway keeps its records until a successor's link is up. During an outage they
    /// may be all that the flock knows of the other site.
    pub(crate) fn keep_until_replaced(
        &self,
        site: &str,
        flock: &Snapshot<'_>,
        wanted: &mut BTreeMap<String, Vec<u8>>,
    ) {
        if self.up.iter().any(|(gateway, _)| gateway.name != flock.node) {
            return;
        }
        if let Some((_, own)) = self.links.iter().find(|(node, _)| *node == flock.node) {
            let down = LinkRecord { contacts: own.contacts.clone(), ..LinkRecord::default() };
            wanted.insert(Key::Link(flock.node, site).to_string(), down.encode());
        }
        self.keep_pages(flock, wanted);
    }

    fn keep_pages(&self, flock: &Snapshot<'_>, wanted: &mut BTreeMap<String, Vec<u8>>) {
        let own = self.pages.iter().filter(|page| *page.writer == *flock.node);
        let kept = |page: &&Record| Some((page.key.to_string(), page.body.as_deref()?.to_vec()));
        wanted.extend(own.filter_map(kept));
    }
}

/// The inputs of [`Link::update`].
pub(crate) struct Context<'a> {
    pub(crate) flock: &'a Snapshot<'a>,
    pub(crate) peer: &'a PeerSite,
    /// This site's gateways and standbys.
    pub(crate) ranked: &'a [&'a Candidate],
    /// This node's place among the gateways; `None` while it retires.
    pub(crate) place: Option<usize>,
    pub(crate) stored: &'a SiteRecords<'a>,
}

pub(crate) struct Link {
    site: String,
    verifier: Verifier,
}

impl Link {
    pub(crate) fn new(peer: &PeerSite) -> Self {
        Self { site: peer.name.clone(), verifier: Verifier::new(peer.authority) }
    }

    pub(crate) fn is_to(&self, peer: &PeerSite) -> bool {
        self.site == peer.name && self.verifier.authority == peer.authority
    }

    /// Returns the plan, and adds this node's records to `wanted`.
    pub(crate) fn update(
        &mut self,
        cx: &Context<'_>,
        reports: Option<&BTreeMap<String, Report>>,
        wanted: &mut BTreeMap<String, Vec<u8>>,
    ) -> LinkPlan {
        let mut up: BTreeMap<&str, (&Report, Roster)> = (reports.into_iter().flatten())
            .filter_map(|(node, report)| {
                Some((node.as_str(), (report, Roster::decode(&report.roster).ok()?)))
            })
            .collect();
        let heard = up.values().map(|(_, roster)| roster.contacts.as_slice());
        let stored = cx.stored.links.iter().map(|(_, link)| link.contacts.as_slice());
        let known = self.verifier.merge(heard.chain(stored).chain([cx.peer.contacts.as_slice()]));
        let peers: Vec<Peer> = known.iter().filter_map(|(node, entry)| entry.peer(node)).collect();
        up.retain(|node, _| peers.iter().any(|peer| peer.node == *node));

        let partner = up.values().next().and_then(|(_, roster)| self.partner(roster, cx.place));
        let has_partner = partner.as_deref().is_some_and(|node| up.contains_key(node));
        let next_hop = match has_partner {
            true => partner.as_deref(),
            false => up.keys().next().copied(),
        };
        // Only one link for each gateway stays in use, which keeps idle traffic low.
        let calls = |node: &str| {
            up.is_empty() || partner.as_deref() == Some(node) || next_hop == Some(node)
        };

        let mut record =
            LinkRecord { contacts: self.contacts_to_keep(&known, &up), ..LinkRecord::default() };
        match next_hop.and_then(|node| up.get_key_value(node)) {
            Some((node, (report, _))) => {
                (record.peer, record.rtt_ms) = ((*node).to_owned(), report.rtt_ms);
                wanted.extend(pages(cx.flock.node, &self.site, report));
            }
            None => cx.stored.keep_pages(cx.flock, wanted),
        }
        wanted.insert(Key::Link(cx.flock.node, &self.site).to_string(), record.encode());

        let exports = cx.flock.apps.iter().filter_map(|app| Export::of(app, &self.site));
        let exports = exports.map(|export| (export.key(), export.encode()));
        let exports = exports.filter(|(_, bytes)| bytes.len() <= EXPORT_BYTES_MAX);
        let exchange = exchange::Plan {
            sites: (cx.flock.site.to_owned(), self.site.clone()),
            peers: peers.iter().map(|peer| (peer.node.clone(), calls(&peer.node))).collect(),
            roster: roster(cx, &known, &up).encode(),
            exports: exports.take(EXPORTS_MAX).collect(),
        };
        LinkPlan { number: cx.peer.number, next_hop: next_hop.map(str::to_owned), peers, exchange }
    }

    /// The other site's gateway that has this one's place.
    fn partner(&mut self, roster: &Roster, place: Option<usize>) -> Option<String> {
        let at = place?.checked_rem(usize::from(roster.gateways))?;
        Some(self.verifier.check(&roster.contacts.get(at)?.0)?.0)
    }

    /// The contacts for this node's record: revocations, and the nodes that the other site lists
    /// now. While the link is down nothing is forgotten.
    fn contacts_to_keep(
        &mut self,
        known: &BTreeMap<String, Entry>,
        up: &BTreeMap<&str, (&Report, Roster)>,
    ) -> Vec<Contact> {
        let listed = up.values().flat_map(|(_, roster)| roster.contacts.iter().take(LIST_MAX));
        let listed: BTreeSet<String> =
            listed.filter_map(|(signed, _)| Some(self.verifier.check(signed)?.0)).collect();
        let mut kept: Vec<&Entry> = (known.iter())
            .filter(|(node, entry)| up.is_empty() || entry.supersedes || listed.contains(*node))
            .map(|(_, entry)| entry)
            .collect();
        kept.stable_sort_by_key(|entry| !entry.supersedes);
        within_limits(kept.into_iter().map(Entry::contact))
    }
}

fn roster(
    cx: &Context<'_>,
    known: &BTreeMap<String, Entry>,
    up: &BTreeMap<&str, (&Report, Roster)>,
) -> Roster {
    let ranked = cx.ranked.iter().map(|node| (node.key.encode(), node.endpoint.to_string()));
    let theirs = up.values().flat_map(|(_, roster)| roster.accepted.iter().take(4 * LIST_MAX));
    let replaced: BTreeSet<Vec<u8>> = theirs
        .filter_map(|(node, rev)| (cx.flock.key_record)(node).filter(|record| record.rev > *rev))
        .map(|record| record.encode())
        .collect();
    let accepted = known.iter().filter(|(_, entry)| entry.record.body.is_some());
    let accepted = accepted.map(|(node, entry)| (node.clone(), entry.record.rev));
    let replaced = replaced.into_iter().map(|signed| (signed, String::new()));
    Roster {
        contacts: within_limits(ranked.chain(replaced)),
        // At most GATEWAYS.
        gateways: cx.ranked.len().min(GATEWAYS) as u8,
        accepted: accepted.take(4 * LIST_MAX).collect(),
    }
}

fn within_limits(contacts: impl Iterator<Item = Contact>) -> Vec<Contact> {
    let mut bytes = 0;
    let fits = |(signed, endpoint): &Contact| {
        bytes += signed.len() + endpoint.len();
        bytes <= CONTACTS_BYTES_MAX
    };
    contacts.take(LIST_MAX).take_while(fits).collect()
}

/// The pages with a peer's exports. An export that does not fit its page is left out.
pub(crate) fn pages(
    node: &str,
    site: &str,
    report: &Report,
) -> impl Iterator<Item = (String, Vec<u8>)> {
    /// Room for a page's tag and lengths, and for the length of each export.
    const OVERHEAD_BYTES: usize = 8;
    let mut pages: BTreeMap<u32, (usize, Page)> = BTreeMap::new();
    for bytes in report.exports.iter().take(EXPORTS_MAX) {
        let Some(export) = Export::read(bytes) else { continue };
        let number = abi::crc32c(export.key().as_bytes()) % IMPORT_PAGES;
        let (size, page) = pages.entry(number).or_insert((OVERHEAD_BYTES, Page::default()));
        if *size + bytes.len() + OVERHEAD_BYTES <= gossip::BODY_MAX_BYTES {
            *size += bytes.len() + OVERHEAD_BYTES;
            page.exports.push(bytes.clone());
        }
    }
    let keyed = move |(number, (_, page)): (u32, (usize, Page))| {
        (Key::Imports(node, site, number).to_string(), page.encode())
    };
    pages.into_iter().map(keyed)
}
