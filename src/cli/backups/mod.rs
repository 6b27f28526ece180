//! The commands `backup`, `restore` and `recover`: save a cluster and bring it back.
//!
//! `restore_preview` finds the messages that a restore loses or repeats.

pub(super) mod backup;
pub(super) mod recover;
pub(super) mod restore;
pub(super) mod restore_preview;
