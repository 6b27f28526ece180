//! Describes the routes that lead to a machine in OpenAPI 3.1, with the names and statuses that they have.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

use crate::access::Segment;
use crate::access::v1::{ResponseKind, Route, Routes};
use crate::api::http::v1::JSON;
use crate::api::http::v1::openapi::{command_parameters, query_parameter};
use crate::api::http::v1::problem::PROBLEM;
use crate::api::http::v1::schema::{Direction, Schemas, described};
use crate::bindings::routes::{error_cases, error_status, function_of, parameter_of, styled};
use crate::interface::{Field, Function, Interface, Type};

const FORM: &str = "application/x-www-form-urlencoded";

/// Adds the routes of one application to `paths`. A route that no longer fits the interface is left out.
pub fn add(
    paths: &mut Map<String, Value>,
    schemas: &mut Schemas,
    api: &Routes,
    machine: &str,
    interface: &Interface,
) {
    let style = api.style.unwrap_or_default();
    let outer = std::mem::replace(&mut schemas.style, style);
    // OpenAPI takes two paths for one if they differ only in the names of their parameters.
    let mut spellings = BTreeMap::new();
    for route in api.routes.iter().filter(|route| route.machine == machine) {
        let Ok(function) = function_of(route, style, Some(interface)) else { continue };
        let shape = Vec::from_iter(
            route.segments().map(|it| if let Segment::Text(text) = it { Some(text) } else { None }),
        );
        let first: &Route = spellings.entry(shape).or_insert(route);
        let mut operation = operation(api, route, first, function, schemas);
        let method = route.method.to_ascii_lowercase();
        let words =
            route.path.split(|letter: char| !letter.is_ascii_alphanumeric()).filter(|it| !it.is_empty());
        let mut id = Vec::from_iter([method.as_str()].into_iter().chain(words)).join("_");
        while paths.values().any(|item| item[&method]["operationId"] == id) {
            id.push('_');
        }
        operation["operationId"] = id.into();
        if !api.hosts.is_empty() {
            operation["servers"] =
                api.hosts.iter().map(|host| json!({ "url": format!("https://{host}") })).collect();
        }
        paths.entry(&first.path).or_insert(json!({}))[method] = described(operation, &function.docs);
    }
    schemas.style = outer;
}

/// `first` is the route whose path names the parameters.
fn operation(
    api: &Routes,
    route: &Route,
    first: &Route,
    function: &Function,
    schemas: &mut Schemas,
) -> Value {
    let style = schemas.style;
    let field_of = |name: &str| parameter_of(function, style, name).ok();
    let mut rest = function.parameters.clone();
    rest.retain(|it| Some(it) != field_of(&route.cleared));
    let mut parameters = Vec::new();
    for (field, name) in route.parameters().filter_map(field_of).zip(first.parameters()) {
        rest.retain(|it| it != field);
        let mut parameter = query_parameter(field, schemas);
        parameter["name"] = name.into();
        parameter["in"] = "path".into();
        parameter["required"] = true.into();
        parameters.push(parameter);
    }
    let mut operation = json!({ "tags": ["routes"], "responses": responses(api, route, function, schemas) });
    if let Some(field) = field_of(&route.body) {
        rest.retain(|it| it != field);
        operation["requestBody"] = whole_body(field, schemas);
    } else if !matches!(route.method.as_str(), "GET" | "DELETE") && !rest.is_empty() {
        let is_required = rest.iter().any(|field| !matches!(field.ty, Type::Option(_)));
        let content = json!({ "schema": schemas.object(&std::mem::take(&mut rest), Direction::Input) });
        operation["requestBody"] =
            json!({ "required": is_required, "content": { JSON: content, FORM: content } });
    }
    parameters.extend(rest.iter().map(|field| word_parameter(field, schemas)));
    if route.method != "GET" {
        parameters.extend(command_parameters());
    }
    operation["parameters"] = parameters.into();
    operation
}

/// A parameter in the query string, where a list repeats its name.
fn word_parameter(field: &Field, schemas: &mut Schemas) -> Value {
    let mut parameter = query_parameter(field, schemas);
    parameter["name"] = styled(schemas.style.names(), &field.name).into();
    let ty = if let Type::Option(inner) = &field.ty { inner } else { &field.ty };
    if matches!(ty, Type::List(_)) {
        let content = parameter.as_object_mut().and_then(|members| members.remove("content"));
        parameter["schema"] = content.unwrap_or_default()[JSON]["schema"].take();
        if schemas.style.has_comma_lists {
            parameter["explode"] = false.into();
        }
    }
    parameter
}

fn whole_body(field: &Field, schemas: &mut Schemas) -> Value {
    let (ty, is_required) =
        if let Type::Option(inner) = &field.ty { (&**inner, false) } else { (&field.ty, true) };
    let content = match ty {
        Type::Bytes => json!({ "application/octet-stream": {} }),
        Type::String => json!({ "text/plain": { "schema": { "type": "string" } } }),
        _ => json!({ JSON: { "schema": schemas.of(ty, Direction::Input) } }),
    };
    json!({ "required": is_required, "content": content })
}

fn responses(api: &Routes, route: &Route, function: &Function, schemas: &mut Schemas) -> Value {
    let error = |description: &str| match api.error_body.is_empty() {
        true => {
            let schema = json!({ "$ref": "#/components/schemas/Problem" });
            json!({ "description": description, "content": { PROBLEM: { "schema": schema } } })
        }
        false => json!({ "description": description, "content": { JSON: {} } }),
    };
    let mut responses = json!({ "default": error("Any other error.") });
    let answer = match &function.answer {
        Some(Type::Option(inner)) if route.none_status != 0 => Some(&**inner),
        answer => answer.as_ref(),
    };
    responses[route.status.to_string()] = match route.response() {
        ResponseKind::Json if matches!(route.status, 204 | 205) => json!({ "description": "Done." }),
        ResponseKind::Json => {
            let schema = schemas.of_optional(answer, Direction::Output);
            json!({ "description": "The answer.", "content": { JSON: { "schema": schema } } })
        }
        _ => {
            json!({ "description": "The function's response, which may have another \
                status.", "content": { "*/*": {} } })
        }
    };
    let mut causes = BTreeMap::<u16, Vec<String>>::new();
    causes
        .entry(error_status(api, Some(route), None, "INVALID").unwrap_or(400))
        .or_default()
        .push("INVALID".into());
    let cases = Vec::from_iter(error_cases(function).map(Some));
    for case in if cases.is_empty() && function.is_fallible { vec![None] } else { cases } {
        let name = case.map_or("REFUSED".into(), |case| styled(schemas.style.cases(), case));
        causes.entry(error_status(api, Some(route), case, "REFUSED").unwrap_or(422)).or_default().push(name);
    }
    match route.none_status {
        0 => {}
        204 => responses["204"] = json!({ "description": "There is no answer." }),
        status => causes.entry(status as u16).or_default().push("NOT_FOUND".into()),
    }
    for (status, names) in causes {
        responses[status.to_string()] = error(&format!("An error: {}.", names.join(", ")));
    }
    responses
}
