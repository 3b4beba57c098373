//! `cargo xtask style`: checks naming and size rules that clippy does not know, and counts
//! production lines. Prints one JSON object and fails if a rule is broken.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use proc_macro2::{Span, TokenStream, TokenTree};
use serde::Serialize;
use syn::spanned::Spanned as _;
use syn::visit::{self, Visit};
use syn::{Attribute, ImplItem, Item};

use crate::run;

const COMMENT_COLUMNS_MAX: usize = 100;
/// Limits for the types of the agent crate, so that no one type collects all of its state.
const FIELDS_MAX: usize = 15;
const METHODS_MAX: usize = 60;
const AGENT_SOURCES: &str = "agent/src";
const XTASK: &str = "tools/xtask";
/// Crates that are in no released program.
const DEVELOPMENT_CRATES: [&str; 5] = [
    XTASK,
    "tools/testing/testkit",
    "tools/testing/previous",
    "tools/testing/pebble",
    "initd/scratch",
];
/// The only production code that may spell out an API path.
const ROUTE_TABLE: &str = "agent/api/client/src/routes";
/// Directories whose code is not production code, at any depth.
const TEST_DIRS: [&str; 7] = ["tests", "drill", "examples", "benches", "fuzz", "sim", "qemu-tests"];
const TEST_PREFIXES: [&str; 3] = ["who_", "what_", "whom_"];

/// Participles that do not end in -ed or -ing.
const IRREGULAR_PARTICIPLES: &str = "Begun Bound Broken Built Chosen Done Drawn Found Frozen \
    Given Gone Got Heard Held Hidden Kept Known Lost Made Meant Said Seen Sent Shown Spent Swept \
    Taken Told Torn Unwritten Written";
/// Nouns that end in -ed or -ing.
const NOUNS: &str = "Bed Binding Ceiling Encoding Feed Finding Heading Keyring Listing Mapping \
    Padding Ping Reading Ring Sched Seed Setting Sibling Speed String Timing Warning";

#[derive(Default, Serialize)]
struct Report {
    /// Lines without blanks, comments and tests, by crate directory.
    production_lines: BTreeMap<String, usize>,
    production_lines_total: usize,
    /// `FILE:LINE: DETAIL` for each violation, by rule.
    violations: BTreeMap<&'static str, Vec<String>>,
}

/// Checks every Rust file of the repository.
pub(crate) fn check() -> Result<()> {
    let report = report_on_repository()?;
    println!("{}", serde_json::to_string_pretty(&report)?);
    let count: usize = report.violations.values().map(Vec::len).sum();
    ensure!(count == 0, "{count} style violations");
    Ok(())
}

/// Like [`check`], but reports only violations.
pub(crate) fn check_quietly() -> Result<()> {
    let violations = report_on_repository()?.violations;
    ensure!(violations.is_empty(), "{}", serde_json::to_string_pretty(&violations)?);
    Ok(())
}

fn report_on_repository() -> Result<Report> {
    let mut files = BTreeMap::new();
    read_sources(&run::root(), Path::new(""), &mut files)?;
    report(&files)
}

fn read_sources(root: &Path, dir: &Path, files: &mut BTreeMap<PathBuf, String>) -> Result<()> {
    for entry in std::fs::read_dir(root.join(dir))? {
        let entry = entry?;
        let (name, path) = (entry.file_name(), dir.join(entry.file_name()));
        if entry.file_type()?.is_dir() {
            if name != "target" && !name.to_string_lossy().starts_with('.') {
                read_sources(root, &path, files)?;
            }
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            files.insert(path, std::fs::read_to_string(entry.path())?);
        }
    }
    Ok(())
}

fn report(files: &BTreeMap<PathBuf, String>) -> Result<Report> {
    let mut report = Report::default();
    let mut flag = |rule, path: &Path, line: usize, detail: &str| {
        let list = report.violations.entry(rule).or_default();
        list.push(format!("{}:{line}: {detail}", path.display()));
    };
    let mut scans = Vec::new();
    let mut test_modules = Vec::new();
    for (path, text) in files {
        let mut scan = Scan::default();
        scan.visit_file(&syn::parse_file(text).with_context(|| path.display().to_string())?);
        test_modules.extend(scan.test_modules.iter().map(|name| module_dir(path).join(name)));
        scans.push((path, text, scan));
    }
    // A type's `impl` blocks may be spread over files, so methods are summed by type name.
    let mut methods = BTreeMap::new();
    for (path, text, scan) in &scans {
        let module = path.with_extension("");
        let is_test_file = path.iter().any(|part| TEST_DIRS.iter().any(|dir| part == *dir))
            || module.to_string_lossy().ends_with("_tests")
            || test_modules.iter().any(|test| module.starts_with(test));
        let is_production =
            |line| !is_test_file && !scan.test_lines.iter().any(|lines| lines.contains(&line));
        let is_agent = |line| is_production(line) && path.starts_with(AGENT_SOURCES);
        let mut code_lines = 0;
        for (line, text) in (1..).zip(text.lines()) {
            let (is_comment, columns) = (text.trim_start().starts_with("//"), text.chars().count());
            if is_comment && columns > COMMENT_COLUMNS_MAX {
                flag("long_comment", path, line, &format!("{columns} columns"));
            }
            code_lines +=
                usize::from(!is_comment && !text.trim().is_empty() && is_production(line));
        }
        for (line, fact) in &scan.facts {
            match fact {
                Fact::Type(name) if is_participle(name) => {
                    flag("participle_type", path, *line, name)
                }
                Fact::Test(name) if TEST_PREFIXES.iter().any(|word| name.starts_with(word)) => {
                    flag("test_name", path, *line, name);
                }
                Fact::Fields(name, count) if is_agent(*line) && *count > FIELDS_MAX => {
                    flag("too_many_fields", path, *line, &format!("{name} has {count}"));
                }
                Fact::Methods(name, count) if is_agent(*line) => {
                    methods.entry(name).or_insert((path, *line, 0)).2 += count;
                }
                Fact::StringError if is_production(*line) && !path.starts_with(XTASK) => {
                    flag("string_error", path, *line, "return an error type, not a string");
                }
                Fact::RemoveDirAll
                    if is_production(*line)
                        && !DEVELOPMENT_CRATES.iter().any(|dir| path.starts_with(dir)) =>
                {
                    flag("remove_dir_all", path, *line, "it recurses; use `fstree::remove`");
                }
                Fact::ApiPath(text) if is_production(*line) && !module.starts_with(ROUTE_TABLE) => {
                    flag("api_path_literal", path, *line, text);
                }
                _ => {}
            }
        }
        if code_lines > 0 {
            let dir = path.parent().into_iter().flatten().take_while(|part| *part != "src");
            let dir = dir.collect::<PathBuf>().display().to_string();
            *report.production_lines.entry(dir).or_default() += code_lines;
            report.production_lines_total += code_lines;
        }
    }
    for (name, (path, line, count)) in methods {
        if count > METHODS_MAX {
            flag("too_many_methods", path, line, &format!("{name} has {count}"));
        }
    }
    Ok(report)
}

/// Returns the directory that holds the submodules of a file.
fn module_dir(file: &Path) -> PathBuf {
    let is_root = ["mod.rs", "lib.rs", "main.rs"].iter().any(|name| file.ends_with(name));
    if is_root { file.with_file_name("") } else { file.with_extension("") }
}

fn is_participle(name: &str) -> bool {
    let is_in = |list: &str| list.split(' ').any(|word| word == name);
    let is_one_word = name.chars().skip(1).all(|letter| letter.is_ascii_lowercase());
    let has_ending = name.ends_with("ed") || name.ends_with("ing");
    is_in(IRREGULAR_PARTICIPLES) || is_one_word && has_ending && !is_in(NOUNS)
}

enum Fact {
    Type(String),
    Test(String),
    Fields(String, usize),
    /// The functions of one inherent `impl` block.
    Methods(String, usize),
    ApiPath(String),
    /// `Result<_, String>` or `Result<_, &str>`.
    StringError,
    /// A deep tree overflows the stack of this function of `std::fs`.
    RemoveDirAll,
}

/// The parts of one file's syntax tree that the rules need.
#[derive(Default)]
struct Scan {
    /// Each with its line number.
    facts: Vec<(usize, Fact)>,
    /// The lines of items under `#[cfg(test)]`.
    test_lines: Vec<RangeInclusive<usize>>,
    /// The names of modules under `#[cfg(test)]`.
    test_modules: Vec<String>,
}

fn is_test_only(attributes: &[Attribute]) -> bool {
    attributes.iter().filter_map(|attribute| attribute.meta.require_list().ok()).any(|list| {
        let condition = list.tokens.to_string().replace(' ', "");
        list.path.is_ident("cfg") && (condition == "test" || condition.starts_with("all(test,"))
    })
}

fn is_string(of: &syn::Type) -> bool {
    match of {
        syn::Type::Reference(reference) => is_string(&reference.elem),
        syn::Type::Path(path) => path.path.is_ident("String") || path.path.is_ident("str"),
        _ => false,
    }
}

impl Scan {
    fn add(&mut self, span: Span, fact: Fact) {
        self.facts.push((span.start().line, fact));
    }

    fn exclude(&mut self, span: Span) {
        self.test_lines.push(span.start().line..=span.end().line);
    }

    /// Finds literals, and the tests of `proptest!`, in the unparsed arguments of a macro.
    fn scan_tokens(&mut self, tokens: TokenStream) {
        let mut follows_fn = false;
        for token in tokens {
            match &token {
                TokenTree::Group(group) => self.scan_tokens(group.stream()),
                TokenTree::Literal(literal) => self.visit_lit(&syn::Lit::new(literal.clone())),
                TokenTree::Ident(name) if follows_fn => {
                    self.add(name.span(), Fact::Test(name.to_string()));
                }
                TokenTree::Ident(name) => self.visit_ident(name),
                TokenTree::Punct(_) => {}
            }
            follows_fn = matches!(token, TokenTree::Ident(word) if word == "fn");
        }
    }
}

impl<'ast> Visit<'ast> for Scan {
    fn visit_item(&mut self, item: &'ast Item) {
        let (attributes, type_name) = match item {
            Item::Struct(item) => (&item.attrs, Some(&item.ident)),
            Item::Enum(item) => (&item.attrs, Some(&item.ident)),
            Item::Trait(item) => (&item.attrs, Some(&item.ident)),
            Item::Type(item) => (&item.attrs, Some(&item.ident)),
            Item::Const(item) => (&item.attrs, None),
            Item::Fn(item) => (&item.attrs, None),
            Item::Impl(item) => (&item.attrs, None),
            Item::Macro(item) => (&item.attrs, None),
            Item::Mod(item) => (&item.attrs, None),
            Item::Static(item) => (&item.attrs, None),
            Item::Use(item) => (&item.attrs, None),
            _ => return,
        };
        if let Some(name) = type_name {
            self.add(name.span(), Fact::Type(name.to_string()));
        }
        if is_test_only(attributes) {
            self.exclude(item.span());
            if let Item::Mod(module) = item {
                self.test_modules.push(module.ident.to_string());
            }
        }
        visit::visit_item(self, item);
    }

    fn visit_item_struct(&mut self, item: &'ast syn::ItemStruct) {
        self.add(item.ident.span(), Fact::Fields(item.ident.to_string(), item.fields.len()));
        visit::visit_item_struct(self, item);
    }

    fn visit_item_fn(&mut self, item: &'ast syn::ItemFn) {
        let mut names = item.attrs.iter().filter_map(|attribute| attribute.path().segments.last());
        if names.any(|name| name.ident == "test") {
            self.add(item.sig.ident.span(), Fact::Test(item.sig.ident.to_string()));
        }
        visit::visit_item_fn(self, item);
    }

    fn visit_item_impl(&mut self, item: &'ast syn::ItemImpl) {
        let mut count = 0;
        for member in &item.items {
            match member {
                ImplItem::Fn(method) if is_test_only(&method.attrs) => self.exclude(method.span()),
                ImplItem::Fn(_) => count += 1,
                _ => {}
            }
        }
        if let (None, syn::Type::Path(path)) = (&item.trait_, &*item.self_ty)
            && let Some(last) = path.path.segments.last()
        {
            self.add(last.ident.span(), Fact::Methods(last.ident.to_string(), count));
        }
        visit::visit_item_impl(self, item);
    }

    fn visit_path_segment(&mut self, segment: &'ast syn::PathSegment) {
        if let syn::PathArguments::AngleBracketed(arguments) = &segment.arguments
            && segment.ident == "Result"
            && let Some(syn::GenericArgument::Type(error)) = arguments.args.iter().nth(1)
            && is_string(error)
        {
            self.add(segment.ident.span(), Fact::StringError);
        }
        visit::visit_path_segment(self, segment);
    }

    fn visit_ident(&mut self, name: &'ast syn::Ident) {
        if name == "remove_dir_all" {
            self.add(name.span(), Fact::RemoveDirAll);
        }
    }

    fn visit_macro(&mut self, call: &'ast syn::Macro) {
        self.scan_tokens(call.tokens.clone());
    }

    fn visit_lit_str(&mut self, literal: &'ast syn::LitStr) {
        let text = literal.value();
        if text.strip_prefix('/').is_some_and(|path| path.starts_with("v1/")) {
            self.add(literal.span(), Fact::ApiPath(text));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(files: &[(&str, &str)]) -> Report {
        report(&files.iter().map(|&(path, text)| (path.into(), text.into())).collect()).unwrap()
    }

    #[test]
    fn each_rule_reports_its_violation() {
        let repeat = |count, item: fn(usize) -> String| (0..count).map(item).collect::<String>();
        let fields = repeat(FIELDS_MAX + 1, |n| format!("f{n}: u8,"));
        let methods = repeat(METHODS_MAX / 2 + 1, |n| format!("fn f{n}() {{}}"));
        let node = format!("struct Node {{ {fields} }} impl Node {{ {methods} }}");
        let comment = format!("// {}", "x".repeat(COMMENT_COLUMNS_MAX));
        let call = r#"fn path() { format!("/v1/pods/{id}"); }"#;
        let report = run(&[
            ("agent/src/node.rs", &node),
            ("agent/src/pods.rs", &format!("impl Node {{ {methods} }}")),
            ("gossip/src/large.rs", &node),
            ("gossip/src/lib.rs", "struct Held; enum Asked {} struct Ring; struct SignedRecord;"),
            ("gossip/tests/a.rs", &format!("{comment}\n#[test] fn who_asks() {{}} {call}")),
            ("agent/api/client/src/routes.rs", call),
            ("tools/src/lib.rs", call),
            ("sched/src/a.rs", "type A = Result<u8, String>; type B = Result<String, Error>;"),
            ("sched/src/c.rs", "use std::fs::remove_dir_all as a; b!(fs::remove_dir_all(c));"),
            ("sched/src/b.rs", "fn a() -> Option<Result<(), &'static str>> {}"),
        ]);
        let counts: Vec<_> = report.violations.iter().map(|(rule, at)| (*rule, at.len())).collect();
        let expected = [
            ("api_path_literal", 1),
            ("long_comment", 1),
            ("participle_type", 2),
            ("remove_dir_all", 2),
            ("string_error", 2),
            ("test_name", 1),
            ("too_many_fields", 1),
            ("too_many_methods", 1),
        ];
        assert_eq!(counts, expected);
        assert_eq!(report.violations["api_path_literal"], ["tools/src/lib.rs:1: /v1/pods/{id}"]);
    }

    #[test]
    fn production_lines_exclude_blanks_comments_and_tests() {
        let lib = "//! Doc.\n\nfn a() {\n}\n#[cfg(test)]\nmod rig;\n#[cfg(test)]\nmod tests {\n}";
        let report = run(&[
            ("agent/pods/src/lib.rs", lib),
            ("agent/pods/src/rig/mod.rs", "fn b() {}"),
            ("agent/pods/examples/load.rs", "fn c() {}"),
        ]);
        assert_eq!(report.production_lines, BTreeMap::from([("agent/pods".to_owned(), 2)]));
    }
}
