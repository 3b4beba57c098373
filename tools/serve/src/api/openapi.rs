//! The OpenAPI document, from the table of routes and their types.

use axum::http::Method;
use schemars::SchemaGenerator;
use schemars::generate::SchemaSettings;
use serde_json::{Map, Value, json};

use super::PREFIX;
use super::call::KEY_BYTES_MAX;
use super::route::{Permission, Route, Shapes};
use crate::problem::{Problem, Reason};

const NAME_PATTERN: &str = "^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$";

fn path_parameter(name: &str) -> Value {
    let schema = match name {
        "revision" => json!({ "type": "integer", "minimum": 0 }),
        "name" => json!({ "type": "string", "pattern": "^[A-Za-z0-9_.-]{1,63}$" }),
        _ => json!({ "type": "string", "pattern": NAME_PATTERN }),
    };
    json!({ "name": name, "in": "path", "required": true, "schema": schema })
}

/// A query has no `null`: an optional parameter is left out.
fn query_parameter((name, schema): (&String, &Value)) -> Value {
    let mut schema = schema.clone();
    if let Some(kind) = schema["type"].get(0).cloned() {
        schema["type"] = kind;
    }
    let text = schema.as_object_mut().and_then(|it| it.remove("description")).unwrap_or_default();
    json!({ "name": name, "in": "query", "description": text, "schema": schema })
}

fn header_parameters(route: &Route) -> Vec<Value> {
    let is_of_apps = route.need == Permission::Deploy && !route.path.contains("/configs");
    let revision = json!({
        "name": "If-Match", "in": "header",
        "description": "Fail with 412 unless the project is at this revision; \"0\" for a new one.",
        "schema": { "type": "string", "pattern": "^\"?[0-9]{1,18}\"?$" },
    });
    let key = json!({
        "name": "Idempotency-Key", "in": "header",
        "description": "A repetition with the same key changes nothing, and follows the first one.",
        "schema": { "type": "string", "minLength": 1, "maxLength": KEY_BYTES_MAX },
    });
    let all = [(revision, is_of_apps), (key, is_of_apps && route.method == Method::POST)];
    all.into_iter().filter_map(|(parameter, is_taken)| is_taken.then_some(parameter)).collect()
}

fn operation(route: &Route, generator: &mut SchemaGenerator) -> Value {
    let Shapes { query, body, mut responses } = (route.shapes)(generator);
    let names = route.path.split('/').filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'));
    let query = query["properties"].as_object().into_iter().flatten().map(query_parameter);
    let parameters = names.map(path_parameter).chain(query).chain(header_parameters(route));
    for (_, status, _) in Reason::TABLE.iter().filter(|it| it.0 != Reason::MethodNotAllowed) {
        responses[status.to_string()] =
            json!({ "$ref": format!("#/components/responses/{status}") });
    }
    let right = match route.need {
        Permission::Nothing => "Any role may call it.",
        Permission::Read => "The role must be able to read the project.",
        Permission::Logs => "The role must be able to read the project's logs.",
        Permission::Plan | Permission::Deploy => "The role needs `deploy` in the project.",
        Permission::Secret => "The role needs `secret` in the project.",
    };
    let mut operation = json!({
        "operationId": route.id, "summary": route.summary, "description": right,
        "parameters": Value::from_iter(parameters), "responses": responses,
    });
    if let Some(content) = body {
        operation["requestBody"] = json!({ "required": true, "content": content });
    }
    operation
}

/// By status, with the meaning of each of its codes.
fn errors(generator: &mut SchemaGenerator) -> Map<String, Value> {
    let content = json!({ "application/json": { "schema": generator.subschema_for::<Problem>() } });
    let response = |(_, status, _): &(Reason, u16, &str)| {
        let own = Reason::TABLE.iter().filter(|other| other.1 == *status);
        let lines =
            own.map(|(code, _, text)| format!("`{}`: {text}", json!(code).as_str().unwrap_or("")));
        (
            status.to_string(),
            json!({ "description": Vec::from_iter(lines).join(" "), "content": content }),
        )
    };
    Reason::TABLE.iter().map(response).collect()
}

pub(super) fn document(routes: &[Route]) -> Value {
    let mut settings = SchemaSettings::draft2020_12();
    settings.definitions_path = "/components/schemas".into();
    let (mut generator, mut paths) = (settings.into_generator(), json!({}));
    for route in routes {
        let (path, method) =
            (format!("{PREFIX}{}", route.path), route.method.as_str().to_lowercase());
        paths[path][method] = operation(route, &mut generator);
    }
    let responses = errors(&mut generator);
    json!({
        "openapi": "3.1.0",
        "info": { "title": "Quelea", "version": "1", "description": "The API of `quelea serve`." },
        "security": [{ "token": [] }],
        "paths": paths,
        "components": {
            "schemas": generator.take_definitions(true),
            "responses": responses,
            "securitySchemes": { "token": { "type": "http", "scheme": "bearer" } },
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Programs are written against it, so a change has to show in a review.
    #[test]
    fn the_published_documents_are_current() {
        let documents = [
            ("openapi.json", document(&super::super::routes())),
            ("spec.schema.json", ops_deploy::specs::schema::document()),
        ];
        for (name, document) in documents {
            let path = format!("{}/../../docs/reference/{name}", env!("CARGO_MANIFEST_DIR"));
            let text = format!("{document:#}\n");
            if std::env::var_os("UPDATE_DOCS").is_some() {
                std::fs::write(&path, &text).unwrap();
            }
            let is_current = std::fs::read_to_string(&path).is_ok_and(|stored| stored == text);
            assert!(
                is_current,
                "{name} is stale: UPDATE_DOCS=1 cargo test -p serve published_documents"
            );
        }
    }
}
