//! Serves the parts of the HTTP API that an application's file declares.
//!
//! # Layout
//! - `hooks`: signed webhooks of other services
//! - `routed`: an application's routes; `routed_response`: their responses; `openapi_routes`: their
//!   description
//! - `environments`: the environment that a site selects

pub(super) mod environments;
pub(super) mod hooks;
pub(super) mod openapi_routes;
pub(super) mod routed;
mod routed_response;
