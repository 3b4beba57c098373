//! Interpolation: `$X`, `${X:-default}`, `${X:?message}` and the other forms, also nested.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

/// The deepest nesting of defaults.
const DEPTH_MAX: usize = 16;

/// The variables, and the names that were looked up but unset.
#[derive(Debug, Default)]
pub(crate) struct Vars {
    pub(crate) values: BTreeMap<String, String>,
    pub(crate) unset: RefCell<BTreeSet<String>>,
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
}

impl Vars {
    /// Replaces all variables of a text.
    pub(crate) fn fill(&self, text: &str) -> Result<String, Fault> {
        fill(text, &|name| self.values.get(name).cloned(), &self.unset, 0)
    }

    /// As [`fill`](Self::fill), with a further lookup.
    pub(crate) fn fill_with(
        &self,
        text: &str,
        more: &dyn Fn(&str) -> Option<String>,
    ) -> Result<String, Fault> {
        fill(text, &|name| self.values.get(name).cloned().or_else(|| more(name)), &self.unset, 0)
    }
}

type Lookup<'a> = &'a dyn Fn(&str) -> Option<String>;

fn is_name_start(c: char) -> bool {
    c.is_ascii_alphabetic() || c == '_'
}

fn name_end(text: &str) -> usize {
    if !text.starts_with(is_name_start) {
        return 0;
    }
    text.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(text.len())
}

/// The byte of the brace that closes the one before `text`.
fn closing(text: &str) -> Option<usize> {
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

fn fill(
    text: &str,
    lookup: Lookup<'_>,
    unset: &RefCell<BTreeSet<String>>,
    depth: usize,
) -> Result<String, Fault> {
    let mut done = String::with_capacity(text.len());
    let mut rest = text;
    let value = |name: &str| {
        lookup(name).unwrap_or_else(|| {
            unset.borrow_mut().insert(name.to_owned());
            String::new()
        })
    };
    while let Some((before, after)) = rest.split_once('$') {
        done.push_str(before);
        if let Some(after) = after.strip_prefix('$') {
            done.push('$');
            rest = after;
        } else if let Some(inner) = after.strip_prefix('{') {
            let form = || Fault::Form(format!("${after}"));
            let end = closing(inner).ok_or_else(form)?;
            let (whole, next) = (&inner[..end], &inner[end + 1..]);
            let (name, way) = whole.split_at(name_end(whole));
            if name.is_empty() {
                return Err(Fault::Form(format!("${{{whole}}}")));
            }
            done.push_str(&match way {
                "" => value(name),
                _ => one(name, way, lookup, unset, depth).map_err(|fault| match fault {
                    Fault::Form(form) if form.is_empty() => Fault::Form(format!("${{{whole}}}")),
                    fault => fault,
                })?,
            });
            rest = next;
        } else if after.starts_with(is_name_start) {
            let (name, next) = after.split_at(name_end(after));
            done.push_str(&value(name));
            rest = next;
        } else {
            done.push('$');
            rest = after;
        }
    }
    done.push_str(rest);
    Ok(done)
}

/// `way` is the text after the name: `:-default`, `?message`.
fn one(
    name: &str,
    way: &str,
    lookup: Lookup<'_>,
    unset: &RefCell<BTreeSet<String>>,
    depth: usize,
) -> Result<String, Fault> {
    if depth >= DEPTH_MAX {
        return Err(Fault::Form(String::new()));
    }
    let (also_empty, way) = way.strip_prefix(':').map_or((false, way), |way| (true, way));
    let mut letters = way.chars();
    let sign = letters.next();
    let word = || fill(letters.as_str(), lookup, unset, depth + 1);
    let there = lookup(name).filter(|value| !also_empty || !value.is_empty());
    match (sign, there) {
        (Some('-' | '?'), Some(value)) => Ok(value),
        (Some('-'), None) => word(),
        (Some('+'), Some(_)) => word(),
        (Some('+'), None) => Ok(String::new()),
        (Some('?'), None) => Err(Fault::Missing { name: name.to_owned(), message: word()? }),
        _ => Err(Fault::Form(String::new())),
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
            ("${NONE:-a:b?c}${NONE:-'q'}${NONE:-a$$b}", "a:b?c'q'a$b"),
            ("${NONE:-$2a$14$1l.IozJ}", "$2a$14$1l.IozJ"),
            ("$ a$(x) $1 x$", "$ a$(x) $1 x$"),
        ] {
            assert_eq!(filled(text).as_deref(), Ok(expected), "{text}");
        }
        for text in ["${}", "${1x}", "${SET!x}", "${SET", "${SETé}"] {
            assert!(matches!(filled(text), Err(Fault::Form(_))), "{text}");
        }
        let missing = filled("a ${EMPTY:?no $SET}");
        assert_eq!(missing, Err(Fault::Missing { name: "EMPTY".into(), message: "no v".into() }));
        let deep = format!("{}x{}", "${N:-".repeat(50), "}".repeat(50));
        assert!(matches!(filled(&deep), Err(Fault::Form(_))));
    }
}
