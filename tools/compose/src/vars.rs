//! Interpolation: `$X`, `${X:-default}`, `${X:?message}` and the other forms, also nested.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use compact::{BTreeMap, BTreeSet};

/// The deepest nesting of defaults.
pub(crate) const DEPTH_MAX: usize = 16;
/// Unset variables that are remembered for a note.
const UNSET_MAX: usize = 200;
/// The characters of an invalid reference that its error shows.
const SHOWN_MAX: usize = 100;
/// What the variables of a project may expand to: forty lines that each double a value would
/// make terabytes.
pub(crate) const EXPANSION_BYTES_MAX: usize = 64 << 20;

/// The variables, and the names that were looked up but unset.
#[derive(Debug, Default)]
pub(crate) struct Vars {
    pub(crate) values: BTreeMap<String, String>,
    pub(crate) unset: RefCell<BTreeSet<String>>,
    /// Shared with included projects.
    pub(crate) spent_bytes: Rc<Cell<usize>>,
}

/// Why a text cannot be filled in.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// `${X:?message}`, without X.
    Missing {
        name: String,
        message: String,
    },
    Form(String),
    /// [`EXPANSION_BYTES_MAX`] is used up.
    TooLarge,
    /// Defaults are nested deeper than [`DEPTH_MAX`].
    TooDeep,
}

impl Vars {
    /// Replaces all variables of a text.
    pub(crate) fn fill(&self, text: &str) -> Result<String, Fault> {
        self.fill_from(text, &|name| self.values.get(name).cloned())
    }

    /// As [`fill`](Self::fill), with the values of `lookup`.
    pub(crate) fn fill_from(&self, text: &str, lookup: Lookup<'_>) -> Result<String, Fault> {
        let fill = |closing| Interpolation { vars: self, lookup, closing }.fill(text, 0);
        match fill(closing_in_docker) {
            Err(Fault::Form(_)) => fill(closing_of_reference),
            result => result,
        }
    }

    /// A copy for an included project.
    pub(crate) fn inherit(&self) -> Result<Self, Fault> {
        let size =
            |(name, value): (&String, &String)| 2 * size_of::<String>() + name.len() + value.len();
        self.spend(self.values.iter().map(size).sum())?;
        let (values, spent_bytes) = (self.values.clone(), self.spent_bytes.clone());
        Ok(Self { values, spent_bytes, ..Self::default() })
    }

    /// Accounts for a copy of a value.
    pub(crate) fn spend(&self, bytes: usize) -> Result<(), Fault> {
        self.spent_bytes.set(self.spent_bytes.get().saturating_add(bytes));
        if self.spent_bytes.get() > EXPANSION_BYTES_MAX { Err(Fault::TooLarge) } else { Ok(()) }
    }
}

pub(crate) type Lookup<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Shows a reference up to the character after its name. The rest may be a password.
fn invalid_form(reference: &str, closing: &str) -> Fault {
    let length = (name_end(reference) + 1).min(SHOWN_MAX);
    let cut = if reference.chars().nth(length).is_some() { "…" } else { "" };
    Fault::Form(format!("${{{reference:.length$}{cut}{closing}"))
}

fn is_name_start(c: char) -> bool {
    c.is_ascii_alphabetic() || c == '_'
}

fn name_end(text: &str) -> usize {
    if !text.starts_with(is_name_start) {
        return 0;
    }
    text.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(text.len())
}

/// The byte of the brace that closes the one before `text`, as Docker Compose finds it. It pairs
/// the braces of one line, but overlooks the character after an opening one. If they do not pair
/// up, the last closes: `${X:-{}}` has the default `{}`.
fn closing_in_docker(text: &str) -> Option<usize> {
    let (mut open, mut last, mut is_overlooked) = (0_usize, None, false);
    for (at, byte) in text.bytes().enumerate().take_while(|(_, byte)| *byte != b'\n') {
        if byte == b'}' {
            last = Some(at);
        }
        match byte {
            _ if is_overlooked => is_overlooked = false,
            b'{' => (open, is_overlooked) = (open + 1, true),
            b'}' if open == 0 => break,
            b'}' => open -= 1,
            _ => {}
        }
    }
    last
}

/// The same for a text that Docker Compose refuses, such as a default of several lines. Only the
/// braces of references count.
fn closing_of_reference(text: &str) -> Option<usize> {
    let mut open = 0_usize;
    let mut last = ' ';
    for (at, c) in text.char_indices() {
        match c {
            '{' if last == '$' => open += 1,
            '}' if open == 0 => return Some(at),
            '}' => open -= 1,
            _ => {}
        }
        last = c;
    }
    None
}

struct Interpolation<'a> {
    vars: &'a Vars,
    lookup: Lookup<'a>,
    closing: fn(&str) -> Option<usize>,
}

impl Interpolation<'_> {
    fn get(&self, name: &str) -> Result<Option<String>, Fault> {
        let value = (self.lookup)(name);
        self.vars.spend(value.as_ref().map_or(0, String::len))?;
        Ok(value)
    }

    fn value(&self, name: &str) -> Result<String, Fault> {
        Ok(self.get(name)?.unwrap_or_else(|| {
            let mut unset = self.vars.unset.borrow_mut();
            if unset.len() < UNSET_MAX {
                unset.insert(name.to_owned());
            }
            String::new()
        }))
    }

    fn fill(&self, text: &str, depth: usize) -> Result<String, Fault> {
        let mut done = String::with_capacity(text.len());
        let mut rest = text;
        while let Some((before, after)) = rest.split_once('$') {
            done.push_str(before);
            if let Some(inner) = after.strip_prefix('{') {
                let end = (self.closing)(inner).ok_or_else(|| invalid_form(inner, ""))?;
                done.push_str(&self.braced(&inner[..end], depth)?);
                rest = &inner[end + 1..];
            } else if after.starts_with(is_name_start) {
                let (name, next) = after.split_at(name_end(after));
                done.push_str(&self.value(name)?);
                rest = next;
            } else {
                done.push('$');
                rest = after.strip_prefix('$').unwrap_or(after);
            }
        }
        done.push_str(rest);
        Ok(done)
    }

    /// `reference` is the text between the braces: `NAME`, `NAME:-default`, `NAME?message`.
    fn braced(&self, reference: &str, depth: usize) -> Result<String, Fault> {
        let invalid = || invalid_form(reference, "}");
        let (name, modifier) = reference.split_at(name_end(reference));
        if name.is_empty() {
            return Err(invalid());
        }
        if depth >= DEPTH_MAX && !modifier.is_empty() {
            return Err(Fault::TooDeep);
        }
        if modifier.is_empty() {
            return self.value(name);
        }
        let also_empty = modifier.starts_with(':');
        let mut letters = modifier[usize::from(also_empty)..].chars();
        let sign = letters.next();
        let word = || self.fill(letters.as_str(), depth + 1);
        match (sign, self.get(name)?.filter(|value| !also_empty || !value.is_empty())) {
            (Some('-' | '?'), Some(value)) => Ok(value),
            (Some('-'), None) | (Some('+'), Some(_)) => word(),
            (Some('+'), None) => Ok(String::new()),
            (Some('?'), None) => Err(Fault::Missing { name: name.to_owned(), message: word()? }),
            _ => Err(invalid()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filled(text: &str) -> Result<String, Fault> {
        let values = [("SET", "v"), ("EMPTY", "")].map(|(k, v)| (k.to_owned(), v.to_owned()));
        Vars { values: values.into(), ..Vars::default() }.fill(text)
    }

    /// Each as `docker compose config` prints it.
    #[test]
    fn variables_have_the_forms_of_docker_compose() {
        for (text, expected) in [
            ("$SET-x ${SET}y $$SET $${SET}", "v-x vy $SET ${SET}"),
            ("${EMPTY:-d}${EMPTY-d}${EMPTY:+p}${EMPTY+p}", "dp"),
            ("${SET:+set}${NONE:+set}|${NONE-a}${NONE:-b}", "set|ab"),
            ("${NONE:-${EMPTY:-n}}", "n"),
            ("${NONE-${NONE:-x}-${NONE:-y}}", "x-y"),
            ("${NONE:-a}b}", "ab}"),
            ("${SET:-{}}", "v"),
            ("${NONE:-{}}", "{}"),
            ("${SET:-{a}b}c} ${SET:-{{a}}}", "vc} v}"),
            ("${NONE:-a:b?c}${NONE:-'q'}${NONE:-a$$b}", "a:b?c'q'a$b"),
            ("${NONE:-$2a$14$1l.IozJ}", "$2a$14$1l.IozJ"),
            ("$ a$(x) $1 x$", "$ a$(x) $1 x$"),
        ] {
            assert_eq!(filled(text).as_deref(), Ok(expected), "{text}");
        }
        assert_eq!(filled("${NONE:-a\nb}").as_deref(), Ok("a\nb"), "Docker Compose refuses it");
        for text in ["${}", "${1x}", "${SET!x}", "${SET", "${SETé}"] {
            assert!(matches!(filled(text), Err(Fault::Form(_))), "{text}");
        }
        let missing = filled("a ${EMPTY:?no $SET}");
        assert_eq!(missing, Err(Fault::Missing { name: "EMPTY".into(), message: "no v".into() }));
        let deep = format!("{}x{}", "${N:-".repeat(50), "}".repeat(50));
        assert_eq!(filled(&deep), Err(Fault::TooDeep));
    }
}
