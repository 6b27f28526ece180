//! Finds the keys and unique values that occur twice. Their hashes are divided among temporary files, of
//! which one at a time is read.

use std::collections::HashMap;
use std::io;

use prost::Message;

use super::check::Faults;
use super::spool::MessageSpool;

const PARTITIONS: usize = 64;
/// The most keys and unique values of a file. A partition's map then has about 35 MB.
const VALUES_MAX: u64 = 50_000_000;

#[derive(Message)]
struct Occurrence {
    #[prost(bytes = "vec", tag = "1")]
    hash: Vec<u8>,
    #[prost(uint64, tag = "2")]
    line: u64,
    /// The name of the value, or the fault if `needs_earlier`.
    #[prost(string, tag = "3")]
    text: String,
    /// Whether the value must have occurred before, instead of not at all.
    #[prost(bool, tag = "4")]
    needs_earlier: bool,
}

pub struct RepeatFinder {
    partitions: Vec<MessageSpool<Occurrence>>,
    values: u64,
}

impl RepeatFinder {
    pub fn new() -> io::Result<RepeatFinder> {
        Ok(RepeatFinder {
            partitions: (0..PARTITIONS).map(|_| MessageSpool::new()).collect::<io::Result<_>>()?,
            values: 0,
        })
    }

    /// Notes a value that must occur only once.
    pub fn add(&mut self, line: u64, value: &[u8], name: &str) -> io::Result<()> {
        self.values += 1;
        if self.values > VALUES_MAX {
            return Err(io::Error::other(format!(
                "the file has over {VALUES_MAX} keys and unique values: split it"
            )));
        }
        self.push(line, value, name.to_owned(), false)
    }

    /// Notes a fault that holds unless `value` was added before this call.
    pub fn require_earlier(&mut self, line: u64, value: &[u8], fault: String) -> io::Result<()> {
        self.push(line, value, fault, true)
    }

    fn push(&mut self, line: u64, value: &[u8], text: String, needs_earlier: bool) -> io::Result<()> {
        let hash = blake3::hash(value).as_bytes()[..size_of::<u128>()].to_vec();
        let partition = usize::from(hash[0]) % PARTITIONS;
        self.partitions[partition].push(&Occurrence { hash, line, text, needs_earlier })
    }

    pub fn report(self, faults: &mut Faults) -> io::Result<()> {
        for partition in self.partitions {
            let mut first_lines = HashMap::<u128, u64>::new();
            for occurrence in partition.read()? {
                let Occurrence { hash, line, text, needs_earlier } = occurrence?;
                let hash = u128::from_le_bytes(hash[..].try_into().map_err(io::Error::other)?);
                match (first_lines.get(&hash).copied(), needs_earlier) {
                    (Some(first), false) => {
                        faults.add(line, format!("line {line}: the row in line {first} has the same {text}"))
                    }
                    (None, true) => faults.add(line, format!("line {line}: {text}")),
                    (None, false) => {
                        first_lines.insert(hash, line);
                    }
                    (Some(_), true) => {}
                }
            }
        }
        Ok(())
    }
}
