//! Files as people, spreadsheets and databases write them, and exports that are imported again.

use clap::Parser;
use serde_json::Value;

use super::*;
use crate::cli::table::export::encode;
use crate::interface::json_string;
use crate::messages::tables::Row;
use crate::tables::{Description, TableDescription};

#[derive(Parser)]
struct Flags {
    #[command(flatten)]
    shape: FileShape,
}

fn table(key: &str, value: &str) -> TableDescription {
    let table = format!(r#"{{"name":"t","key":{key},"versions":[{{"version":1,"type":{value}}}]}}"#);
    Description::parse(&format!(r#"{{"format":1,"tables":[{table}]}}"#)).unwrap().tables.remove(0)
}

fn people() -> TableDescription {
    let fields = r#"{"name":"full-name","type":"string"},{"name":"age","type":"u8","default":0}"#;
    table(r#""u32""#, &format!(r#"{{"record":[{fields}]}}"#))
}

fn read(table: &TableDescription, file: impl Into<Vec<u8>>, flags: &str) -> Result<Vec<KeyValue>, String> {
    let Flags { shape } = Flags::parse_from(format!("import {flags}").split_whitespace());
    let (columns, mut rows, file) = (RowColumns::of(table), Vec::new(), io::Cursor::new(file.into()));
    let mut source = shape.open(Box::new(file), &columns, false)?;
    while let Some((_, row)) = source.next_row()? {
        rows.push(row?);
    }
    Ok(rows)
}

#[test]
fn all_shapes_of_a_file_give_the_same_rows() {
    let expected = Ok(vec![KeyValue { key: "7".into(), value: r#"{"full-name":"Zoë","age":30}"#.into() }]);
    for (file, flags) in [
        ("key,full-name,age\n7,Zoë,30", ""),
        ("\u{feff}Age;Full Name;KEY\r\n\r\n;;\r\n30,00;\"Zoë\";7\r\n", ""),
        ("sep=:\nkey:full_name:age\n7:Zoë:30\n", ""),
        ("People, by age\r\r\tkey\tfullName\t\tage\t\r\t7\tZoë\t\t30\t\r", ""),
        (",full_name,age\n7,Zoë,30.0\n", "--key="),
        (",key,full_name,age\nlabel,7,Zoë,30\n", "--ignore="),
        (r#"{"full_name":{"7":"Zoë"},"age":{"7":30}}"#, "--key="),
        ("key, full-name, age\n7, Zoë, 30\n", ""),
        ("Id,full-name,age,Notes\n7,Zoë,30,x\n", "--key id --ignore notes"),
        (r#"{"key":7,"value":{"age":30,"full-name":"Zoë"}}"#, ""),
        ("[\n {\"key\": 7,\n \"full_name\": \"Zoë\", \"age\": 30}\n]", ""),
        (r#"{"id":7,"fullName":"Zoë","age":30,"notes":"}\""}"#, "--key id --ignore notes"),
    ] {
        assert_eq!(read(&people(), file, flags), expected, "{file}");

        let marked = format!("\u{feff}{}", file.trim_start_matches('\u{feff}'));
        for unit in [u16::to_le_bytes, u16::to_be_bytes] {
            let wide = Vec::from_iter(marked.encode_utf16().flat_map(unit));
            assert_eq!(read(&people(), wide, flags), expected, "{file}");
        }
    }

    let unmarked = Vec::from_iter("key,full-name,age\n7,Zoë,30".encode_utf16().flat_map(u16::to_le_bytes));
    assert!(read(&people(), unmarked.clone(), "").unwrap_err().contains("--encoding utf-16le"));
    assert_eq!(read(&people(), unmarked, "--encoding utf-16le"), expected);

    let windows = *b"key,full-name,age\n7,Zo\xeb,30";
    assert!(read(&people(), windows, "").unwrap_err().starts_with("line 2: the text is not UTF-8"));
    assert_eq!(read(&people(), windows, "--encoding windows-1252"), expected);
}

#[test]
fn a_fault_is_named_with_its_place() {
    for (file, fault) in [
        ("key,full-name,age\r\n1,\"a\r\nb\",1\r\n\r\n2,c,300\r\n", "line 5, column 3 (age): expected u8"),
        ("key,full-name\n1,\"a\n2,b\n", "line 2, column 2: the quote"),
        ("key,full-name\n1,\"a\n2,\"b\"\n", "line 2, column 2: the quote"),
        ("key,full-name\n1,a,b\n", "line 2, column 3: the header has no name"),
        ("key,full-name,age\n1,a", "line 2, column 3 (age): expected u8, but the line ends"),
        ("key,full-name\n,a", "expected a key"),
        ("1,a\nkey,full-name\n", "line 1 looks like a row"),
        ("1,a\n", "header with the table's columns: key, full-name, age"),
        ("full-name\na", "--first-id N"),
        ("key,full-name,agee\n", "--ignore \"agee\""),
        ("key,full-name,Full Name\n", "columns 2 and 3"),
        ("key,age\n", "add the column `full-name`"),
        ("key,full-name\nerror: this export is incomplete\n", "line 2: the export"),
        ("{\"key\":1,\"full-name\":\"\"}\nerror: this export is incomplete\n", "line 2: the export"),
        ("[{\"key\":1,\"full-name\":\"\"}", "ends before the `]`"),
        ("\n{\"key\":1,\"full-name\":\"", "line 2: the object lacks"),
        ("{\"full-name\":\"\"}", "--key NAME"),
    ] {
        let found = read(&people(), file, "").unwrap_err();
        assert!(found.contains(fault), "{file}: {found}");
    }
    for cells in ["1.234\n2,\"1,5\"", "\"1,5\"\n2,1.234"] {
        let mixed = read(&table("\"u8\"", "\"f64\""), format!("key,value\n1,{cells}"), "");
        assert!(mixed.unwrap_err().contains("--decimal"));
    }
}

#[test]
fn a_local_value_is_read_exactly_or_refused_with_its_remedy() {
    for (ty, cell, flags, expected) in [
        ("bool", "TRUE", "", Ok("true")),
        ("decimal", "-1.234,50", "", Ok("-1234.50")),
        ("decimal", "1,234.50", "", Ok("1234.50")),
        ("decimal", "0,125", "", Ok("0.125")),
        ("decimal", "1.234", "", Err("--decimal")),
        ("decimal", "1.234", "--decimal comma", Ok("1234")),
        ("decimal", "1.5", "--decimal comma", Err("does not fit")),
        ("u64", "1,000", "", Err("--decimal")),
        ("u64", "1\u{a0}000", "", Ok("1000")),
        ("u64", "1,5", "", Err("expected u64")),
        ("u64", "1.23E+15", "", Err("rounded")),
        ("u64", "1,23E+15", "--allow-exponents", Ok("1230000000000000")),
        ("decimal", "-1.50E-05", "--allow-exponents", Ok("-0.0000150")),
        ("u64", "1,234E+3", "--allow-exponents --decimal point", Ok("1234000")),
        ("date", "5-Oct-2027", "", Ok("2027-10-05")),
        ("date", "5 Oct 27", "", Err("four digits")),
        ("timestamp", "August 5, 2027 1:00 PM -01:00", "", Ok("2027-08-05T14:00:00Z")),
        ("f64", "1,234E+3", "", Ok("1234")),
        ("date", "31.1.2027 00:00", "", Ok("2027-01-31")),
        ("date", "2027-01-31 10:00", "", Err("expected date")),
        ("date", "01/02/2027", "", Err("--date-order")),
        ("date", "01/02/2027", "--date-order mdy", Ok("2027-01-02")),
        ("date", "31/01/27", "", Err("four digits")),
        ("timestamp", "2027-01-31 10:00", "", Err("--utc-offset")),
        ("timestamp", "1/31/2027 12:30 AM", "--utc-offset -05:00", Ok("2027-01-31T05:30:00Z")),
        ("timestamp", "2027-01-31 10:00:00+01", "--utc-offset UTC", Ok("2027-01-31T09:00:00Z")),
        ("decimal", "$12.50", "", Ok("12.50")),
        ("decimal", "($1,234.50)", "", Ok("-1234.50")),
        ("decimal", "-12,50 €", "", Ok("-12.50")),
        ("decimal", "$1\n2;€1", "", Err("one currency")),
        ("s64", "9007199254740992.0", "", Err("rounded")),
        ("f32", "-inf", "", Ok("-Infinity")),
        ("timestamp", "1609459200", "", Err("--unix-time")),
        ("timestamp", "-1", "--unix-time us", Ok("1969-12-31T23:59:59.999999Z")),
        ("timestamp", "1609459200000", "--unix-time s", Err("beyond the year")),
        ("date", "1609459200", "--unix-time ms", Err("not midnight")),
        ("timestamp", "1880-01-01 00:53:28+00:53:28", "", Ok("1880-01-01T00:00:00Z")),
        ("timestamp", "2027-01-31 10:00 America/New_York", "", Ok("2027-01-31T15:00:00Z")),
        ("timestamp", "2027-07-31 10:00", "--time-zone Europe/Berlin", Ok("2027-07-31T08:00:00Z")),
        ("timestamp", "2021-03-28 02:30", "--time-zone Europe/Berlin", Err("skips")),
        ("timestamp", "2021-10-31 02:30", "--time-zone Europe/Berlin", Err("--repeated-hour")),
        ("timestamp", "2021-10-31 02:30 Europe/Berlin", "--repeated-hour second", Ok("2021-10-31T01:30:00Z")),
        ("string", "'t Hooft", "", Ok("'t Hooft")),
    ] {
        match (read(&table("\"u8\"", &json_string(ty)), format!("key;value\n1;{cell}"), flags), expected) {
            (Ok(rows), Ok(value)) => assert_eq!(rows[0].value.trim_matches('"'), value),
            (Err(found), Err(fault)) => assert!(found.contains(fault), "{cell}: {found}"),
            (found, _) => panic!("{cell}: {found:?}"),
        }
    }
}

#[test]
fn a_case_may_be_spelled_differently_but_keeps_its_sign() {
    let grades = table("\"u8\"", r#"{"enum":["a","not-graded"]}"#);
    assert_eq!(read(&grades, "key,value\n1,Not graded", "").unwrap()[0].value, "\"not-graded\"");
    assert!(read(&grades, "key,value\n1,A-", "").unwrap_err().contains("line 2, column 2"));
}

/// The table and the rows of `tests/cli/tables/exports/write.py`.
const DATABASE_TYPE: &str = r#"{"record":[{"name":"name","type":"string"},
    {"name":"note","type":{"option":"string"}},{"name":"age","type":{"option":"u32"}},
    {"name":"price","type":"decimal"},{"name":"ratio","type":{"option":"f64"}},
    {"name":"is-open","type":"bool"},{"name":"born","type":{"option":"date"}},
    {"name":"seen","type":{"option":"timestamp"}},{"name":"state","type":{"enum":["in-progress","done"]}},
    {"name":"tags","type":{"list":"string"}},{"name":"photo","type":{"option":"bytes"}},
    {"name":"address","type":{"record":[{"name":"zip-code","type":"string"}]}}]}"#;
const DATABASE_ROWS: &str = r#"[
    {"name":"\"Best\"","note":"a\nb\t\\n","age":5,"price":"0.99","ratio":"Infinity","is-open":true,
     "born":"2021-01-01","seen":"2021-01-01T00:00:00Z","state":"in-progress","tags":["a","b c"],
     "photo":"3q2+","address":{"zip-code":"01234"}},
    {"name":"'+1 555'","note":"","price":"1.234","ratio":0.1,"is-open":false,"seen":"2021-07-01T12:30:00.5Z",
     "state":"done","tags":["it's \"x\"","NULL"],"address":{"zip-code":"9"}},
    {"name":"Zoë","age":7,"price":"-12.5","ratio":1e-7,"is-open":true,"born":"1969-07-20","state":"done",
     "tags":[],"address":{"zip-code":""}}]"#;

#[test]
fn the_exports_of_databases_give_their_rows_and_name_each_option_that_they_need() {
    let table = table("\"u32\"", DATABASE_TYPE);
    let columns = "--columns id,name,note,age,price,ratio,is_open,born,seen,state,tags,photo,address";
    let (utc, seconds, hex) = ("--utc-offset UTC", "--unix-time s", "--bytes hex");
    // The last element has the values that the program itself does not write.
    for (name, options, lost) in [
        ("postgres.copy", &[columns, utc][..], ""),
        ("postgres-header.copy", &[utc], ""),
        ("postgres.csv", &[utc], ""),
        ("postgres.jsonl", &[utc], ""),
        ("postgres-array.txt", &[utc], ""),
        ("postgres-copy.jsonl", &[utc], ""),
        ("postgres-copy-array.txt", &[utc], ""),
        ("sqlite.csv", &[columns, seconds, hex], ""),
        ("sqlite-header.csv", &[seconds, hex], ""),
        ("sqlite-array.txt", &[seconds, hex], ""),
        ("sqlite-list.txt", &[columns, "--dialect plain", seconds, hex], "/0/note /1/note"),
        ("pandas.csv", &[utc], "/1/note"),
        ("pandas-columns.txt", &["--unix-time ms"], "/0/ratio /0/photo"),
        ("pandas-array.txt", &["--unix-time ms"], "/0/ratio /0/photo"),
        ("pandas-iso.jsonl", &[utc], "/0/ratio /0/photo"),
    ] {
        let file = std::fs::read(Path::new("tests/cli/tables/exports").join(name)).unwrap();
        let mut flags = "--key id".to_owned();
        for option in options {
            let fault = read(&table, file.clone(), &flags).unwrap_err();
            assert!(fault.contains(option.split(' ').next().unwrap()), "{name} {option}: {fault}");
            flags = format!("{flags} {option}");
        }
        let mut rows: Value = serde_json::from_str(DATABASE_ROWS).unwrap();
        lost.split_whitespace().for_each(|path| *rows.pointer_mut(path).unwrap() = Value::Null);
        let expected = (0..3).map(|at: usize| KeyValue {
            key: (at + 1).to_string(),
            value: table.value().canonical(&rows[at].to_string()).unwrap(),
        });
        assert_eq!(read(&table, file, &flags), Ok(expected.collect()), "{name}");
    }
}

#[test]
fn an_ambiguous_cell_is_named_with_the_options_that_settle_it() {
    let fields = r#"{"name":"a","type":{"option":"string"}},{"name":"n","type":{"option":"decimal"}}"#;
    let table = table("\"u32\"", &format!(r#"{{"record":[{fields}]}}"#));
    let late_null = format!("key\ta\n{}1\t\\N\n", "1\tlong text of a cell\n".repeat(13_000));
    let (cell, dialects, apostrophes) = (
        "line 2, column 2 (a)",
        ["--dialect=copy", "--dialect=csv"],
        ["--apostrophes=keep", "--apostrophes=remove"],
    );
    for (file, place, options, values) in [
        ("key\ta\n1\tx\\ny\n", cell, dialects, [Some("x\ny"), Some("x\\ny")]),
        ("key\ta\n1\t\"Best\"\n", cell, dialects, [Some("\"Best\""), Some("Best")]),
        ("key\ta\n1\tt\n2\t\n", "line 3, column 2", dialects, [Some(""), None]),
        (&late_null, "line 13002", ["--dialect=copy", "--dialect=csv --null="], [None, Some("\\N")]),
        ("key,a\n1,\\N\n", cell, ["--null=\\N", "--null="], [None, Some("\\N")]),
        ("\"key\",\"a\"\n1,\"\"\n", cell, ["--quoted-empty=text", "--quoted-empty=none"], [Some(""), None]),
        ("key,a\n1,'+1 555'\n", cell, apostrophes, [Some("'+1 555'"), Some("+1 555'")]),
        ("key,a\n1,+1\n2,'+1\n", "line 3, column 2", apostrophes, [Some("'+1"), Some("+1")]),
        (
            r#"{"key":1,"a":"x\\ny"}"#,
            "line 1: a",
            ["--dialect=copy", "--dialect=plain"],
            [Some("x\ny"), Some("x\\ny")],
        ),
        (
            r#"[{"key":1,"n":0.98999999999999999111}]"#,
            "line 1: n",
            ["--float-digits=shortest", "--float-digits=exact"],
            [Some("0.99"), Some("0.98999999999999999111")],
        ),
    ] {
        let fault = read(&table, file, "").unwrap_err();
        assert!(fault.starts_with(place) && fault.contains(options[0].split('=').next().unwrap()), "{fault}");
        for (option, value) in options.into_iter().zip(values) {
            let row: Value =
                serde_json::from_str(&read(&table, file, option).unwrap().pop().unwrap().value).unwrap();
            assert_eq!(row["a"].as_str().or(row["n"].as_str()), value, "{file:.40} {option}");
        }
    }
}

#[test]
fn collections_are_read_in_the_notations_of_postgres_and_python() {
    let deep = "[".repeat(100_000) + "'";
    for (ty, cell, expected) in [
        (r#"{"list":{"list":{"option":"u8"}}}"#, "{{1,NULL},{3,4}}", Some("[[1,null],[3,4]]")),
        (r#"{"list":"decimal"}"#, "[Decimal('1.50'), np.float64(1e-05)]", Some(r#"["1.50","0.00001"]"#)),
        (r#"{"set":"string"}"#, r"{'a', '\xe9\n'}", Some(r#"["a","é\n"]"#)),
        (r#"{"map":["u8",{"tuple":["bool","bytes"]}]}"#, "{1: (True, b'a')}", Some(r#"{"1":[true,"YQ=="]}"#)),
        (r#"{"list":"string"}"#, "['a' 'b']", None),
        (r#"{"list":"string"}"#, "{a,NULL}", None),
        (r#"{"list":"string"}"#, &deep, None),
    ] {
        let rows = read(&table("\"u8\"", ty), format!("key;value\n1;{cell}"), "");
        assert_eq!(rows.as_ref().ok().map(|rows| rows[0].value.as_str()), expected, "{rows:?}");
    }
}

/// Pieces of text that mean something to CSV, JSON or a spreadsheet, between bars.
const PIECES: &str = "=x|+x|-x|@x|'|\"| |\t|\r|\n|,|;|\\|{|é|\u{feff}|\0|null|\\N|key|value|sep=|1.234";
/// Types with some of their values.
const SAMPLES: [(&str, &[&str]); 11] = [
    ("\"s64\"", &["-9223372036854775808", "0", "1000"]),
    ("\"f64\"", &["1.234", "-0.0", "1e21", "-1.234e-7", "\"-Infinity\"", "\"NaN\""]),
    ("\"decimal\"", &["1.000", "-12.50", "0"]),
    ("\"bytes\"", &["\"\"", "\"+w==\""]),
    ("\"char\"", &["\" \"", "\"'\"", "\"=\"", "\"\\n\""]),
    ("\"bool\"", &["true", "false"]),
    ("\"date\"", &["\"0001-02-03\""]),
    ("\"timestamp\"", &["\"2027-01-02T03:04:05.000006Z\""]),
    ("\"any\"", &["\"1\"", "-1", "{}"]),
    (r#"{"map":["string","u8"]}"#, &["{}", r#"{"b;=x":1,"a":2}"#]),
    (r#"{"variant":[{"name":"null"},{"name":"b","type":"u8"}]}"#, &["\"null\"", r#"{"b":1}"#]),
];

struct Generator(blake3::OutputReader);

impl Generator {
    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        let mut byte = [0];
        self.0.fill(&mut byte);
        choices[usize::from(byte[0]) % choices.len()]
    }

    fn text(&mut self) -> String {
        let (pieces, length) = (Vec::from_iter(PIECES.split('|')), self.pick(&[0, 1, 2, 3, 6]));
        json_string(&String::from_iter((0..length).map(|_| self.pick(&pieces))))
    }

    /// A type, and a value for each of eight rows.
    fn typed(&mut self, depth: u32) -> (String, [String; 8]) {
        let (ty, values): (String, [String; 8]) = match self.pick(&[0, 1, 2]) {
            0 if depth < 2 => {
                let fields =
                    [self.pick(&["key", "a-b"]), "value", "ab"].map(|name| (name, self.typed(depth + 1)));
                let types =
                    fields.each_ref().map(|(name, (ty, _))| format!(r#"{{"name":"{name}","type":{ty}}}"#));
                let members = |at: usize| {
                    fields.each_ref().map(|(name, (_, values))| format!("\"{name}\":{}", values[at]))
                };
                (
                    format!(r#"{{"record":[{}]}}"#, types.join(",")),
                    std::array::from_fn(|at| format!("{{{}}}", members(at).join(","))),
                )
            }
            1 => {
                let (ty, values) = self.pick(&SAMPLES);
                (ty.to_owned(), std::array::from_fn(|_| self.pick(values).to_owned()))
            }
            _ => ("\"string\"".to_owned(), std::array::from_fn(|_| self.text())),
        };
        match self.pick(&[true, false, false]) {
            true => (
                format!(r#"{{"option":{ty}}}"#),
                values.map(|value| self.pick(&[value.as_str(), "null"]).to_owned()),
            ),
            false => (ty, values),
        }
    }
}

#[test]
fn every_export_imports_to_the_same_rows_and_has_no_formula() {
    for seed in 0..300_u32 {
        let mut generator = Generator(blake3::Hasher::new().update(&seed.to_le_bytes()).finalize_xof());
        let ((ty, values), is_tuple) = (generator.typed(0), generator.pick(&[true, false]));
        let table = table(if is_tuple { r#"{"tuple":["string","s8"]}"# } else { "\"string\"" }, &ty);
        let pairs = values.map(|value| KeyValue {
            key: if is_tuple { format!("[{},-1]", generator.text()) } else { generator.text() },
            value: table.value().canonical(&value).unwrap(),
        });
        let rows = pairs.clone().map(|KeyValue { key, value }| Row { key, value, ..Row::default() });
        for format in [RowFormat::Jsonl, RowFormat::Csv] {
            let file = String::from_utf8(encode(format, &RowColumns::of(&table), &rows, true, None).unwrap())
                .unwrap();
            // A cell such as `'=x'` could also be the text of another program.
            let found =
                read(&table, file.as_str(), "").or_else(|why| match why.contains("'`, the apostrophe") {
                    true => read(&table, file.as_str(), "--apostrophes remove"),
                    false => Err(why),
                });
            assert_eq!(found, Ok(pairs.to_vec()), "seed {seed}: {file}");
            for delimiter in b",;\t".iter().filter(|_| format == RowFormat::Csv) {
                for record in csv_records::parser(*delimiter).from_reader(file.as_bytes()).into_records() {
                    let is_formula = |cell: &str| {
                        cell.trim_start().starts_with(['=', '+', '-', '@']) && cell.parse::<f64>().is_err()
                    };
                    assert!(!record.unwrap().iter().any(is_formula), "seed {seed}: {file}");
                }
            }
        }
    }
}

#[test]
fn a_column_of_an_earlier_version_is_not_to_be_renamed() {
    let json = r#"{"format":1,"tables":[{"name":"items","key":"u32","versions":[
            {"version":1,"type":{"record":[{"name":"euros","type":"u32"}]}},
            {"version":2,"type":{"record":[{"name":"cents","type":"u32"}]}}]}]}"#;
    let description = Description::parse(json).unwrap();
    let columns = crate::cli::table::columns::RowColumns::of(&description.tables[0]);
    let error = |name: &str| {
        super::csv_header::sources(
            &["key".into(), name.into()],
            &columns,
            &Flags::parse_from(["import"]).shape,
        )
        .unwrap_err()
    };
    assert!(error("euros").contains("belongs to version 1"));
    assert!(error("cent").contains("rename it"));
}
