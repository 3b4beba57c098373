//! The spec's keys as a JSON Schema, for the completion and the checks of editors.
//!
//! It has no types, because many keys take several, such as `cpu = 0.5` and `cpu = "500m"`.

use sched::spec::keys::{APART, CONFIGS, LIVE, PRIMARY, SECTIONS, SPEC, START, Section};
use serde_json::{Map, Value, json};

fn tables() -> impl Iterator<Item = &'static Section> {
    SECTIONS.into_iter().chain([&LIVE, &START, &PRIMARY, &CONFIGS, &APART])
}

/// A table, or a list of tables. These keywords leave strings and numbers alone.
fn table(section: &Section) -> Value {
    let property = |key: &sched::spec::keys::Key| {
        let mut schema = json!({ "description": format!("{}\n\n{}", key.what, key.example) });
        if tables().any(|other| other.word() == key.name) {
            schema["allOf"] = json!([{ "$ref": format!("#/definitions/{}", key.name) }]);
        }
        (key.name.to_owned(), schema)
    };
    json!({ "properties": Map::from_iter(section.keys.iter().map(property)), "additionalProperties": false })
}

/// The schema, in draft 7, which TOML editors understand.
#[must_use]
pub fn document() -> Value {
    let definition = |section: &Section| {
        let mut schema = table(section);
        schema["items"] = json!({ "$ref": format!("#/definitions/{}", section.word()) });
        (section.word().to_owned(), schema)
    };
    let mut schema = table(&SPEC);
    schema["$schema"] = "http://json-schema.org/draft-07/schema#".into();
    schema["title"] = "Quelea app spec".into();
    (schema["type"], schema["required"]) = ("object".into(), json!(["app"]));
    schema["definitions"] = tables().filter(|it| it.name != SPEC.name).map(definition).collect();
    schema
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The keys of a value that the schema does not allow.
    fn unknown(root: &Value, schema: &Value, value: &toml::Value) -> Vec<String> {
        let schema = match schema["allOf"][0]["$ref"].as_str() {
            Some(path) => root.pointer(&path[1..]).unwrap(),
            None => schema,
        };
        match (value, schema["properties"].as_object()) {
            (toml::Value::Array(items), Some(_)) => {
                items.iter().flat_map(|it| unknown(root, schema, it)).collect()
            }
            (toml::Value::Table(table), Some(keys)) => {
                let check = |(name, value): (&String, _)| match keys.get(name) {
                    Some(own) => unknown(root, own, value),
                    None => vec![name.clone()],
                };
                table.iter().flat_map(check).collect()
            }
            _ => Vec::new(),
        }
    }

    #[test]
    fn each_example_is_allowed_and_misspelt_keys_are_not() {
        let schema = document();
        let check =
            |text: &str| unknown(&schema, &schema, &toml::Value::Table(text.parse().unwrap()));
        for section in SECTIONS {
            for key in section.keys {
                assert_eq!(check(&section.whole(key)), [""; 0], "{}", key.example);
            }
        }
        let wrong = "app = 'a'\nreplica = 2\n[[container]]\nenv = { A = 1 }\nlive = { htp = '/' }";
        assert_eq!(
            compact::BTreeSet::from_iter(check(wrong)),
            ["htp", "replica"].map(String::from).into()
        );
    }
}
