//! Exports of earlier versions, used ids, and the clearing of tables.

use super::*;

#[test]
fn an_export_from_before_a_conversion_is_refused() {
    let node = shop();
    table(&node, "put notes a,1 12").ok();
    let export = || {
        ["jsonl", "csv"]
            .map(|format| table(&node, &format!("export notes --format {format}")).ok().to_owned())
    };
    let first = export();
    convert_notes(&node);
    for (first, second) in first.iter().zip(export()) {
        piped(&node, "import notes", first).failed(2, &["before the conversion", "--table-version 2"]);
        piped(&node, "import notes --table-version 1", first).failed(2, &["has version 1"]);
        piped(&node, "import notes --update --table-version 2", first).ok();
        piped(&node, "import notes --update", &second).ok();
    }
    assert_eq!(table(&node, "export notes --plain").ok(), first[0]);
    let second = export();
    redescribe(
        &node,
        NOTES_VERSION,
        &["1", "2", "3"].map(|number| NOTES_VERSION.replace('1', number)).join(","),
    );
    for file in second {
        piped(&node, "import notes", &file).failed(2, &["has version 2", "has version 3"]);
    }
}

#[test]
fn an_export_without_a_version_is_imported_if_it_fits_only_the_present_one() {
    let earlier =
        r#"{"version":1,"type":{"record":[{"name":"name","type":"string"}]}},{"version":2,"type":{"record""#;
    let node = shop();
    redescribe(&node, r#"{"version":1,"type":{"record""#, earlier);
    piped(&node, "import lots", &lots(1..3)).ok();
    assert_eq!(
        piped(&node, "import lots --json", table(&node, "export lots --plain").ok()).json()["unchanged"],
        2
    );
}

#[test]
fn a_copy_of_a_table_generates_no_used_id() {
    let node = shop();
    node.run(["call", "shop", "fill", "3"]).ok();
    let check_copy = |name: &str, format: &str, options: &[&str]| {
        let export = table(&node, &format!("export lots --format {format}"));
        assert_has(&export.stderr, &[&options.join(" ")]);
        node.run(["machine", "create", name, "--module", &component("lots")]).ok();
        run_with(node.command(["table", "import", name, "lots"]).args(options), &export.stdout).ok();
        node.run(["call", name, "fill", "1"]).ok();
        assert_eq!(node.run(["call", name, "get", "4"]).json()["title"], "lot 4", "{name}");
    };
    table(&node, "delete lots 3").ok();
    check_copy("json", "jsonl", &[]);
    check_copy("csv", "csv", &[]);
    table(&node, "delete lots 1 2").ok();
    check_copy("empty-json", "jsonl", &["--last-id", "3"]);
    check_copy("empty-csv", "csv", &[]);
}

#[test]
fn a_range_or_a_table_is_cleared_within_the_limits_of_its_machine() {
    let node = shop();
    piped(&node, "import lots", &lots(1..501)).ok();
    piped(&node, "import notes", "key.1,key.2,value\na,1,x\na,2,x\nab,1,x\n").ok();
    node.run(["machine", "set", "shop", "input_fuel=1000000"]).ok();
    table(&node, "clear lots").failed(1, &["nothing was deleted", "--yes"]);
    table(&node, "clear lot --yes").failed(1, &["unknown table", "lots"]);
    table(&node, "clear lots --from 499 --to 3 --yes").failed(1, &["swap them"]);
    assert_eq!(table(&node, "clear lots --from 3 --to 499 --yes").ok(), "rows deleted: 497");
    assert_eq!(keys(&node, "--index code"), "1 2 500");
    assert_eq!(table(&node, "clear notes a --yes").ok(), "rows deleted: 2");
    assert_eq!(table(&node, "clear lots --yes --json").json(), json!({ "deleted": 3 }));
    node.run(["call", "shop", "fill", "1"]).ok();
    assert_eq!(keys(&node, "--index seller"), "501");
    assert_eq!(json!([status(&node, "lots")["rows"], status(&node, "notes")["rows"]]), json!([1, 1]));
}

#[test]
fn the_data_of_a_removed_table_is_cleared_and_can_be_rolled_back() {
    let node = shop();
    let stored_lines = || node.run(["machine", "export", "shop"]).ok().lines().count();
    node.run(["machine", "set", "shop", "state_bytes_max=400000"]).ok();
    table(&node, "put notes a,1 stays").ok();
    node.run(["call", "shop", "fill", "1000"]).ok();
    redescribe(&node, r#""name":"lots""#, r#""name":"items","formerly":"lots""#);
    table(&node, "clear lots --yes").failed(1, &["as items"]);
    // With no index to build, the host leaves the former entries to the library, which here keeps them.
    let described = include_str!("../../../guests/lots/tables.json");
    let [start, end] =
        [r#"{"name":"lots""#, r#"{"name":"notes""#].map(|table| described.find(table).unwrap());
    redescribe(&node, &described[start..end], "");
    table(&node, "clear lots --to 5 --yes").failed(1, &["unknown table"]);
    let (before, large) = (stored_lines(), format!("key.1,key.2,value\nb,1,{}", "x".repeat(300_000)));
    piped(&node, "import notes", &large).failed(1, &["state_bytes_max"]);
    assert_eq!(table(&node, "clear lots --yes").ok(), "rows deleted: 1000");
    assert_eq!(before - stored_lines(), 3_003, "the rows, their entries, two marks and the count");
    piped(&node, "import notes", &large).ok();
    node.run(["machine", "rollback", "shop", "--state", "--yes", "--timeout=600"]).ok();
    assert_eq!(table(&node, "export items").ok().lines().count(), 1_000);
}
