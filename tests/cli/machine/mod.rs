//! Uploaded machines on nodes: their interfaces, instances, settings and limits.

mod identity;
pub mod input_limits;
mod instances;
mod interfaces;
mod quotas;
mod settings;
mod typed_calls;
