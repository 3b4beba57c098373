//! The body of `s/<namespace>/<app>`: what an operator submits.

use std::collections::BTreeMap;
use std::fmt;

use imagefs::ImageRecord;
use sched::Spec;
use sched::spec::Diagnostic;

/// The largest spec text, in bytes.
pub const DOCUMENT_BYTES_MAX: usize = 64 * 1024;
/// The largest submission, in bytes: its text, the records of its images, and both of the version before.
pub const SUBMISSION_BYTES_MAX: usize = 1 << 20;
/// Images that one spec may name.
pub const IMAGES_MAX: usize = 32;

sched::tagged! {
    /// A spec text and the exact images that it means. The record around it says who signed it and when, and orders it.
    pub struct Submission("submission", max SUBMISSION_BYTES_MAX) {
        /// The namespace; `default` where none is given.
        1 => namespace: String,
        2 => app: String,
        /// For people: one more than the submission that it replaced, 1 for the first after a deletion.
        3 => generation: u64,
        /// Whether the app is to be stopped; its spec is kept.
        4 => stopped: bool,
        5 => document: String,
        /// Each image reference of the spec with its image record, encoded.
        6 => images: BTreeMap<String, Vec<u8>>,
        /// Conditions on nodes beside the spec's own, written as there: who may read the secrets that the spec names.
        7 => require: Vec<String>,
        /// The last submission that served in all replicas, encoded: what may run instead until this one does. Empty for none.
        8 => fallback: Vec<u8>,
        /// The app's own address, the same until it is deleted; empty in submissions of before there were any.
        20 => address: String,
        /// Since when the app has its address and may claim ports, milliseconds since 1970: of two that claim one, the older has it.
        21 => since_ms: u64,
        /// What the clocks of the spec's time zone do, as `TZ` of POSIX says it; empty where the spec names none.
        22 => zone_rule: String,
        /// Whether its update goes no further: what runs in an older version stays so.
        23 => paused: bool,
        /// Of a cron app: a run that an operator wants beside its schedule, as the minute since 1970 when it was asked for.
        24 => run: u32,
        /// When an operator last had all pods replaced though the spec is the same, milliseconds since 1970; 0 for never.
        25 => restarted_ms: u64,
        /// Of a rollback: the generation whose version this is; 0 for a version of its own.
        26 => origin: u64,
        /// By which defaults the spec is read: see [`sched::spec::defaults`]. 0, where a build before there were levels submitted it.
        27 => level: u32,
        /// What had become of the submission that it replaced, in a word; empty where nobody said.
        28 => ended: String,
        /// What of that one had failed.
        29 => fault: String,
        /// Which files of a slot count, by an operator's word: their epoch, and the node that has them, empty for none. Older ones are given up.
        30 => files: BTreeMap<u32, (u64, String)>,
        _ => unknown,
    }
}

/// Why a submission is refused.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SubmissionError {
    /// Its bytes make no sense to this build.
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
            Self::Malformed(reason) => write!(f, "the submission is not understood: {reason}"),
            Self::TooLarge { bytes } => write!(
                f,
                "the spec with the records of its images has {bytes} bytes, {max} are allowed (of the text {DOCUMENT_BYTES_MAX}): split the app, or use images of fewer layers"
            ),
            Self::Images(count) => {
                write!(f, "the spec names {count} images, {IMAGES_MAX} are allowed")
            }
        }
    }
}

impl std::error::Error for SubmissionError {}

impl Submission {
    /// The record's body, if it is within its bounds.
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

    /// What may run instead of it until it has settled.
    ///
    /// # Errors
    /// [`SubmissionError::Malformed`], [`SubmissionError::Images`].
    pub fn fallback(&self) -> Result<Option<Self>, SubmissionError> {
        let some = (!self.fallback.is_empty()).then_some(&self.fallback);
        some.map(|body| Self::from_body(body)).transpose()
    }

    /// The same submission with this one as what may run instead. Where both are too long it has none: then an update that fails stays
    /// where it is.
    #[must_use]
    pub fn or_else(mut self, fallback: Option<Self>) -> Self {
        let alone = |old: Self| Self { fallback: Vec::new(), stopped: false, ..old };
        self.fallback = fallback.map(|old| alone(old).encode()).unwrap_or_default();
        if self.encode().len() > SUBMISSION_BYTES_MAX {
            self.fallback.clear();
        }
        self
    }

    /// Reads what a record holds.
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

    /// The spec as it was meant when it was submitted.
    ///
    /// # Errors
    /// Every mistake found, in the order of the text.
    pub fn spec(&self) -> Result<Spec, Vec<Diagnostic>> {
        Spec::read_by(&self.document, self.level)
    }

    /// What each image reference of the spec means.
    ///
    /// # Errors
    /// [`SubmissionError::Malformed`]: which one is not readable.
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
    fn a_submission_beyond_its_bounds_is_refused_in_numbers() {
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
        assert_eq!(many.to_body(), Err(SubmissionError::Images(33)));
        assert!(many.image_records().unwrap_err().to_string().contains("the image 0"));
        assert!(Submission::from_body(&[1, 2, 3]).is_err());
    }
}
