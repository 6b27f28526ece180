//! Records the host's answers during an input, so that the input can run again without any effect.

use std::any::Any;
use std::collections::VecDeque;

use wasmtime::{Result, format_err};

/// A checkpoint after an input costs less than keeping more answers.
const ANSWERS_MAX: usize = 1_000;

/// The answers of host functions, in the order of their calls.
#[derive(Default)]
pub struct Tape {
    mode: Mode,
    answers: VecDeque<Box<dyn Any + Send>>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Mode {
    #[default]
    Off,
    Recording,
    Playing,
}

impl Tape {
    pub(super) fn recording() -> Tape {
        Tape { mode: Mode::Recording, answers: VecDeque::new() }
    }

    /// The same tape, ready to be played.
    pub(super) fn rewound(self) -> Tape {
        Tape { mode: Mode::Playing, ..self }
    }

    pub fn is_playing(&self) -> bool {
        self.mode == Mode::Playing
    }

    /// Whether the tape has kept all answers so far.
    pub(super) fn is_recording(&self) -> bool {
        self.mode == Mode::Recording
    }

    /// Keeps an answer, if the tape is recording. A full tape stops.
    pub fn record<R: Clone + Send + 'static>(&mut self, answer: &R) {
        if self.answers.len() == ANSWERS_MAX {
            *self = Tape::default();
        } else if self.is_recording() {
            self.answers.push_back(Box::new(answer.clone()));
        }
    }

    /// Takes the next answer.
    pub fn play<R: 'static>(&mut self) -> Result<R> {
        let answer = self.answers.pop_front().and_then(|answer| answer.downcast().ok());
        answer.map(|answer| *answer).ok_or_else(|| format_err!("the guest calls another host function"))
    }
}
