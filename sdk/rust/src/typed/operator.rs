//! Answers the reserved calls with which `statehouse table` and the console read and write rows.
//!
//! The code of `#[machine]` calls the public functions. They are not a stable interface.

use statehouse_codec::{Error, Member, Reader, Shape, Type, encode};

use super::ids::reserve_through;
use super::interface::Interface;
use super::layout::{AnyTable, KEY_BYTES_MAX, NewRow, VALUE_BYTES_MAX, show_key};
use super::runtime::{CHANGED, DUPLICATE, answer, bad_call, begin_call};
use super::versions::StoredRow;
use super::writes::{Checks, Violation, duplicate_text, write};
use crate::host::Map;
use crate::{Answer, Change, Refusal, Store, View};

/// The user of the host's own calls. No real user's name has a control character.
const OPERATOR: &str = "\u{1}tables";

const TABLE: Member = Member { name: "table", docs: "", shape: String::SHAPE };
const ROWS: Member = Member { name: "rows", docs: "", shape: Shape::Primitive("a list of [key, value]") };
const KEYS: Member = Member { name: "keys", docs: "", shape: Shape::Primitive("a list of keys") };
const EXPECTED: Member = Member { name: "expected", docs: "", shape: Option::<Vec<u8>>::SHAPE };

/// A key in the store, and for `$put` its new value.
type Row = (Vec<u8>, Option<NewRow>);

struct Request {
    table: Box<dyn AnyTable>,
    rows: Vec<Row>,
    /// The bytes that each row must have; empty for no row.
    expected: Option<Vec<u8>>,
}

/// Answers `$put`, `$delete` and `$reindex`. Other commands get the refusal `unknown`.
#[cold]
pub fn command(
    interface: &Interface,
    change: &Change,
    store: &mut Store,
    json: &[u8],
    unknown: Refusal,
) -> Answer {
    let (name, reader) = begin_call(json)?;
    let members: &[Member] = match &*name {
        "$put" => &[TABLE, ROWS, EXPECTED],
        "$delete" => &[TABLE, KEYS, EXPECTED],
        "$reindex" => &[TABLE],
        _ => return Err(unknown),
    };
    let request = Request::read(interface, change.user(), &name, members, reader)?;
    let layout = request.table.layout();
    if name == "$reindex" {
        let lacks_index = || bad_call(format!("the table {} has neither an index nor a count", layout.name));
        (layout.upkeep.ok_or_else(lacks_index)?.reindex)(layout, change, store.map)?;
        return answer(&());
    }
    let (mut added, mut changed, mut unchanged) = (0_u32, 0_u32, 0_u32);
    for (number, (key, row)) in request.rows.iter().enumerate() {
        let in_row = |refusal| in_row(number, refusal);
        check_sizes(key, row.as_ref()).map_err(in_row)?;
        let stored = store.get(key);
        if stored.as_ref() == row.as_ref().map(|row| &row.stored) {
            unchanged += 1;
            continue;
        }
        *(if stored.is_some() { &mut changed } else { &mut added }) += 1;
        request.replace(store.map, key, &stored.unwrap_or_default(), row.as_ref()).map_err(in_row)?;
    }
    if name == "$delete" {
        return Ok(format!(r#"{{"deleted":{changed}}}"#).into_bytes());
    }
    if let Some(greatest) = request.rows.iter().map(|(key, _)| key).max() {
        reserve_through(&*request.table, store.map, greatest);
    }
    Ok(format!(r#"{{"added":{added},"changed":{changed},"unchanged":{unchanged}}}"#).into_bytes())
}

/// Answers `$get`. Other queries get the refusal `unknown`.
#[cold]
pub fn query(interface: &Interface, view: &View, store: &Store, json: &[u8], unknown: Refusal) -> Answer {
    let (name, reader) = begin_call(json)?;
    if name != "$get" {
        return Err(unknown);
    }
    let Request { table, rows, .. } = Request::read(interface, view.user(), &name, &[TABLE, KEYS], reader)?;
    let mut json = b"[".to_vec();
    for (number, (key, _)) in rows.iter().enumerate() {
        check_sizes(key, None).map_err(|refusal| in_row(number, refusal))?;
        let read = |stored: Vec<u8>| -> Result<Vec<u8>, String> {
            Ok([b"{\"ok\":", StoredRow::parse(&table.rewrite(&stored)?, u32::MAX)?.json, b"}"].concat())
        };
        json.extend((number > 0).then_some(b','));
        json.extend_from_slice(&match store.get(key).map(read) {
            None => b"null".to_vec(),
            Some(Ok(row)) => row,
            Some(Err(reason)) => format!(r#"{{"err":{}}}"#, encode(&reason)).into_bytes(),
        });
    }
    json.push(b']');
    Ok(json)
}

impl Request {
    fn read(
        interface: &Interface,
        user: Option<String>,
        name: &str,
        members: &[Member],
        mut reader: Reader,
    ) -> Result<Request, Refusal> {
        if user.as_deref() != Some(OPERATOR) {
            return Err(bad_call(format!("`{name}` is reserved for the host: use `statehouse table`")));
        }
        let (mut table, mut rows, mut expected, mut bad_row) = (None, None, None, None);
        let result = reader.record(&"an object of arguments", members, &mut |reader, index| match index {
            0 => reader.field(&mut table, |reader| interface.table(&reader.text()?).map_err(Error::new)),
            1 => reader.field(&mut rows, |reader| {
                let (table, mut rows) =
                    (table.as_deref().ok_or_else(|| Error::new("`table` must come first"))?, Vec::new());
                reader.array(&members[1].shape, &mut |reader, number| {
                    let row = read_row(table, reader, name == "$put").map(|row| rows.push(row));
                    row.inspect_err(|error| bad_row = Some(bad_call(format!("row {number}: {error}"))))
                })?;
                Ok(rows)
            }),
            _ => reader.field(&mut expected, Option::read),
        });
        let request = result.and_then(|()| reader.finish_call()).and_then(|()| {
            let table = table.ok_or_else(|| TABLE.missing())?;
            let rows =
                members.get(1).map_or(Ok(Vec::new()), |member| rows.ok_or_else(|| member.missing()))?;
            Ok(Request { table, rows, expected: expected.flatten() })
        });
        request.map_err(|error| bad_row.unwrap_or_else(|| bad_call(format!("{name}: {error}"))))
    }

    fn replace(&self, map: &dyn Map, key: &[u8], stored: &[u8], row: Option<&NewRow>) -> Result<(), Refusal> {
        if self.expected.as_ref().is_some_and(|expected| expected != stored) {
            return Err(Refusal::new(CHANGED, "the row has changed since it was read: read it again"));
        }
        let table = &*self.table;
        write(table, map, key, row, Checks::Operator).map_err(|violation| match violation {
            Violation::TooLong(reason) => bad_call(reason),
            Violation::NotReady(refusal) => refusal,
            Violation::Duplicate(index, other) => {
                let text = duplicate_text(table.layout().name, &index.names());
                Refusal::new(DUPLICATE, format!("{text} (key {})", show_key(table, &other)))
            }
        })
    }
}

fn read_row(table: &dyn AnyTable, reader: &mut Reader, has_value: bool) -> Result<Row, Error> {
    if !has_value {
        return Ok((table.read_key(reader)?, None));
    }
    let (mut key, mut row, mut mistake) = (Vec::new(), None, None);
    let result = reader.tuple(&Shape::Primitive("[key, value]"), 2, &mut |reader, index| {
        let result = match index {
            0 => table
                .read_key(reader)
                .map(|read| key = read)
                .map_err(|error| Error::new(format!("key: {error}"))),
            _ => table.read_row(&key, reader).map(|read| row = Some(read)),
        };
        // The position in the pair would mean nothing to an operator.
        result.inspect_err(|error| mistake = Some(error.clone()))
    });
    result.map(|()| (key, row)).map_err(|error| mistake.unwrap_or(error))
}

fn check_sizes(key: &[u8], row: Option<&NewRow>) -> Result<(), Refusal> {
    let value_bytes = row.map_or(0, |row| row.stored.len());
    for (part, bytes, limit) in [("key", key.len(), KEY_BYTES_MAX), ("value", value_bytes, VALUE_BYTES_MAX)] {
        if bytes > limit {
            return Err(bad_call(format!("the {part} has {bytes} bytes, and the limit is {limit}")));
        }
    }
    Ok(())
}

fn in_row(number: usize, Refusal { code, message }: Refusal) -> Refusal {
    Refusal { code, message: format!("row {number}: {message}") }
}
