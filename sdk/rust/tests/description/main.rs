//! Tests that the description has the tables of the whole crate. It needs a crate with only one machine.

#![cfg(feature = "typed")]

mod storage;

use statehouse_guest::typed::codec::{Mode, decode, encode};
use statehouse_guest::typed::{Table, View, machine};

macro_rules! declare {
    ($name:ident) => {
        const $name: Table<u8, Vec<u8>> = Table::new(stringify!($name));
    };
}

declare!(LISTED);
declare!(USED);

#[machine(tables(LISTED))]
mod shop {
    use super::*;

    const FORMER_SETTINGS: Table<(), bool> = Table::alias("settings");

    #[query]
    fn is_used(view: &View) -> bool {
        USED.contains(view, 0) || FORMER_SETTINGS.contains(view, ())
    }
}

#[test]
fn tables_are_found_in_all_modules() {
    let expected = r#"{"format":1,"editable":true,"tables":[
        {"name":"LISTED","key":"u8","versions":[{"version":1,"type":"bytes"}]},
        {"name":"USED","key":"u8","versions":[{"version":1,"type":"bytes"}]},
        {"name":"settings","key":{"tuple":[]},"versions":[{"version":1,"type":{"map":["u8",{"result":{"err":
            {"variant":[{"name":"nothing"},{"name":"renamed","type":{"record":[
                {"name":"name","type":"string","formerly":["first-name","second"],"default":""}]}}]}}}]}}]},
        {"name":"times","formerly":"days","key":"timestamp","versions":[{"version":1,"type":"any"}]}]}"#;
    let described = shop::TestHost::new().query(br#"{"$tables":{}}"#).unwrap();
    assert_eq!(String::from_utf8(described).unwrap(), expected.replace([' ', '\n'], ""));
}

#[test]
fn only_an_operator_writes_the_row_of_a_table_without_keys() {
    let (mut host, put) = (shop::TestHost::new(), br#"{"$put":{"table":"settings","rows":[[[],{}]]}}"#);
    assert!(host.apply(put).unwrap_err().message.contains("use `statehouse table`"));
    host.set_user(Some("\u{1}tables"));
    host.apply(put).unwrap();
    assert_eq!(host.pairs(), [(b"settings\0".to_vec(), b"{}".to_vec())]);
}

#[test]
fn the_newest_name_of_a_field_wins_and_arguments_have_only_that() {
    let read =
        |fields, mode| decode::<storage::Change>(format!(r#"{{"renamed":{fields}}}"#).as_bytes(), mode);
    for fields in
        [r#"{"first-name":"a"}"#, r#"{"second":"a","first-name":"b"}"#, r#"{"second":"b","name":"a"}"#]
    {
        assert_eq!(encode(&read(fields, Mode::Lenient).unwrap()), r#"{"renamed":{"name":"a"}}"#);
        assert!(read(fields, Mode::Strict).is_err());
    }
}
