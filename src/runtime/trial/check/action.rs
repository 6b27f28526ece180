//! Parses the actions that a test performs on a machine: commands, queries, leases of clients and movements
//! of the clock, one per line.
//!
//! A line is the text of a command, unless it is a JSON object with one of these keys: `{"text": "..."}`,
//! `{"hex": "00ff"}`: a command; `{"advance_ms": 10000}`: the clock advances; `{"grant_ms": 10000, "id": 7}`:
//! a client is granted a lease; `{"revoke": 7}`: a client ends a lease; `{"query": "..."}`, `{"query_hex":
//! "00ff"}`: a query. Empty lines and lines that begin with `#` are ignored.

use bytes::Bytes;
use serde::Deserialize;

use crate::json::Document;

/// An action of a test.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TestAction {
    /// A command.
    Command(Bytes),
    /// The clock advances by this many milliseconds.
    Advance(u64),
    /// A client is granted a lease.
    Grant {
        /// Its time to live.
        ttl_ms: u64,
        /// Its id; 0 assigns one.
        id: u64,
    },
    /// A client ends a lease.
    Revoke(u64),
    /// A query.
    Query(Bytes),
}

/// The objects that are actions. Any other object is a command that happens to be JSON.
#[derive(Deserialize)]
#[serde(untagged, deny_unknown_fields)]
enum Line {
    Text {
        text: String,
    },
    Hex {
        hex: String,
    },
    Advance {
        advance_ms: u64,
    },
    Grant {
        grant_ms: u64,
        #[serde(default)]
        id: u64,
    },
    Revoke {
        revoke: u64,
    },
    Query {
        query: String,
    },
    QueryHex {
        query_hex: String,
    },
}

impl TestAction {
    /// Reads the lines of a file.
    ///
    /// # Errors
    /// A sentence that names the line.
    pub fn read_all(text: &[u8]) -> Result<Vec<TestAction>, String> {
        let mut actions = Vec::new();
        for (number, line) in text.split(|&byte| byte == b'\n').enumerate() {
            let line = line.strip_suffix(b"\r").unwrap_or(line);
            if line.is_empty() || line.starts_with(b"#") {
                continue;
            }
            actions.push(TestAction::read(line).map_err(|why| format!("line {}: {why}", number + 1))?);
        }
        Ok(actions)
    }

    fn read(line: &[u8]) -> Result<TestAction, String> {
        let document: Option<Document> =
            if line.starts_with(b"{") { serde_json::from_slice(line).ok() } else { None };
        let object = document.and_then(|document| {
            let object = serde_json::from_value(document.value).ok()?;
            Some((object, document.repeated))
        });
        if let Some((_, Some(key))) = &object {
            return Err(format!("the key {key:?} is there twice; write it once"));
        }
        Ok(match object.map(|(object, _)| object) {
            None => TestAction::Command(Bytes::copy_from_slice(line)),
            Some(Line::Text { text }) => TestAction::Command(text.into()),
            Some(Line::Hex { hex }) => TestAction::Command(digits(&hex)?),
            Some(Line::Query { query }) => TestAction::Query(query.into()),
            Some(Line::QueryHex { query_hex }) => TestAction::Query(digits(&query_hex)?),
            Some(Line::Advance { advance_ms }) => TestAction::Advance(advance_ms),
            Some(Line::Grant { grant_ms, id }) => TestAction::Grant { ttl_ms: grant_ms, id },
            Some(Line::Revoke { revoke }) => TestAction::Revoke(revoke),
        })
    }
}

fn digits(hex: &str) -> Result<Bytes, String> {
    let bytes = hex::decode(hex).map_err(|e| format!("{hex:?} are no hexadecimal digits: {e}"))?;
    Ok(bytes.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_a_command_unless_it_is_one_of_our_objects() {
        let text = b"a=1\n\n# not this\n{\"text\": \"#this\\n\"}\n{\"hex\": \"00fF\"}\r\n{\"add\": \
            1}\n{\"advance_ms\": 5}\n{\"grant_ms\": 7, \"id\": 3}\n{\"grant_ms\": 7}\n{\"revoke\": \
            3}\n{\"text\": 1}\n{\"query\": \"a\"}\n{\"query_hex\": \"00\"}";
        let command = |bytes: &'static [u8]| TestAction::Command(Bytes::from_static(bytes));
        assert_eq!(
            TestAction::read_all(text).unwrap(),
            [
                command(b"a=1"),
                command(b"#this\n"),
                command(b"\x00\xff"),
                command(b"{\"add\": 1}"),
                TestAction::Advance(5),
                TestAction::Grant { ttl_ms: 7, id: 3 },
                TestAction::Grant { ttl_ms: 7, id: 0 },
                TestAction::Revoke(3),
                command(b"{\"text\": 1}"),
                TestAction::Query("a".into()),
                TestAction::Query("\0".into()),
            ]
        );
        assert!(TestAction::read_all(b"a\n{\"hex\": \"0\"}").unwrap_err().contains("line 2"));
        assert!(TestAction::read_all(b"{\"query_hex\": \"x\"}").unwrap_err().contains("line 1"));
        let twice = TestAction::read_all(b"{\"advance_ms\": 5, \"advance_ms\": 6}").unwrap_err();
        assert!(twice.contains("line 1") && twice.contains("\"advance_ms\" is there twice"), "{twice}");
    }
}
