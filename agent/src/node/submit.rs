//! What operators decide: records that they have signed, handed in at this node.

use client::types::{Image, SubmitResponse};
use imagefs::ImageRecord;
use records::{Key, Submission, Writer, chunks, is_marked};
use sched::Spec;
use sched::spec::Allow;
use sched::spec::defaults::level_of;
use tokio::sync::oneshot;

use super::Node;
use crate::api::access::Deed;

/// Why a request is refused: an HTTP status and words for people.
pub(crate) type Refusal = (u16, String);

/// How far an operator's clock may be ahead of a node's: records are ordered by it, so one from the future could not be replaced
/// by anybody with a right clock but its own operator.
const AHEAD_MS_MAX: u64 = 5 * 60 * 1000;

impl Node {
    /// Takes a signed record into the map, or says why not. Nothing is changed by one that is refused. What comes through the
    /// channel says that it is on this node's disk; until then it must not be acknowledged.
    pub(crate) fn submit(
        &mut self,
        record: gossip::Record,
    ) -> Result<(SubmitResponse, oneshot::Receiver<()>), Refusal> {
        let now_ms = self.clock.wall_ms();
        if record.at_ms > now_ms + AHEAD_MS_MAX {
            return Err((
                400,
                format!(
                    "{} was signed {} s ahead of the clock of {}: set the clock of that machine or of yours (theirs says {now_ms}, yours {} ms since 1970)",
                    record.key,
                    (record.at_ms - now_ms) / 1000,
                    self.config.name,
                    record.at_ms
                ),
            ));
        }
        let key = record.key.to_string();
        self.check_submitted(&key, &record)?;
        let (sender, receiver) = oneshot::channel();
        let accepted = SubmitResponse { rev: record.rev, node: self.config.name.clone() };
        if self.driver.gossip().versions(&key).next() == Some(&record) {
            // Who did not hear the answer asks again.
            let _ = sender.send(());
            return Ok((accepted, receiver));
        }
        let waiting = self.durable.entry(key.clone()).or_default();
        // Who waited on a disk that answers nothing has gone.
        waiting.retain(|waiting| !waiting.is_closed());
        waiting.push(sender);
        if let Err(refusal) = self.hand_in(record) {
            self.durable.remove(&key);
            return Err(refusal);
        }
        Ok((accepted, receiver))
    }

    /// What only this build can say of it: who may write it is the trust's affair.
    fn check_submitted(&self, key: &str, record: &gossip::Record) -> Result<(), Refusal> {
        let is_chunk = chunks::parse(key).is_some();
        if record.body.as_deref().is_some_and(|body| is_chunk || is_marked(body)) {
            self.check_levels(key)?;
        }
        if is_chunk {
            return Ok(());
        }
        let same = self.signed_record(key).is_some_and(|held| chunks::are_same(&held, record));
        let record = self.whole(record).ok_or_else(|| {
            (409, format!("{key} lacks some of its chunks here: hand them in before it"))
        })?;
        if same {
            // Another operator stands for it from now on.
            return Ok(());
        }
        let body = record.body.as_deref();
        match (Key::parse(key), body) {
            (Some(Key::App(namespace, app)), Some(body)) => {
                let wiring::App { submission, images, .. } =
                    wiring::read(namespace, app, body).map_err(|reason| (400, reason))?;
                let mut digests = images.values().map(|image| image.manifest_digest.to_string());
                if let Some(reason) = digests.find_map(|digest| self.private(namespace, &digest)) {
                    return Err((403, reason));
                }
                if let Err(diagnostics) =
                    Spec::read_submitted(&submission.document, submission.level)
                {
                    let lines: Vec<String> = diagnostics.iter().map(ToString::to_string).collect();
                    return Err((400, lines.join("\n")));
                }
                self.check_claims((namespace, app), &submission)
            }
            (Some(Key::App(namespace, app)), None) => {
                let known = self.specs.contains_key(&(namespace.to_owned(), app.to_owned()));
                let none =
                    || (404, format!("no app {namespace}/{app} in this flock; see `quelea ps`"));
                known.then_some(()).ok_or_else(none)
            }
            (Some(Key::ImageName(reference)), Some(body)) => match ImageRecord::decode(body) {
                Ok(image) if image.reference == reference => Ok(()),
                Ok(image) => {
                    Err((400, format!("the record is of {}, not {reference}", image.reference)))
                }
                Err(error) => Err((400, error.to_string())),
            },
            (Some(Key::ImageName(reference)), None) => self.check_removal(reference),
            // Until the last chunk had come there would be no rules.
            (Some(Key::Config(_, Allow::DEFAULTS)), Some(body))
                if body.len() > gossip::BODY_MAX_BYTES =>
            {
                let (bytes, max) = (body.len(), gossip::BODY_MAX_BYTES);
                Err((400, format!("{key}: rules have at most {max} bytes, these have {bytes}")))
            }
            (Some(Key::NodeKey(node)), None) if node == self.config.name => {
                Err((409, format!("{node} is the node that is asked: name another by --node")))
            }
            (Some(kind), body) if !matches!(kind.writer(), Writer::Node(_)) => {
                body.map_or(Ok(()), |body| kind.check(body)).map_err(|reason| (400, reason))
            }
            _ => Err((400, format!("{key} is nothing that an operator writes"))),
        }
    }

    /// What takes several records is nothing to nodes of builds before there were levels.
    fn check_levels(&self, key: &str) -> Result<(), Refusal> {
        let old = self.nodes.iter().filter(|(_, record)| level_of(&record.labels) == 0);
        let old: Vec<&str> = old.map(|(name, _)| name.as_str()).collect();
        if old.is_empty() {
            return Ok(());
        }
        let (of, max) = (chunks::parse(key).map_or(key, |(of, ..)| of), gossip::BODY_MAX_BYTES);
        Err((
            426,
            format!(
                "{of} has more than one record of {max} bytes holds, and {} cannot read that with an earlier build: `quelea upgrade` first, or `quelea forget` what is gone",
                old.join(", ")
            ),
        ))
    }

    /// Hands a signed record to the map; its refusal becomes the answer.
    fn hand_in(&mut self, record: gossip::Record) -> Result<(), Refusal> {
        let (key, writer) = (record.key.to_string(), record.writer.to_string());
        let mut events = Vec::new();
        let input = gossip::Input::HandIn(record);
        let result = self.driver.input(self.clock.now_us(), input, &mut events);
        let refused = events.iter().find_map(|event| match event {
            gossip::Event::Refused(error) => Some(error.clone()),
            _ => None,
        });
        let answer = match (&result, refused) {
            (Err(error), _) => Err((500, format!("cannot store {key}: {error}"))),
            (Ok(()), Some(gossip::Error::Stale { .. })) => Err((
                409,
                format!(
                    "{key} has a newer version: somebody changed it meanwhile; look at it and submit again"
                ),
            )),
            (Ok(()), Some(gossip::Error::Untrusted { .. })) => Err((
                403,
                format!(
                    "{key}: the signature is not that of an operator {writer} of this flock who may write it; see `quelea operator ls`"
                ),
            )),
            (Ok(()), Some(error)) => Err((507, format!("cannot store {key}: {error}"))),
            (Ok(()), None) => Ok(()),
        };
        self.gossip_said(result, events);
        answer
    }

    /// An image was imported into this node's store. It has no name in the flock before an operator has signed one.
    pub(crate) fn imported(&mut self, record: ImageRecord) -> Result<Image, Refusal> {
        let digest = record.manifest_digest.to_string();
        if self.is_leaving(&digest) || !self.store.missing(&record).is_empty() {
            // It was removed as it came in.
            return Err((
                503,
                format!("image {} was just being removed here: import it again", record.reference),
            ));
        }
        let reference = record.reference.clone();
        self.images.insert(digest.clone(), record);
        self.image_is_here(&digest);
        self.publish();
        self.event(format!("image/{reference}"), format!("imported as {digest}"));
        self.pump();
        Ok(self.image_with_record(&reference, &digest))
    }

    fn image_with_record(&self, reference: &str, digest: &str) -> Image {
        let mut image = self.image_view(reference, digest);
        let record = self.images.get(digest).map(|record| identity::hex::encode(&record.encode()));
        image.record = record.unwrap_or_default();
        image
    }

    /// Signed records behind a key as they are, deletions too.
    pub(crate) fn signed_records(
        &self,
        prefix: &str,
        after: &str,
        max: usize,
    ) -> Vec<gossip::Record> {
        let found = self.driver.gossip().versions(prefix);
        found.skip_while(|record| *record.key <= *after).take(max).cloned().collect()
    }

    /// The newest version of one key, also a deletion.
    pub(crate) fn signed_record(&self, key: &str) -> Option<gossip::Record> {
        self.driver.gossip().versions(key).find(|record| *record.key == *key).cloned()
    }

    /// What a record changes, for the audit log; nothing if it is here already.
    pub(crate) fn deed(&self, record: &gossip::Record) -> Option<Deed> {
        let old = self.signed_record(&record.key);
        if old.as_ref() == Some(record) || chunks::parse(&record.key).is_some() {
            return None;
        }
        let signed_anew = match &old {
            Some(old) => chunks::are_same(old, record),
            None => record.is_tombstone(),
        };
        let read = |record: &gossip::Record| {
            Submission::from_body(self.whole(record)?.body.as_deref()?).ok()
        };
        let (mut before, mut after) = (0, 0);
        let key = Key::parse(&record.key)?;
        let (mut verb, what) = key.deed(record.body.is_none())?;
        if matches!(key, Key::App(..)) {
            let (old, new) = (old.as_ref().and_then(read), read(record));
            before = old.as_ref().map_or(0, |old| old.generation);
            after = new.as_ref().map_or(0, |new| new.generation);
            verb = match new {
                Some(new) if new.stopped => "stop",
                Some(_) if old.is_some_and(|old| old.stopped) => "start",
                _ => verb,
            };
        }
        let verb = if signed_anew { "sign anew" } else { verb };
        let signer = Some(record.writer.to_string());
        Some(Deed { signer, verb: verb.to_owned(), what, before, after })
    }

    /// What a reference means in this flock.
    pub(crate) fn resolve_image(&self, reference: &str) -> Result<Image, Refusal> {
        let name = imagefs::reference(reference).map_err(|error| (400, error.to_string()))?;
        let named = name.rsplit_once('@').map(|(_, digest)| digest);
        let digest = match named {
            Some(digest) => self.images.contains_key(digest).then_some(digest),
            None => self.copies.names().get(&name).map(String::as_str),
        };
        let digest = digest.ok_or_else(|| (404, self.image_missing(reference)))?;
        Ok(self.image_with_record(&name, digest))
    }

    pub(crate) fn image_missing(&self, reference: &str) -> String {
        let known: Vec<&str> = self.copies.names().keys().map(String::as_str).take(8).collect();
        let known = if known.is_empty() {
            "the flock has no images yet".to_owned()
        } else {
            format!(
                "the flock has {} images, among them {}",
                self.copies.names().len(),
                known.join(", ")
            )
        };
        format!(
            "image {reference} is not there: looked in the flock's map at {} ({known}); bring it in with `quelea image import LAYOUT`",
            self.config.name
        )
    }
}
