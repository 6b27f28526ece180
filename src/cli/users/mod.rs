//! The commands `auth`, `user` and `role`: users, their roles and their tokens.

pub(super) mod auth;
pub(super) mod role;
pub(super) mod user;
