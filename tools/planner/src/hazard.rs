//! Effects of a change that can cost data or take a site offline.

use std::fmt;

/// What is at risk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HazardKind {
    /// A volume gets a second writer.
    Writers,
    /// An app loses its data, or gets older data.
    Volumes,
    /// A secret's value is lost.
    Secrets,
    /// A host name is no longer served.
    Routes,
}

impl HazardKind {
    /// The value of `--force` that consents to it. `all` does not, because pipelines pass that for
    /// the differences that they know.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Writers => "writers",
            Self::Volumes => "volumes",
            Self::Secrets => "secrets",
            Self::Routes => "routes",
        }
    }
}

/// One such effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hazard {
    pub kind: HazardKind,
    /// The app or secret, as `NAMESPACE/NAME`.
    pub object: String,
    pub effect: String,
    /// How to avoid it. `None` if it is just what the command or the edit asks for.
    pub remedy: Option<String>,
}

impl Hazard {
    /// Whether it is refused, given these values of `--force`.
    #[must_use]
    pub fn is_refused(&self, force: &[String]) -> bool {
        self.remedy.is_some() && !force.iter().any(|word| word == self.kind.word())
    }
}

impl fmt::Display for Hazard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.effect)?;
        let word = self.kind.word();
        let advise = |remedy| write!(f, "\n  {remedy}; to go on anyway, pass --force {word}");
        self.remedy.iter().try_for_each(advise)
    }
}
