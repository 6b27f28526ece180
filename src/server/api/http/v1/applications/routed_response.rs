//! Gives the response of a call the form that its route asks for: its status, its names, and its errors.
//!
//! Promises: if an answer cannot be converted, the client learns that its command may have been applied.

use axum::body::{Body, Bytes, to_bytes};
use axum::http::response::Parts;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::Response;

use super::routed::RouteCall;
use crate::access::v1::{JsonStyle, ResponseKind, Route, Routes};
use crate::api::http::v1::problem::{PROBLEM, Problem};
use crate::api::http::v1::{Admitted, JSON};
use crate::bindings::routes::{
    Restyler, WholeResponse, error_cases, error_status, fill_error_body, split_case, styled,
};
use crate::error::Error;
use crate::interface::{Function, Interface, json_members, json_string};

/// A response whose body is in memory.
pub(in crate::api::http::v1) type CollectedResponse = (Parts, Bytes);

/// The parts of an application that decide the form of a response.
#[derive(Clone, Copy)]
pub(in crate::api::http::v1) struct ResponseShape<'a> {
    pub api: &'a Routes,
    pub route: Option<&'a Route>,
    /// Absent for an error of the host.
    pub function: Option<&'a Function>,
}

pub(in crate::api::http::v1) async fn collect(response: Response) -> CollectedResponse {
    let (head, body) = response.into_parts();
    (head, to_bytes(body, usize::MAX).await.expect("the response of a call is in memory"))
}

/// Names the application's word before tokens in a challenge.
pub(in crate::api::http::v1) fn name_token_prefix(response: &mut Response, prefix: &str) {
    let challenge = response.headers().get(header::WWW_AUTHENTICATE).and_then(|value| value.to_str().ok());
    if let Some(rest) = challenge.and_then(|text| text.strip_prefix("Bearer")).filter(|_| !prefix.is_empty())
        && let Ok(value) = HeaderValue::try_from(format!("{prefix}{rest}"))
    {
        response.headers_mut().insert(header::WWW_AUTHENTICATE, value);
    }
}

impl Admitted<'_> {
    /// Converts the response of a call that has reached its machine.
    pub(in crate::api::http::v1) async fn shape(
        &self,
        call: RouteCall<'_>,
        response: Response,
    ) -> Result<Response, Problem> {
        let RouteCall { api, route, .. } = call;
        if route.response() == ResponseKind::Page && !self.connection.client.is_public {
            // The operators' port has the console, in whose origin no application may run.
            let route = &Route { response: ResponseKind::Whole.into(), ..route.clone() };
            return Box::pin(self.shape(RouteCall { route, ..call }, response)).await;
        }
        let (head, body) = collect(response).await;
        let convert = |interface: Option<&Interface>| {
            let function = interface.and_then(|it| it.function(&route.function).ok()).map(|(_, it)| it);
            let shape = ResponseShape { api, route: Some(route), function };
            match head.status {
                StatusCode::OK => shape.answer(route, (head.clone(), body.clone())),
                _ => Ok(shape.error((head.clone(), body.clone()))),
            }
        };
        let known = self.api.context.node.interface(&route.machine).await.ok().flatten();
        if let Ok(response) = convert(known.as_deref()) {
            return Ok(response);
        }
        // The answer may come from an upgrade that this node has not seen yet.
        let latest = self.latest_interface(&route.machine).await.ok().flatten().or(known);
        convert(latest.as_deref()).map_err(|why| {
            let problem =
                Problem::public(Error::Guest(format!("`{}` has answered, but {why}", route.function)));
            if route.method == "GET" {
                problem
            } else {
                problem.with_doubt("A command has been applied".into())
            }
        })
    }
}

impl ResponseShape<'_> {
    fn style(&self) -> JsonStyle {
        self.api.style.unwrap_or_default()
    }

    fn answer(&self, route: &Route, (mut head, body): CollectedResponse) -> Result<Response, String> {
        let function = self.function.ok_or("the machine no longer has it")?;
        let status_of = |code: u32| StatusCode::from_u16(code as u16).map_err(|why| why.to_string());
        let is_none = route.none_status != 0 && body.trim_ascii() == b"null";
        head.status = status_of(if is_none { route.none_status } else { route.status })?;
        if head.status.is_client_error() {
            let problem = Problem::public(Error::NotFound("not found".into())).with_status(head.status);
            head.headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(PROBLEM));
            return Ok(self.error_with(head.status, (head, problem.to_json().to_string().into())));
        }
        if !is_none && route.response() != ResponseKind::Json {
            let is_page = route.response() == ResponseKind::Page;
            let whole = WholeResponse::read(function, &body, head.status, is_page)
                .map_err(|why| format!("its response cannot be sent: {why}"))?;
            head.headers.remove(header::CONTENT_TYPE);
            head.headers.extend(whole.headers);
            head.status = whole.status;
            return Ok(Response::from_parts(head, whole.body.into()));
        }
        if matches!(head.status, StatusCode::NO_CONTENT | StatusCode::RESET_CONTENT) {
            head.headers.remove(header::CONTENT_TYPE);
            return Ok(Response::from_parts(head, Body::empty()));
        }
        let Some(ty) = function.answer.as_ref().filter(|_| self.style() != JsonStyle::default()) else {
            return Ok(Response::from_parts(head, body.into()));
        };
        let json = str::from_utf8(&body).map_err(|_| "its answer is not UTF-8")?;
        let converted = Restyler { style: self.style(), is_inward: false }.value(ty, json);
        let converted =
            converted.map_err(|why| format!("its answer does not fit its type: {}", why.into_message()))?;
        Ok(Response::from_parts(head, converted.into()))
    }

    /// Converts a problem document.
    pub fn error(&self, (head, body): CollectedResponse) -> Response {
        let members = str::from_utf8(&body).ok().and_then(|text| json_members(text).ok()).unwrap_or_default();
        let member = |name: &str| members.iter().find(|(own, _)| own == name).map(|(_, value)| *value);
        let case = member("error").and_then(|error| self.case_of(error)).map(|(name, _)| name);
        let reason = member("reason").unwrap_or_default().trim_matches('"');
        // 405, 413 and 415 say more than their reason.
        let is_usual = matches!(head.status.as_u16(), 400 | 401 | 403 | 404 | 409 | 422);
        let chosen = error_status(self.api, self.route, case.as_deref(), reason).filter(|_| is_usual);
        let status = chosen.and_then(|code| StatusCode::from_u16(code).ok()).unwrap_or(head.status);
        self.error_with(status, (head, body.clone()))
    }

    fn error_with(&self, status: StatusCode, (mut head, body): CollectedResponse) -> Response {
        let text = String::from_utf8_lossy(&body);
        let members = json_members(&text).unwrap_or_default();
        let member = |name: &str| members.iter().find(|(own, _)| own == name).map(|(_, value)| *value);
        let case = member("error").and_then(|error| self.case_of(error));
        let case_name = case.as_ref().map(|(name, _)| json_string(&styled(self.style().cases(), name)));
        let value_of = |name: &str| match name {
            "status" => status.as_u16().to_string(),
            "title" => json_string(status.canonical_reason().unwrap_or_default()),
            "error" => member("error").map_or("null".into(), |error| self.restyled_error(error)),
            "case" => case_name.clone().unwrap_or("null".into()),
            "message" => {
                let own = case.as_ref().map_or(member("error"), |(_, value)| *value);
                let text = own.filter(|json| json.starts_with('"')).or(case_name.as_deref());
                text.or(member("detail")).unwrap_or("null").into()
            }
            name => member(name).unwrap_or("null").into(),
        };
        head.status = status;
        if self.api.error_body.is_empty() {
            let members = members.iter().map(|(name, _)| format!("{}:{}", json_string(name), value_of(name)));
            return Response::from_parts(head, format!("{{{}}}", Vec::from_iter(members).join(",")).into());
        }
        head.headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(JSON));
        Response::from_parts(head, fill_error_body(&self.api.error_body, value_of).into())
    }

    /// The name and the value of a typed error, if its type has cases.
    fn case_of<'e>(&self, error: &'e str) -> Option<(String, Option<&'e str>)> {
        split_case(error)
            .filter(|(name, _)| self.function.into_iter().flat_map(error_cases).any(|it| it == name))
    }

    fn restyled_error(&self, error: &str) -> String {
        let ty = self.function.and_then(|function| function.error.as_ref());
        let restyler = Restyler { style: self.style(), is_inward: false };
        // The canonical form still tells the cause.
        ty.and_then(|ty| restyler.value(ty, error).ok()).unwrap_or_else(|| error.into())
    }
}
