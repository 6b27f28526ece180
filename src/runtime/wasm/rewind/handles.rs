//! Follows an instance's handles of WASI, so that a rewind can drop those that a call has left.
//!
//! A guest sees the numbers of its handles, so a rewound instance must get the same as a fresh one. wasmtime
//! counts from 1, and reuses the number that was freed last. That order is restored only if handles are
//! dropped like a stack, as the libraries of all languages do when they print.

use crate::wasm::limits::HANDLES_MAX;

/// The resources of which the host makes handles.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HandleKind {
    OutputStream,
    InputStream,
    Pollable,
}

impl HandleKind {
    pub(super) const ALL: [HandleKind; 3] =
        [HandleKind::OutputStream, HandleKind::InputStream, HandleKind::Pollable];

    /// The interface that defines it, up to the version, and its name there.
    pub(super) fn definition(self) -> (&'static str, &'static str) {
        match self {
            HandleKind::OutputStream => ("wasi:io/streams@", "output-stream"),
            HandleKind::InputStream => ("wasi:io/streams@", "input-stream"),
            HandleKind::Pollable => ("wasi:io/poll@", "pollable"),
        }
    }
}

/// The live handles of an instance. By default, they are not followed.
#[derive(Default)]
pub struct HandleStack {
    /// Their kinds, by their numbers; `None` once the numbers are unknown.
    kinds: Option<Vec<HandleKind>>,
    /// How many of them the instantiation has made.
    initial: usize,
}

impl HandleStack {
    /// Follows the handles of an instance that is about to be created.
    pub fn followed() -> HandleStack {
        HandleStack { kinds: Some(Vec::new()), initial: 0 }
    }

    /// Takes the present handles as those of a pristine instance.
    pub fn keep_present(&mut self) {
        self.initial = self.kinds.as_ref().map_or(0, Vec::len);
    }

    /// Returns the representation of a new handle: its number, and below that the caller's `bit`.
    pub fn push(&mut self, kind: HandleKind, bit: u32) -> u32 {
        self.kinds.take_if(|kinds| kinds.len() >= HANDLES_MAX);
        let Some(kinds) = &mut self.kinds else { return bit };
        kinds.push(kind);
        (kinds.len() as u32) << 1 | bit
    }

    /// Notes that the guest has dropped the handle with this representation.
    pub fn note_drop(&mut self, representation: u32) {
        let number = (representation >> 1) as usize;
        match &mut self.kinds {
            Some(kinds) if number == kinds.len() && number > self.initial => kinds.truncate(number - 1),
            _ => self.kinds = None,
        }
    }

    /// The number and the kind of each handle that calls have left, in the order for dropping them. `None`
    /// if that would not restore the numbers.
    pub(super) fn leftovers(&self) -> Option<Vec<(u32, HandleKind)>> {
        let numbered = self.kinds.as_ref()?.iter().enumerate().skip(self.initial);
        Some(numbered.rev().map(|(position, kind)| (position as u32 + 1, *kind)).collect())
    }
}
