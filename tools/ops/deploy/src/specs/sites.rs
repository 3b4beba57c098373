//! `sites` and `spill_over` in a spec: turns a spec for several sites into that of one.

use std::ops::Range;

use anyhow::{Context as _, Result, ensure};
use toml::de::{DeTable, DeValue};

/// The spec key with the replicas of each site. `quelea` replaces it, so nodes never see it.
pub const KEY: &str = "sites";
/// The key beside it that has the other sites make up for a lost one. It becomes `[scale]`.
const SPILL_OVER: &str = "spill_over";

/// The replicas by site in the order of the text, and the span of that entry.
pub type Counts = (Vec<(String, u32)>, Range<usize>);

/// Reads `sites`; `None` if the spec has no such key.
pub fn counts(document: &str) -> Result<Option<Counts>> {
    let Some(top) = super::tree(document) else { return Ok(None) };
    let top = top.get_ref();
    let Some((key, value)) = top.get_key_value(KEY).filter(|_| top.contains_key("app")) else {
        return Ok(None);
    };
    let form = format!(
        "`{KEY}` must be an inline table; write `{KEY} = {{ berlin = 3, oslo = 2 }}` above all tables"
    );
    let is_inline = document.get(value.span()).is_some_and(|text| text.starts_with('{'));
    let table = value.get_ref().as_table().filter(|table| is_inline && !table.is_empty());
    let mut entries: Vec<_> = table.context(form.clone())?.iter().collect();
    ensure!(
        !top.contains_key("replicas"),
        "`{KEY}` already sets the number of replicas per site: remove `replicas` from the spec"
    );
    entries.sort_by_key(|(site, _)| site.span().start);
    let mut replicas = Vec::new();
    for (site, count) in entries {
        let count = match count.get_ref() {
            DeValue::Integer(n) => u32::from_str_radix(n.as_str(), n.radix()).ok(),
            _ => None,
        };
        let site = site.get_ref().to_string();
        let count =
            count.with_context(|| format!("the site {site} has no number of replicas: {form}"))?;
        replicas.push((site, count));
    }
    Ok(Some((replicas, key.span().start..value.span().end)))
}

/// A spec for one site, with `replicas` in place of `sites`.
pub fn for_site(mut document: String, site: Option<&str>) -> Result<String> {
    let Some((replicas, span)) = counts(&document)? else { return Ok(document) };
    let own = replicas.iter().find(|(name, _)| Some(name.as_str()) == site);
    let (site, count) = own.with_context(|| {
        format!(
            "a spec with `{KEY}` (replicas per site) must be run from a \
            file: `quelea run FILE`"
        )
    })?;
    let mut edits = vec![(span, format!("replicas = {count}"))];
    if let Some((is_on, span)) = spill_over(&document)? {
        let scale = if is_on { scale_for(site, *count, &replicas)? } else { String::new() };
        edits.push((span, scale));
    }
    edits.sort_by_key(|(span, _)| std::cmp::Reverse(span.start));
    edits.into_iter().for_each(|(span, text)| document.replace_range(span, &text));
    Ok(document)
}

/// The value of `spill_over`, and the span of that entry.
fn spill_over(document: &str) -> Result<Option<(bool, Range<usize>)>> {
    let top = DeTable::parse(document)?;
    let Some((key, value)) = top.get_ref().get_key_value(SPILL_OVER) else { return Ok(None) };
    let is_on = value.get_ref().as_bool().with_context(|| {
        format!("`{SPILL_OVER}` must be a boolean: write `{SPILL_OVER} = true`")
    })?;
    ensure!(
        !is_on || !top.get_ref().contains_key("scale"),
        "this app has [scale], so `{SPILL_OVER}` belongs there: write \
         `{SPILL_OVER} = {{ berlin = 3, oslo = 2 }}` in that table"
    );
    Ok(Some((is_on, key.span().start..value.span().end)))
}

/// The surviving sites share a lost one's replicas equally, rounded up.
fn scale_for(site: &str, min: u32, replicas: &[(String, u32)]) -> Result<String> {
    let others: Vec<_> = replicas.iter().filter(|(name, _)| name != site).collect();
    let survivors = u32::try_from(others.len())?;
    ensure!(survivors > 0, "`{SPILL_OVER}` needs two sites or more in `{KEY}`");
    let shares = others.iter().map(|(name, count)| (name, count.div_ceil(survivors)));
    let max = shares.clone().fold(min, |max, (_, share)| max.saturating_add(share));
    let shares: Vec<String> = shares.map(|(name, share)| format!("{name} = {share}")).collect();
    let shares = shares.join(", ");
    Ok(format!("scale = {{ min = {min}, max = {max}, {SPILL_OVER} = {{ {shares} }} }}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sites_become_the_replicas_of_one() {
        let spec = "app = \"web\"\nsites = { oslo = 2, berlin = 0x3 } # both\n[update]\n";
        let order: Vec<_> = counts(spec).unwrap().unwrap().0;
        assert_eq!(order, [("oslo".to_owned(), 2), ("berlin".to_owned(), 3)]);
        let berlin = for_site(spec.into(), Some("berlin")).unwrap();
        assert_eq!(berlin, "app = \"web\"\nreplicas = 3 # both\n[update]\n");
        assert_eq!(for_site(berlin.clone(), None).unwrap(), berlin);
    }

    #[test]
    fn the_surviving_sites_share_the_replicas_of_a_lost_one() {
        let spec = "app = \"web\"\nspill_over = true\nsites = { oslo = 2, berlin = 3, rome = 1 }\n";
        let scale = "scale = { min = 2, max = 5, spill_over = { berlin = 2, rome = 1 } }";
        let oslo = for_site(spec.into(), Some("oslo")).unwrap();
        assert_eq!(oslo, format!("app = \"web\"\n{scale}\nreplicas = 2\n"));
        let off = for_site(spec.replace("true", "false"), Some("oslo")).unwrap();
        assert_eq!(off, "app = \"web\"\n\nreplicas = 2\n");
        for (text, words) in [
            (spec.replace("true", "2"), "write `spill_over = true`"),
            (spec.replace(", berlin = 3, rome = 1", ""), "two sites or more"),
            (format!("{spec}[scale]\nmax = 9"), "this app has [scale]"),
        ] {
            let error = for_site(text, Some("oslo")).unwrap_err();
            assert!(error.to_string().contains(words), "{error}");
        }
    }

    #[test]
    fn other_forms_are_refused_with_the_right_one() {
        for (text, words) in [
            ("sites = [\"oslo\"]", "write `sites = {"),
            ("sites = {}", "write `sites = {"),
            ("[sites]\noslo = 2", "write `sites = {"),
            ("sites.oslo = 2", "write `sites = {"),
            ("sites = { oslo = -1 }", "oslo has no number"),
            ("sites = { oslo = 1 }\nreplicas = 1", "remove `replicas`"),
            ("sites = { oslo = 1 }", "from a file"),
        ] {
            let error = for_site(format!("app = \"web\"\n{text}\n"), None).unwrap_err();
            assert!(error.to_string().contains(words), "{text}: {error}");
        }
    }
}
