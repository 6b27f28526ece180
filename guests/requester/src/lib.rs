//! A machine for tests of requests. A command has a line for each of these, and answers for the last:
//!
//! | line | effect | answer |
//! | --- | --- | --- |
//! | `DESTINATION METHOD PART...` | sends a request | the id |
//! | `cancel ID` | cancels it | `true` or `false` |
//! | `refuse` | refuses the command | |
//!
//! A part is `/SEGMENT`, `?NAME=VALUE`, `+HEADER=VALUE`, `=BODY` or `@DEADLINE_MS`. In it, `␣` stands for a
//! space and `␤` for a line feed. The deadline is an hour by default.
//!
//! The query `log` answers a line for each reply, by id: `ID STATUS CODE [cut] [NAME=VALUE...] BODY`.

use std::time::Duration;

use statehouse_guest::{Answer, Change, Refusal, Request, Store, Stored, View};

pub struct Requester;

statehouse_guest::stored!(Requester);

impl Stored for Requester {
    fn command(change: &Change, store: &mut Store, command: &[u8]) -> Answer {
        let Some((outcome, response)) = change.outcome().zip(change.response()) else {
            let text = String::from_utf8_lossy(command);
            return text.lines().try_fold(Vec::new(), |_, line| run(change, line).map(String::into_bytes));
        };
        let mut words = vec![format!("{} {} {}", outcome.id, outcome.status.name(), outcome.code)];
        words.extend(response.is_cut.then(|| "cut".into()));
        let headers =
            response.headers.iter().filter(|(name, _)| name != "connection" && name != "content-length");
        words.extend(headers.map(|(name, value)| format!("{name}={value}")));
        words.push(outcome.text().into());
        let key = outcome.id.to_be_bytes();
        assert!(store.get(&key).is_none(), "a reply ran twice");
        store.set(&key, words.join(" ").trim_end().as_bytes());
        Ok(Vec::new())
    }

    fn query(_: &View, store: &Store, _: &[u8]) -> Answer {
        Ok(Vec::from_iter(store.scan(&[0], None, 0).into_iter().map(|(_, row)| row)).join(&b'\n'))
    }
}

fn run(change: &Change, line: &str) -> Result<String, Refusal> {
    let malformed = || Refusal::new(3, "the line is malformed");
    match Vec::from_iter(line.split(' '))[..] {
        ["refuse"] => Err(Refusal::new(7, "no")),
        ["cancel", id] => Ok(change.cancel(id.parse().map_err(|_| malformed())?).to_string()),
        [destination, method, ref parts @ ..] => {
            let blank = Request::new(method, []).deadline(Duration::from_hours(1));
            let request = parts.iter().copied().try_fold(blank, with_part).ok_or_else(malformed)?;
            let sent = change.request(destination, &request, b"replied");
            sent.map(|id| id.to_string()).map_err(|failure| Refusal::new(1, failure.name()))
        }
        _ => Err(malformed()),
    }
}

fn with_part(mut request: Request, part: &str) -> Option<Request> {
    match part.replace('␣', " ").replace('␤', "\n").split_at_checked(1)? {
        ("/", segment) => {
            request.path.push(segment.into());
            Some(request)
        }
        ("?", pair) => pair.split_once('=').map(|(name, value)| request.query(name, value)),
        ("+", pair) => pair.split_once('=').map(|(name, value)| request.header(name, value)),
        ("=", body) => Some(request.body(body)),
        ("@", ms) => Some(request.deadline(Duration::from_millis(ms.parse().ok()?))),
        _ => None,
    }
}
