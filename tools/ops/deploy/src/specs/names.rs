//! The name in a spec: underscores, which Compose allows (`shop_db`), and the namespace.

use anyhow::Result;

use super::foreign::ComposeOptions;
use super::tree;
use ops_context::report::Reporter;

/// Replaces underscores in the app's name with dashes, because it is part of host names. DNS
/// resolves both forms.
pub(super) fn with_dashes(mut document: String, reporter: &dyn Reporter) -> String {
    let Some(table) = tree(&document) else { return document };
    let Some(app) = table.get_ref().get("app").filter(|app| app.get_ref().is_str()) else {
        return document;
    };
    let (span, written) = (app.span(), app.get_ref().as_str().unwrap_or_default().to_owned());
    let Some(text) = document.get(span.clone()).filter(|text| text.contains('_')) else {
        return document;
    };
    let dashed = text.replace('_', "-");
    document.replace_range(span, &dashed);
    let name = written.replace('_', "-");
    reporter.note(&format!("the app {written} is renamed to {name}, because host names cannot contain `_`; DNS still resolves {written}"));
    document
}

/// Puts an app without a namespace into that of `--project`.
///
/// # Errors
/// It names another one.
pub fn in_project(mut document: String, file: &str, args: &ComposeOptions) -> Result<String> {
    let (Some(project), Some(table)) = (args.namespace(), tree(&document)) else {
        return Ok(document);
    };
    let app = table
        .get_ref()
        .get("app")
        .and_then(|it| Some((it.span(), it.get_ref().as_str()?.to_owned())));
    let Some((span, app)) = app else { return Ok(document) };
    match app.split_once('/') {
        Some((namespace, name)) => args.check_scope(file, namespace, name)?,
        None if project == "default" => {}
        None => {
            document.replace_range(span, &toml::Value::from(format!("{project}/{app}")).to_string())
        }
    }
    Ok(document)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ops_context::report::Silent;

    #[test]
    fn a_name_of_compose_gets_dashes_and_the_text_stays() {
        let text =
            |app: &str| format!("# my_app\n{app} # shop_db\n[[container]]\nname = \"c_d\"\n");
        let dashed = |app: &str| with_dashes(text(app), &Silent);
        assert_eq!(dashed("app = \"shop_db\""), text("app = \"shop-db\""));
        assert_eq!(dashed("app = 'my_shop/the_db'"), text("app = 'my-shop/the-db'"));
        for as_it_is in ["app = \"shop-db\"", "app = shop_db", "app = 1_0", ""] {
            assert_eq!(dashed(as_it_is), text(as_it_is));
        }
    }
}
