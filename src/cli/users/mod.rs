//! The commands `auth`, `user`, `role` and `issuer`: users, their roles and tokens, and end users.

pub(super) mod admin_token;
mod anonymous;
pub(super) mod auth;
mod end_users;
pub(super) mod issuer;
pub(super) mod limits;
pub(super) mod lost_grants;
pub(super) mod role;
mod top;
pub(super) mod user;
