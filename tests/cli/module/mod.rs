//! Components, and the commands that run, check and develop them.

mod check;
pub mod compile_cache;
pub mod composition;
pub mod dev;
mod outbox;
mod undone_commands;
mod web;
