//! The routes of an application: the paths and methods under which its functions serve an API.
//!
//! # Layout
//! - `arguments`: collects a function's arguments; `style`: renames the members of its JSON
//! - `responses`: the responses that a function returns whole, and the bodies of errors

mod arguments;
mod responses;
mod style;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

pub use self::arguments::{RouteArguments, parameter_of};
pub use self::responses::{WholeResponse, fill_error_body};
pub use self::style::{Restyler, split_case, styled};
use crate::access::Segment;
use crate::access::v1::{ErrorStatus, JsonStyle, ResponseKind, Route, Routes};
use crate::catalog;
use crate::interface::{DefinitionKind, Field, Function, FunctionKind, Interface, Type};
use crate::machine::environment;

pub const METHODS: [&str; 5] = ["GET", "POST", "PUT", "PATCH", "DELETE"];
const ROUTES_MAX: usize = 1_000;
const PATH_BYTES_MAX: usize = 512;
/// The segments after `/v1/` that belong to the node's own API.
const OWN_SEGMENTS: [&str; 3] = ["machines", "hooks", "login"];
/// The reasons of `docs/errors.md` that can have another status. All others tell clients when to try again.
const REASONS: [&str; 6] =
    ["REFUSED", "DUPLICATE", "INVALID", "UNAUTHENTICATED", "PERMISSION_DENIED", "NOT_FOUND"];

/// Whether a path belongs to the node's own API, which no route can hide.
pub fn is_own_path(path: &str) -> bool {
    path.strip_prefix("/v1/")
        .is_some_and(|rest| OWN_SEGMENTS.contains(&rest.split('/').next().unwrap_or_default()))
}

/// Checks the routes of the binding `name`.
pub(super) fn check(name: &str, api: &Routes) -> Result<(), String> {
    if !(1..=ROUTES_MAX).contains(&api.routes.len()) {
        return Err(format!("there are {} routes: give 1 to {ROUTES_MAX}", api.routes.len()));
    }
    for (position, route) in api.routes.iter().enumerate() {
        check_route(route, &api.routes[..position])
            .map_err(|why| format!("{:?}: {why}", route.to_string()))?;
        catalog::check_full_name(&route.machine)?;
        if environment::of(name) != environment::of(&route.machine) {
            return Err(format!("{name} and its machine {} must be in the same environment", route.machine));
        }
    }
    if !api.token_prefix.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-') {
        return Err(format!("`token_prefix` is one word, such as \"Token\", not {:?}", api.token_prefix));
    }
    if !api.error_body.is_empty() {
        responses::check_error_body(&api.error_body)?;
    }
    api.errors.iter().try_for_each(check_status)
}

/// Checks a route, and that it overlaps none of the `earlier` ones.
pub fn check_route(route: &Route, earlier: &[Route]) -> Result<(), String> {
    if !METHODS.contains(&route.method.as_str()) || !route.path.starts_with('/') {
        let methods = METHODS.join(", ");
        return Err(format!("write one of {methods}, a space and a path, as in \"GET /api/items/{{id}}\""));
    }
    if route.path.len() > PATH_BYTES_MAX {
        return Err(format!(
            "the path has {} bytes, the limit is {PATH_BYTES_MAX}: shorten it",
            route.path.len()
        ));
    }
    if is_own_path(&route.path) {
        return Err(format!(
            "the node's own API has /v1/{}: choose another path",
            OWN_SEGMENTS.join(", /v1/")
        ));
    }
    check_segments(route)?;
    if let Some(other) = earlier.iter().find(|other| other.overlaps(route)) {
        return Err(format!(
            "it overlaps \"{other}\": some requests match both, and neither is more specific. Change one path"
        ));
    }
    if !matches!(route.status, 200..=205 | 207..=299) {
        return Err(format!("the `status` of a success is 200 to 299, except 206, and not {}", route.status));
    }
    if route.none_status != 0 && route.none_status != 204 && !(400..=499).contains(&route.none_status) {
        return Err(format!("`if_none` is 204, or 400 to 499, and not {}", route.none_status));
    }
    if route.method == "GET" && !route.body.is_empty() {
        return Err("GET has no body: leave out `body`, or use POST".into());
    }
    route.errors.iter().try_for_each(check_status)
}

fn check_segments(route: &Route) -> Result<(), String> {
    let is_odd = |letter: char| letter.is_control() || " {}*?#%\\".contains(letter);
    let last = route.segments().count() - 1;
    let mut names = BTreeSet::new();
    for (position, segment) in route.segments().enumerate() {
        let why = match segment {
            Segment::Text(text) if text.starts_with(':') => "a parameter is written {NAME}",
            Segment::Text("." | "..") => "a path has no `.` or `..`",
            Segment::Text("") if position < last => "a path has no two slashes in a row",
            Segment::Text(text) | Segment::Parameter(text) if text.contains(is_odd) => {
                "a segment is either {NAME}, or plain text without spaces, `{`, `*`, `?`, `#` and `%`. The \
                 query string gives further arguments by itself"
            }
            Segment::Parameter(name) if !names.insert(name) => "a parameter is in the path twice: rename one",
            _ => continue,
        };
        return Err(why.into());
    }
    Ok(())
}

fn check_status(ErrorStatus { name, status }: &ErrorStatus) -> Result<(), String> {
    match (400..=599).contains(status) {
        true => Ok(()),
        false => Err(format!("the status of the error {name:?} is 400 to 599, not {status}")),
    }
}

/// Finds the function of a route, and checks that they fit each other.
pub fn function_of<'i>(
    route: &Route,
    style: JsonStyle,
    interface: Option<&'i Interface>,
) -> Result<&'i Function, String> {
    let Route { machine, function: name, .. } = route;
    let interface =
        interface.ok_or_else(|| format!("the machine {machine} has no interface: make it typed"))?;
    let (kind, function) = interface.function(name)?;
    if kind == FunctionKind::Command && route.method == "GET" {
        return Err(format!("`{name}` is a command, and GET must change nothing: use POST, or name a query"));
    }
    for segment in route.segments() {
        // As in Flask, Next.js and Remix. A text such as `$metadata` names no parameter, and stays.
        let names_parameter = |text| style::is_misspelled(text, &function.parameters);
        if let Segment::Text(text) = segment
            && (text.starts_with(['<', '[']) || text.starts_with('$') && names_parameter(text))
        {
            return Err(format!("`{text}` would be plain text: a parameter is written {{NAME}}"));
        }
    }

    let mut taken = BTreeSet::new();
    for given in
        route.parameters().chain([&*route.body, &route.cleared].into_iter().filter(|it| !it.is_empty()))
    {
        let parameter =
            parameter_of(function, style, given).map_err(|why| format!("`{name}` has an {why}"))?;
        if !taken.insert(&parameter.name) {
            return Err(format!("the route gives `{}` twice: remove one", parameter.name));
        }
    }
    let is_names = |field: &Field| matches!(&field.ty, Type::List(item) if **item == Type::String);
    if !route.cleared.is_empty() && !parameter_of(function, style, &route.cleared).is_ok_and(is_names) {
        return Err(format!("`{}` gets the names of members: give it the type list<string>", route.cleared));
    }
    if route.none_status != 0 && !matches!(function.answer, Some(Type::Option(_))) {
        return Err(format!("`{name}` does not return an option: leave out `if_none`"));
    }
    if route.response() != ResponseKind::Json {
        responses::has_binary_body(function)?;
        if route.none_status == 0 && matches!(function.answer, Some(Type::Option(_))) {
            return Err(format!("`{name}` may return no response: add `if_none = 404`"));
        }
    }
    route.errors.iter().try_for_each(|error| check_error_name(&error.name, style, &[function]))?;
    style::check_names(style, function).map(|()| function)
}

/// The cases of a function's error.
pub fn error_cases(function: &Function) -> impl Iterator<Item = &str> {
    let cases = match &function.error {
        Some(Type::Named(definition)) => match &definition.kind {
            DefinitionKind::Variant(cases) | DefinitionKind::Enum(cases) => &cases[..],
            _ => &[],
        },
        _ => &[],
    };
    cases.iter().map(|case| case.name.as_str())
}

/// Whether a name in the application's file means a case of an error.
fn names_case(name: &str, style: JsonStyle, case: &str) -> bool {
    name == case || [style.names(), style.cases()].into_iter().any(|style| styled(style, case) == name)
}

/// Checks that a name is a reason, or a case of the error of one of the functions.
pub fn check_error_name(name: &str, style: JsonStyle, functions: &[&Function]) -> Result<(), String> {
    let cases = BTreeSet::from_iter(functions.iter().flat_map(|function| error_cases(function)));
    if REASONS.contains(&name) || cases.iter().any(|case| names_case(name, style, case)) {
        return Ok(());
    }
    let known = Vec::from_iter(cases.into_iter().chain(REASONS));
    Err(format!("unknown error {name:?} (there are: {})", known.join(", ")))
}

/// The status that the application has chosen for an error: by its case, or else by its reason.
pub fn error_status(api: &Routes, route: Option<&Route>, case: Option<&str>, reason: &str) -> Option<u16> {
    let style = api.style.unwrap_or_default();
    let listed = || route.into_iter().flat_map(|route| &route.errors).chain(&api.errors);
    let by_case = case.and_then(|case| listed().find(|it| names_case(&it.name, style, case)));
    let by_reason = || listed().find(|it| it.name == reason && REASONS.contains(&reason));
    by_case.or_else(by_reason).map(|it| it.status as u16)
}
