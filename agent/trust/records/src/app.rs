//! An operator's submission of an app: the body of `s/<namespace>/<app>`.

use std::fmt;
use std::net::Ipv4Addr;

use compact::BTreeMap;
use imagefs::ImageRecord;
use sched::Spec;
use sched::spec::{Diagnostic, NetworkAccess, VolumeKind};

/// The largest spec text, in bytes.
pub const DOCUMENT_BYTES_MAX: usize = 64 * 1024;
/// The size limit of a submission: spec text and image records, including those of its fallback.
pub const SUBMISSION_BYTES_MAX: usize = 1 << 20;
/// Images that one spec may name: one for each container and volume.
pub const IMAGES_MAX: usize = sched::spec::CONTAINERS_MAX + sched::spec::VOLUMES_MAX;

sched::tagged! {
    /// A spec text and the exact images that it resolves to. The enclosing record has the signer,
    /// time and revision.
    pub struct Submission("submission", max SUBMISSION_BYTES_MAX) {
        /// The namespace; `default` where none is given.
        1 => namespace: String,
        2 => app: String,
        /// The displayed version number: one more than the replaced submission's, and 1 after a
        /// deletion.
        3 => generation: u64,
        /// Whether the app is to be stopped; its spec is kept.
        4 => stopped: bool,
        5 => document: String,
        /// Each image reference of the spec with its image record, encoded.
        6 => images: BTreeMap<String, Vec<u8>>,
        /// Extra node constraints, in the spec's syntax, that limit placement to nodes that may
        /// read its secrets.
        7 => require: Vec<String>,
        /// The last submission that all replicas served, encoded. It may run until this one has
        /// settled. Empty if there is none.
        8 => fallback: Vec<u8>,
        /// The app's service address, stable until the app is deleted. Empty in older submissions.
        20 => address: String,
        /// When the app got its address, in Unix milliseconds. The older app wins a conflict over
        /// an address or port.
        21 => since_ms: u64,
        /// The rule of the spec's time zone as a POSIX `TZ` string; empty if the spec names none.
        22 => zone_rule: String,
        /// Whether the rollout is paused, so that pods of older versions keep running.
        23 => paused: bool,
        /// A manual run of a cron app, as the Unix minute in which it was requested.
        24 => run: u32,
        /// When an operator last requested a restart of all pods, in Unix milliseconds; 0 for
        /// never.
        25 => restarted_ms: u64,
        /// For a rollback, the generation that it restores; otherwise 0.
        26 => origin: u64,
        /// The level of defaults for parsing the spec ([`sched::spec::defaults`]); 0 if the
        /// submission predates levels.
        27 => level: u32,
        /// The outcome of the replaced submission, in one word; empty if unknown.
        28 => ended: String,
        /// The failure of the replaced submission.
        29 => fault: String,
        /// An operator's choice of the valid copy of each slot's volumes: its epoch and node (empty
        /// for none). Older copies are abandoned.
        30 => files: BTreeMap<u32, (u64, String)>,
        /// The Compose project or Kubernetes manifest that the app came from; otherwise empty.
        31 => project: String,
        /// The spec's volumes that are on network storage or replicated, by their names there.
        40 => network_volumes: BTreeMap<String, NetworkAccess>,
        /// The number of the last deployment of several apps that changed this one. It counts
        /// within the namespace; 0 for none.
        41 => revision: u64,
        /// When that deployment had stored its configs, in Unix milliseconds.
        42 => revision_ms: u64,
        /// If it was the rollback of a project, the revision that it restored.
        43 => restores: Option<u64>,
        /// The secrets that came with its Compose or Kubernetes file.
        44 => own_secrets: Vec<String>,
        /// The namespace that owned each of its host names when it was submitted. Older clients
        /// leave it empty.
        45 => host_owners: BTreeMap<String, String>,
        /// If another operator has signed it since, the namespaces to which its author's key was
        /// limited. It gets no rights beyond these from the new signature.
        46 => author_namespaces: Vec<String>,
        /// The apps that may write a named volume at the same time as this one: pairs of
        /// `NAMESPACE/VOLUME` and `NAMESPACE/APP`. Older clients leave it unset.
        50 => co_writers: Option<Vec<(String, String)>>,
        /// It was replaced or rolled back, so it stays stopped when its project starts.
        51 => retired: bool,
        /// A restore has stopped it. If that is interrupted, its repetition starts the app.
        52 => stopped_for_restore: bool,
        /// When that restore began. Later backups and copies hold what it is to replace.
        53 => restore_sources_ms: u64,
        /// The id of the last release that has written this app; 0 for none.
        60 => release: u64,
        /// How many of its pods may write an exclusive volume at once. 0 from an older client,
        /// whose `co_writers` lack the apps of other namespaces.
        70 => writing_pods: u32,
        /// The generation, the operator and the person that this operator acted for. Older clients
        /// copy the field into their own versions, where the first two no longer match.
        80 => person: Option<(u64, String, String)>,
        _ => unknown,
    }
}

/// The fields of a [`Submission`] that every node keeps decoded for every app.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Envelope {
    pub generation: u64,
    pub since_ms: u64,
    pub address: Option<Ipv4Addr>,
    pub stopped: bool,
}

/// Why a submission is refused.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SubmissionError {
    /// This version cannot decode it.
    Malformed(String),
    /// It is longer than [`SUBMISSION_BYTES_MAX`], or its text than [`DOCUMENT_BYTES_MAX`].
    TooLarge {
        /// Bytes of the spec with its images.
        bytes: usize,
    },
    /// More images than [`IMAGES_MAX`].
    Images(usize),
}

impl fmt::Display for SubmissionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let max = SUBMISSION_BYTES_MAX;
        match self {
            Self::Malformed(reason) => write!(f, "cannot decode the submitted app: {reason}"),
            Self::TooLarge { bytes } => write!(
                f,
                "the app spec and its image metadata have {bytes} bytes; the limit is {max} ({DOCUMENT_BYTES_MAX} for the spec alone): split the app, or use images with fewer layers"
            ),
            Self::Images(count) => {
                write!(f, "the app spec names {count} images; the limit is {IMAGES_MAX}")
            }
        }
    }
}

impl std::error::Error for SubmissionError {}

impl Submission {
    #[must_use]
    pub fn envelope(&self) -> Envelope {
        let Self { generation, since_ms, stopped, .. } = *self;
        Envelope { generation, since_ms, address: self.address.parse().ok(), stopped }
    }

    /// Names the person that `operator` signs this generation for, or nobody.
    #[must_use]
    pub fn signed_for(self, operator: &str, person: Option<&str>) -> Self {
        let person = person.map(|person| (self.generation, operator.into(), person.into()));
        Self { person, ..self }
    }

    /// The person that the record's writer acted for; empty if it named none.
    #[must_use]
    pub fn person_of(&self, writer: &str) -> &str {
        match &self.person {
            Some((generation, operator, person))
                if *generation == self.generation && operator == writer =>
            {
                person
            }
            _ => "",
        }
    }

    /// Whether both come from the same Compose project or Kubernetes manifest.
    #[must_use]
    pub fn is_same_project(&self, other: &Self) -> bool {
        (&self.namespace, &self.project) == (&other.namespace, &other.project) && self.has_project()
    }

    /// False for a spec file, and for manifests from a pipe.
    #[must_use]
    pub fn has_project(&self) -> bool {
        !matches!(self.project.as_str(), "" | "-")
    }

    /// Whether one of the two names the other as a co-writer of a volume (`NAMESPACE/VOLUME`).
    #[must_use]
    pub fn shares_with(&self, other: &Self, volume: &str) -> bool {
        [(self, other), (other, self)].iter().any(|(one, two)| {
            one.co_writers.iter().flatten().any(|(shared, app)| {
                shared == volume && app.split_once('/') == Some((&two.namespace, &two.app))
            })
        })
    }

    /// Whether two apps must not write a volume at the same time: they are of one project, and no
    /// deployment has had both on it. That is what a renamed service looks like.
    #[must_use]
    pub fn excludes(&self, other: &Self, volume: &str) -> bool {
        self.app != other.app
            && self.is_same_project(other)
            && self.co_writers.is_some()
            && other.co_writers.is_some()
            && !self.shares_with(other, volume)
    }

    /// Whether two apps may write a volume at the same time although it is exclusive.
    #[must_use]
    pub fn may_join(&self, other: &Self, volume: &str) -> bool {
        self.shares_with(other, volume) || (self.writing_pods == 0 && other.writing_pods == 0)
    }

    /// Encodes the record's body, checking its limits.
    ///
    /// # Errors
    /// [`SubmissionError::TooLarge`], [`SubmissionError::Images`].
    pub fn to_body(&self) -> Result<Vec<u8>, SubmissionError> {
        if self.images.len() > IMAGES_MAX {
            return Err(SubmissionError::Images(self.images.len()));
        }
        let body = self.encode();
        if body.len() > SUBMISSION_BYTES_MAX || self.document.len() > DOCUMENT_BYTES_MAX {
            return Err(SubmissionError::TooLarge { bytes: body.len() });
        }
        Ok(body)
    }

    /// The submission that may run until this one has settled.
    ///
    /// # Errors
    /// [`SubmissionError::Malformed`], [`SubmissionError::Images`].
    pub fn fallback(&self) -> Result<Option<Self>, SubmissionError> {
        let some = (!self.fallback.is_empty()).then_some(&self.fallback);
        some.map(|body| Self::from_body(body)).transpose()
    }

    /// Attaches a fallback. It is left out if both together are too long, and a failed update is
    /// then not rolled back.
    #[must_use]
    pub fn or_else(mut self, fallback: Option<Self>) -> Self {
        let alone = |old: Self| Self { fallback: Vec::new(), stopped: false, ..old };
        self.fallback = fallback.map(|old| alone(old).encode()).unwrap_or_default();
        if self.encode().len() > SUBMISSION_BYTES_MAX {
            self.fallback.clear();
        }
        self
    }

    /// Decodes a record's body.
    ///
    /// # Errors
    /// [`SubmissionError::Malformed`], [`SubmissionError::Images`].
    pub fn from_body(body: &[u8]) -> Result<Self, SubmissionError> {
        let read = Self::decode(body);
        let submission = read.map_err(|error| SubmissionError::Malformed(error.to_string()))?;
        if submission.images.len() > IMAGES_MAX {
            return Err(SubmissionError::Images(submission.images.len()));
        }
        Ok(submission)
    }

    /// Parses the spec with the defaults of its submission time.
    ///
    /// # Errors
    /// Every mistake found, in the order of the text.
    pub fn spec(&self) -> Result<Spec, Vec<Diagnostic>> {
        let mut spec = Spec::read_by(&self.document, self.level)?;
        for volume in &mut spec.volumes {
            let fits = |access: &NetworkAccess| match volume.kind {
                VolumeKind::Local => *access == NetworkAccess::Replicated,
                kind => kind == VolumeKind::Named,
            };
            volume.network = self.network_volumes.get(&volume.name).copied().filter(fits);
        }
        Ok(spec)
    }

    /// The image record for each image reference in the spec.
    ///
    /// # Errors
    /// [`SubmissionError::Malformed`], naming the image.
    pub fn image_records(&self) -> Result<BTreeMap<String, ImageRecord>, SubmissionError> {
        let read = |(reference, bytes): (&String, &Vec<u8>)| {
            let record = ImageRecord::decode(bytes).map_err(|error| {
                SubmissionError::Malformed(format!("the image {reference}: {error}"))
            })?;
            Ok((reference.clone(), record))
        };
        self.images.iter().map(read).collect()
    }

    /// The manifest digest of each image reference.
    #[must_use]
    pub fn digests(&self) -> BTreeMap<String, String> {
        let digest =
            |bytes: &[u8]| Some(ImageRecord::decode(bytes).ok()?.manifest_digest.to_string());
        let images = self.images.iter();
        images.filter_map(|(name, bytes)| Some((name.clone(), digest(bytes)?))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oversized_submission_is_refused_with_its_size() {
        let small = Submission {
            namespace: "default".into(),
            app: "web".into(),
            generation: 3,
            document: "app = \"web\"".into(),
            ..Submission::default()
        };
        assert_eq!(Submission::from_body(&small.to_body().unwrap()), Ok(small.clone()));
        let with = Submission { generation: 4, ..small.clone() }.or_else(Some(small.clone()));
        assert_eq!(with.fallback(), Ok(Some(small.clone())));
        let next = Submission { generation: 5, ..small.clone() }.or_else(Some(with));
        assert_eq!(next.fallback().unwrap().unwrap().fallback(), Ok(None), "one, not a chain");
        let long = Submission { document: "#".repeat(DOCUMENT_BYTES_MAX), ..small.clone() };
        let both = long.clone().or_else(Some(long.clone()));
        assert_eq!(
            Submission::from_body(&both.to_body().unwrap()).unwrap().fallback(),
            Ok(Some(long))
        );
        let long = Submission { document: "#".repeat(DOCUMENT_BYTES_MAX + 1), ..small.clone() };
        assert!(long.to_body().unwrap_err().to_string().contains("bytes"));
        let images = (0..=IMAGES_MAX).map(|n| (n.to_string(), vec![1])).collect();
        let many = Submission { images, ..small };
        assert_eq!(many.to_body(), Err(SubmissionError::Images(IMAGES_MAX + 1)));
        assert!(many.image_records().unwrap_err().to_string().contains("the image 0"));
        assert!(Submission::from_body(&[1, 2, 3]).is_err());
    }

    #[test]
    fn a_person_is_not_inherited_by_a_later_generation_or_another_signer() {
        let first = Submission { generation: 1, ..Submission::default() };
        let signed = first.clone().signed_for("devs", Some("ann@example.com"));
        let signed = Submission::from_body(&signed.to_body().unwrap()).unwrap();
        assert_eq!(signed.person_of("devs"), "ann@example.com");
        assert_eq!(signed.person_of("owner"), "");
        assert_eq!(Submission { generation: 2, ..signed.clone() }.person_of("devs"), "");
        assert_eq!(signed.signed_for("devs", None).encode(), first.encode());
    }
}
