//! Sends the same stream of requests to two servers, and reports every difference between their answers.
//!
//! A difference is printed with the seed, the number of the request and both answers. The same seed repeats
//! it, because both servers answer a request before the next is sent.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::answer::{Answer, readable};
use super::faults::Fault;
use super::generate::{Generator, Past, STREAMS};
use super::request::{Request, Stubs};
use super::watching::Watching;
use crate::harness::etcd::Server;

/// A run ends after this many differences, which rarely have as many causes.
const DIFFERENCES_MAX: usize = 20;

/// Bytes of equal text that are shown before a difference.
const SAME_SHOWN: usize = 160;

/// Timeout for the watches of both servers to become equal.
const TIMEOUT: Duration = Duration::from_secs(15);

/// Time for a watch of past revisions to catch up. Longer than etcd needs.
const CATCHES_UP: Duration = Duration::from_millis(250);

/// The settings of a run.
#[derive(Clone, Copy, Debug)]
pub struct Run {
    pub seed: u64,
    pub requests: usize,
    /// The deliberate fault of the second server.
    pub fault: Option<Fault>,
}

/// A difference between the answers of two servers.
#[derive(Debug)]
pub struct Difference {
    at: String,
    first: (&'static str, String),
    second: (&'static str, String),
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.at)?;
        let (first, second) = (&self.first.1, &self.second.1);
        let same = first.bytes().zip(second.bytes()).take_while(|(a, b)| a == b).count();
        for (name, answer) in [&self.first, &self.second] {
            writeln!(f, "  {name:>10}: {}", from(answer, same.saturating_sub(SAME_SHOWN)))?;
        }
        Ok(())
    }
}

/// The text from about byte `at` on, or all of it if `at` is near the beginning.
fn from(text: &str, at: usize) -> String {
    let at = (0..=at).rev().find(|&at| text.is_char_boundary(at)).unwrap_or_default();
    if at < SAME_SHOWN { text.to_owned() } else { format!("...{}", &text[at..]) }
}

/// The result of a run.
#[derive(Debug, Default)]
pub struct Report {
    pub differences: Vec<Difference>,
    /// The number of requests of each kind, and how many of them were refused.
    pub kinds: BTreeMap<String, (usize, usize)>,
    /// The number of lines of all watches.
    pub events: usize,
}

/// One server, with the streams of watches of a run.
struct Side {
    name: &'static str,
    stubs: Stubs,
    watching: Vec<Watching>,
}

impl Side {
    async fn of(server: &Server) -> Side {
        let stubs = Stubs::new(server.channel().await);
        let watching = (0..=STREAMS).map(|_| Watching::open(stubs.watch.clone())).collect();
        Side { name: server.name, stubs, watching }
    }

    /// Sends a request. Returns the answer, and the id of the watch that it created.
    async fn send(&self, request: Request, past: &Past) -> (Answer, Option<i64>) {
        match request {
            Request::Watch(stream, create) => {
                let ends = create.start_revision > 0 && create.start_revision < past.compacted;
                self.watching[stream].create(create, ends).await
            }
            Request::CancelWatch(stream, id) => {
                let live = past.watches[stream].contains(&id);
                (self.watching[stream].cancel(id, live).await, None)
            }
            Request::Settle(stream) => (self.settle(stream, past).await, None),
            request => (self.stubs.send(request).await, None),
        }
    }

    async fn settle(&self, stream: usize, past: &Past) -> Answer {
        // etcd reports no progress on a stream without watches.
        if stream == STREAMS || past.watches[stream].is_empty() {
            return Answer::of("nothing to settle".into());
        }
        self.watching[stream].settle(past.revision).await
    }
}

/// Sends the requests of a run to both servers, which must be new.
pub async fn compare(first: &mut Server, second: &mut Server, run: Run) -> Report {
    let sides = [Side::of(first).await, Side::of(second).await];
    let past = Past { revision: 1, compacted: 0, watches: vec![Vec::new(); STREAMS + 1] };
    let mut comparison = Comparison { run, sides, past, report: Report::default() };
    let mut generator = Generator::new(run.seed);
    for number in 0..run.requests {
        let request = generator.next(&comparison.past);
        if !comparison.step(number, request).await {
            break;
        }
    }
    comparison.compare_watches().await;
    first.still_runs();
    second.still_runs();
    comparison.report
}

struct Comparison {
    run: Run,
    sides: [Side; 2],
    past: Past,
    report: Report,
}

impl Comparison {
    /// Sends one request. Returns whether the run should go on.
    async fn step(&mut self, number: usize, request: Request) -> bool {
        self.prepare(&request).await;
        let mistaken = match self.run.fault {
            Some(fault) => fault.mistaken(request.clone()),
            None => request.clone(),
        };
        let [first, second] = &self.sides;
        let answers =
            tokio::join!(first.send(request.clone(), &self.past), second.send(mistaken, &self.past));
        let ((of_first, watch), (of_second, _)) = answers;
        self.count(&request, &of_first);
        let revisions = (of_first.revision, of_second.revision);
        let parted = matches!(revisions, (Some(first), Some(second)) if first != second);
        if of_first != of_second {
            let request_text = readable(&format!("{request:?}"));
            self.differ(format!("request {number}: {request_text}"), &of_first, &of_second);
        }
        self.learn(&request, &of_first, watch);
        let enough = if self.run.fault.is_some() { 1 } else { DIFFERENCES_MAX };
        !parted && self.report.differences.len() < enough
    }

    /// Waits until watches have received the events that a request would race with: a compaction removes
    /// events that a watch has not sent yet, and a cancellation those in flight.
    async fn prepare(&mut self, request: &Request) {
        match request {
            Request::Compact(_) => {
                for stream in 0..STREAMS {
                    self.settle(stream).await;
                }
                if !self.past.watches[STREAMS].is_empty() {
                    sleep(CATCHES_UP).await;
                }
            }
            Request::CancelWatch(stream, _) if *stream == STREAMS => sleep(CATCHES_UP).await,
            Request::CancelWatch(stream, _) => self.settle(*stream).await,
            _ => {}
        }
    }

    async fn settle(&mut self, stream: usize) {
        let [first, second] = &self.sides;
        let (of_first, of_second) =
            tokio::join!(first.settle(stream, &self.past), second.settle(stream, &self.past));
        if of_first != of_second {
            self.differ(format!("settling stream {stream}"), of_first, of_second);
        }
    }

    fn learn(&mut self, request: &Request, answer: &Answer, watch: Option<i64>) {
        if let Some(revision) = answer.revision {
            self.past.revision = revision;
        }
        match request {
            Request::Compact(compact) if !answer.is_error => self.past.compacted = compact.revision,
            Request::Watch(stream, _) => self.past.watches[*stream].extend(watch),
            Request::CancelWatch(stream, id) => self.past.watches[*stream].retain(|live| live != id),
            _ => {}
        }
    }

    fn count(&mut self, request: &Request, answer: &Answer) {
        let kind = format!("{request:?}");
        let kind = kind.split(['(', ' ']).next().unwrap_or_default().to_owned();
        let (sent, refused) = self.report.kinds.entry(kind).or_default();
        *sent += 1;
        *refused += usize::from(answer.is_error);
    }

    fn differ(&mut self, at: String, first: impl fmt::Display, second: impl fmt::Display) {
        let (first, second) =
            ((self.sides[0].name, first.to_string()), (self.sides[1].name, second.to_string()));
        self.report.differences.push(Difference { at, first, second });
    }

    async fn compare_watches(&mut self) {
        if self.run.fault.is_some() && !self.report.differences.is_empty() {
            return;
        }
        for stream in 0..=STREAMS {
            if self.report.differences.is_empty() {
                self.settle(stream).await;
            }
            self.compare_stream(stream).await;
        }
    }

    async fn compare_stream(&mut self, stream: usize) {
        let deadline = Instant::now() + TIMEOUT;
        let lines = |side: &Side| side.watching[stream].lines();
        while lines(&self.sides[0]) != lines(&self.sides[1]) && Instant::now() < deadline {
            sleep(Duration::from_millis(20)).await;
        }
        let (first, second) = (lines(&self.sides[0]), lines(&self.sides[1]));
        self.report.events += first.values().map(Vec::len).sum::<usize>();
        let ids: std::collections::BTreeSet<i64> = first.keys().chain(second.keys()).copied().collect();
        for id in ids {
            let [first, second] =
                [&first, &second].map(|lines| lines.get(&id).map_or(&[][..], Vec::as_slice));
            if let Some((at, first, second)) = first_difference(first, second) {
                self.differ(format!("stream {stream}, watch {id}, line {at}"), first, second);
            }
        }
        for side in 0..2 {
            for broken in self.sides[side].watching[stream].broken() {
                let name = self.sides[side].name;
                self.differ(format!("stream {stream}: {name} broke a rule"), broken, "");
            }
        }
    }
}

/// The first line at which two lists differ: its number, and both texts.
fn first_difference(first: &[String], second: &[String]) -> Option<(usize, String, String)> {
    let line = |of: &[String], at: usize| of.get(at).cloned().unwrap_or(format!("nothing after {at} lines"));
    let at = (0..first.len().max(second.len())).find(|&at| first.get(at) != second.get(at))?;
    Some((at, line(first, at), line(second, at)))
}
