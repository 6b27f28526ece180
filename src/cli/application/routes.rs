//! Reads the tables `routes` and `api` of an application's file.

use statehouse_internal_client::access::Binding;
use statehouse_internal_client::access::v1::{
    ErrorStatus, JsonStyle, NameStyle, ResponseKind, Route, Routes,
};
use statehouse_internal_server::bindings::routes;

use super::FileUse;
use super::bindings::{machine_of, read_hosts};
use super::item::FileItem;
use crate::cli::Usage;
use crate::interface::Interface;
use crate::machine::environment;

const NAME_STYLES: [(&str, NameStyle); 5] = [
    ("kebab-case", NameStyle::Kebab),
    ("camelCase", NameStyle::Camel),
    ("snake_case", NameStyle::Snake),
    ("PascalCase", NameStyle::Pascal),
    ("SCREAMING_SNAKE_CASE", NameStyle::ScreamingSnake),
];
const RESPONSE_KINDS: [(&str, ResponseKind); 3] =
    [("json", ResponseKind::Json), ("whole", ResponseKind::Whole), ("page", ResponseKind::Page)];
const API_KEYS: [&str; 12] = [
    "name",
    "machine",
    "hosts",
    "names",
    "cases",
    "nulls",
    "plain_integers",
    "ignore_unknown_fields",
    "comma_lists",
    "token_prefix",
    "errors",
    "error_body",
];

/// The places in the file that checks against the interfaces refer to.
#[derive(Default)]
pub(super) struct RoutePlaces {
    /// In the order of the routes.
    routes: Vec<String>,
    /// In the order of the application's own errors.
    errors: Vec<String>,
}

/// Returns the binding with the routes, if the file has any. Only its routes' machines have their
/// environment.
pub(super) fn read(
    root: &FileItem,
    machines: &[&str],
    suffix: Option<&str>,
) -> Result<Option<(Binding, RoutePlaces)>, Usage> {
    let (listed, api) = (root.table("routes")?, root.get("api"));
    if listed.is_empty() {
        // An environment may have left them out.
        let is_unused = |api: &FileItem| root.get("env").is_none() && api.is_table();
        return api
            .filter(is_unused)
            .map_or(Ok(None), |api| Err(api.error("there are no routes: add `[routes]`")));
    }
    let mut all = api.as_ref().map(read_api).transpose()?.unwrap_or_default();
    let mut places = RoutePlaces::default();
    let mut first_machine = None;
    for (key, item) in &listed {
        let mut route = read_route(key, item)?;
        let chooser =
            api.as_ref().filter(|api| item.get("machine").is_none() && api.get("machine").is_some());
        let machine = machine_of(chooser.unwrap_or(item), machines)?;
        first_machine.get_or_insert(machine);
        route.machine = environment::join(machine, suffix).into_owned();
        routes::check_route(&route, &all.routes).map_err(|why| item.error(why))?;
        all.routes.push(route);
        places.routes.push(item.place());
    }
    if let Some(api) = &api {
        places.errors = api.table("errors")?.iter().map(|(_, item)| item.place()).collect();
    }
    // A node for development serves them at any host.
    if root.file.purpose != FileUse::Development {
        let source = api.clone().filter(|api| api.get("hosts").is_some()).or_else(|| root.get("site"));
        all.hosts = source.as_ref().map(read_hosts).transpose()?.unwrap_or_default();
    }
    if let Some(suffix) = suffix.filter(|_| all.hosts.is_empty() && root.file.purpose == FileUse::Deployment)
    {
        return Err(root.require("routes")?.error(format_args!(
            "an environment needs its own hosts for its routes: set `api.hosts` in `[env.{suffix}]`"
        )));
    }
    let name = api.map(|api| api.optional("name", FileItem::text)).transpose()?.flatten();
    let binding = Binding {
        name: name.unwrap_or_else(|| "api".into()),
        machine: first_machine.unwrap_or_default().into(),
        routes: Some(all),
        ..Binding::default()
    };
    Ok(Some((binding, places)))
}

fn read_api(item: &FileItem) -> Result<Routes, Usage> {
    item.allow_keys(&API_KEYS)?;
    let name_style =
        |key| item.optional(key, |it| it.one_of("style", &NAME_STYLES)).map(Option::unwrap_or_default);
    let flag = |key| item.optional(key, FileItem::flag).map(Option::unwrap_or_default);
    let text = |key| item.optional(key, FileItem::text).map(Option::unwrap_or_default);
    let style = JsonStyle {
        names: name_style("names")?.into(),
        cases: name_style("cases")?.into(),
        has_nulls: flag("nulls")?,
        has_plain_integers: flag("plain_integers")?,
        ignores_unknown_fields: flag("ignore_unknown_fields")?,
        has_comma_lists: flag("comma_lists")?,
    };
    Ok(Routes {
        style: Some(style).filter(|style| *style != JsonStyle::default()),
        token_prefix: text("token_prefix")?,
        errors: read_errors(item)?,
        error_body: text("error_body")?,
        ..Routes::default()
    })
}

/// Reads a route without its machine.
fn read_route(key: &str, item: &FileItem) -> Result<Route, Usage> {
    let (method, path) = key.split_once(' ').unwrap_or(("", key));
    let route = Route { method: method.into(), path: path.trim().into(), status: 200, ..Route::default() };
    if !item.is_table() {
        return Ok(Route { function: item.text()?, ..route });
    }
    item.allow_keys(&["function", "machine", "status", "if_none", "errors", "body", "cleared", "response"])?;
    Ok(Route {
        function: item.require("function")?.text()?,
        status: item.optional("status", FileItem::status)?.unwrap_or(route.status),
        none_status: item.optional("if_none", FileItem::status)?.unwrap_or(0),
        errors: read_errors(item)?,
        body: item.optional("body", FileItem::text)?.unwrap_or_default(),
        cleared: item.optional("cleared", FileItem::text)?.unwrap_or_default(),
        response: item
            .optional("response", |it| it.one_of("response", &RESPONSE_KINDS))?
            .unwrap_or_default()
            .into(),
        ..route
    })
}

fn read_errors(item: &FileItem) -> Result<Vec<ErrorStatus>, Usage> {
    let errors = item.table("errors")?.into_iter();
    errors.map(|(name, status)| Ok(ErrorStatus { name: name.into(), status: status.status()? })).collect()
}

impl RoutePlaces {
    /// Checks the routes against the interfaces of their machines.
    pub fn check(&self, api: &Routes, machines: &[(&str, Option<&Interface>)]) -> Result<(), Usage> {
        let style = api.style.unwrap_or_default();
        let mut functions = Vec::new();
        for (route, place) in api.routes.iter().zip(&self.routes) {
            let interface = machines.iter().find(|(name, _)| *name == route.machine).and_then(|(_, it)| *it);
            let function = routes::function_of(route, style, interface);
            functions.push(function.map_err(|why| Usage(format!("{place}: {why}")))?);
        }
        for (error, place) in api.errors.iter().zip(&self.errors) {
            routes::check_error_name(&error.name, style, &functions)
                .map_err(|why| Usage(format!("{place}: {why}")))?;
        }
        Ok(())
    }
}
