//! Invites (see [`identity::invite`]). Each works once, because this node stores the new node's key
//! record before it answers.

use std::net::SocketAddr;

use compact::{BTreeMap, Sort as _};
use gossip::Trust as _;
use identity::invite::Invite;
use identity::{KEYRING_FILE, hex, read_text, rotation};
use records::{Key, KeyRecord};

use super::Cluster;
use crate::node::Error;

/// Seeds given to a new node, and the further addresses of each.
const SEEDS_MAX: usize = 8;
const FURTHER_ADDRESSES_MAX: usize = 3;
/// Operator keys given to a new node; it finds the others in the map.
const OPERATORS_MAX: usize = 16;

impl Cluster {
    /// Validates a ticket. Returns the new node's name, the invite and the node's key record.
    pub(crate) fn check_invite(
        &self,
        ticket: &str,
    ) -> Result<(String, Invite, gossip::Record), Error> {
        let invite = Invite::open(ticket, &self.keys).map_err(|error| Error::InvalidInvite {
            node: self.name().into(),
            error: error.into(),
        })?;
        let record = invite.record().filter(|record| record.body.is_some());
        let Some((record, Key::NodeKey(name))) =
            record.as_ref().and_then(|record| Some((record, Key::parse(&record.key)?)))
        else {
            return Err(Error::InviteUnsupported);
        };
        let name = name.to_owned();
        let late_ms = self.clock.wall_ms().saturating_sub(invite.expires_ms);
        if late_ms > 0 {
            let (minutes, node) = (late_ms / 60_000, self.name().into());
            return Err(Error::InviteExpired { name, minutes, node });
        }
        match self.signed_record(&record.key) {
            Some(held) if held == *record => return Err(Error::InviteUsed { name }),
            Some(held) if held.order(record).is_ge() => return Err(Error::InviteRevoked { name }),
            _ => {}
        }
        if !self.trust.admits(record) {
            return Err(Error::InviteRevoked { name });
        }
        if self.nodes.contains_key(&name) {
            return Err(Error::NodeNameTaken { name });
        }
        Ok((name, invite, record.clone()))
    }

    /// The gossip addresses at which a new node joins.
    pub(crate) fn seeds(&self) -> Vec<SocketAddr> {
        let live = self.gossip().members().filter(|member| member.state.is_live());
        let mut members = Vec::from_iter([self.gossip().me()].into_iter().chain(live));
        let record = |member: &gossip::Member| self.nodes.get(&*member.name);
        members.stable_sort_by_key(|it| record(it).is_some_and(|it| it.is_outbound_only()));
        let mut seeds = Vec::new();
        for member in members.into_iter().take(SEEDS_MAX) {
            let reach = record(member).map(|record| &record.reach).into_iter();
            let further = reach.flat_map(|it| it.translated.iter().chain(&it.local));
            let further = further.take(FURTHER_ADDRESSES_MAX).copied();
            seeds.push(member.addr);
            seeds.extend(further.map(|ip| SocketAddr::new(ip, member.addr.port())));
        }
        seeds
    }

    /// The credential files of a new node, except its private key.
    pub(crate) fn invitee_files(
        &self,
        record: &gossip::Record,
        invite: &Invite,
    ) -> Result<BTreeMap<String, String>, identity::Error> {
        let own = |name: &str| Ok((name.to_owned(), read_text(&self.credentials.dir.join(name))?));
        let mut files = ["flock.json", "ca.pem", "gossip.key"]
            .into_iter()
            .map(own)
            .collect::<Result<BTreeMap<_, _>, identity::Error>>()?;
        // The keys of the node and of its seeds may rest on those of administrators.
        let operators = |are_admins: bool| {
            self.gossip().range("k/o/").filter(move |record| {
                let key = record.key.strip_prefix("k/o/").and_then(|it| self.trust.operator(it));
                key.is_some_and(|key| key.is_admin() == are_admins)
            })
        };
        let keyring: Vec<String> = operators(true)
            .chain([record.clone()])
            .chain(operators(false).take(OPERATORS_MAX))
            .map(|record| hex::encode(&record.encode()))
            .collect();
        files.insert(KEYRING_FILE.into(), keyring.join("\n") + "\n");
        let admin = self.trust.operator(&record.writer).filter(KeyRecord::is_admin);
        let chain = [invite.certificate.clone()].into_iter().chain(admin.map(|key| key.issuer));
        files.insert("node.pem".into(), chain.map(|der| pki::pem::certificate(&der)).collect());
        files.insert(rotation::FILE.into(), self.keys.text());
        Ok(files)
    }
}
