//! Keeps some of the latest queries of a resident machine, to find out whether `save` leaves out any state.

use std::collections::VecDeque;

use bytes::Bytes;
use parking_lot::Mutex;

use crate::machine::batch::AppliedState;
use crate::machine::guest::Ending;
use crate::machine::resident::{Halt, History, Reader};

const QUERIES_MAX: usize = 32;
const REQUEST_BYTES_MAX: usize = 16 << 10;
/// The length up to which a message shows a request or an answer.
const SHOWN_BYTES_MAX: usize = 200;

const CRASH: &str = "a crash";
const AFTER_RESTORE: &str = "after the present component's own `save` and `restore`";

/// A user, whose name may be empty, and a request.
type Query = (String, Bytes);

#[derive(Default)]
pub struct RecentQueries(Mutex<VecDeque<Query>>);

/// An instance, and the history that gives it its state.
pub struct QueriedState<'a> {
    pub reader: Reader,
    pub history: &'a dyn History,
}

impl RecentQueries {
    pub fn note(&self, (user, request): (&str, &[u8])) {
        if request.len() > REQUEST_BYTES_MAX {
            return;
        }
        let mut queries = self.0.lock();
        queries.retain(|it| it.0 != user || it.1 != request);
        if queries.len() == QUERIES_MAX {
            // The first bytes name the function in most encodings. A frequent one must not displace the rest.
            let alike = queries.iter().position(|(_, kept)| kept.get(..4) == request.get(..4));
            queries.remove(alike.unwrap_or(0));
        }
        queries.push_back((user.to_owned(), Bytes::copy_from_slice(request)));
    }

    pub fn clear(&self) {
        self.0.lock().clear();
    }

    /// Describes the first query that has another answer in the `restored` state than in the `running` one.
    /// It quotes the query and the answers only if it `shows_data`.
    pub fn first_difference(
        &self,
        applied: &AppliedState,
        mut running: QueriedState,
        mut restored: QueriedState,
        shows_data: bool,
    ) -> Result<Option<String>, Halt> {
        let queries = self.0.lock().clone();
        for query in &queries {
            let expected = running.answer(applied, query)?.filter(|answer| answer != CRASH);
            let Some(expected) = expected else { continue };
            let Some(found) = restored.answer(applied, query)? else { continue };
            // A query may draw random numbers.
            if found != expected && running.answer(applied, query)?.as_ref() == Some(&expected) {
                if !shows_data {
                    return Ok(Some(format!("a recent query has another answer {AFTER_RESTORE}")));
                }
                let same = expected.iter().zip(&found).take_while(|(one, other)| one == other).count();
                let start = same.saturating_sub(SHOWN_BYTES_MAX / 2);
                return Ok(Some(format!(
                    "the query {} answers {}, but {} {AFTER_RESTORE}",
                    shown(&query.1, 0),
                    shown(&expected, start),
                    shown(&found, start)
                )));
            }
        }
        Ok(None)
    }
}

impl QueriedState<'_> {
    /// `None` if the query runs out of its budget, which includes time.
    fn answer(&mut self, applied: &AppliedState, (user, request): &Query) -> Result<Option<Bytes>, Halt> {
        let (_, ending) =
            self.reader.query_for(self.history, applied.index, applied.time.0, (user, request))?;
        Ok(match ending {
            Ending::Answer(answer) => Some(answer),
            Ending::Refused(refusal) => Some(format!("refusal {}: {}", refusal.code, refusal.message).into()),
            Ending::Trapped(_) => Some(CRASH.into()),
            Ending::Exhausted(_) => None,
            Ending::Fault(fault) => return Err(fault.into()),
        })
    }
}

/// Quotes a part of some bytes, from `start` on.
fn shown(bytes: &[u8], start: usize) -> String {
    let end = bytes.len().min(start + SHOWN_BYTES_MAX);
    let [before, after] = [start > 0, end < bytes.len()].map(|is_cut| if is_cut { "..." } else { "" });
    format!("{before}{:?}{after}", String::from_utf8_lossy(&bytes[start..end]))
}
