//! Imports and exports.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::*;

#[test]
fn an_import_writes_nothing_unless_the_whole_file_fits_the_table() {
    let node = shop();
    piped(&node, "import lots", &lots(1..3)).ok();
    let new = lots(3..6);
    for (file, fault) in [
        (new.replace("c5,1.50", "c5,much"), "line 4, column 5 (price): expected decimal"),
        (new.replace("5,Lot", "3,Lot"), "line 4: the row in line 2 has the same key"),
        (new.replace("c5", "c4"), "line 4: the row in line 3 has the same code"),
        (new.replace("c5", "c1"), "line 4: the table's row \"1\" already has this code"),
        (new.replace("c5", &"c".repeat(70_000)), "the limit is 65536"),
        (new.replace("Lot 5", &"x".repeat(2 << 20)), "limits.command_bytes_max"),
        (
            new.replacen("true,", "true,13/02/2026", 1).replace("true,,,", "true,02/13/2026,,"),
            "another order",
        ),
    ] {
        piped(&node, "import lots --update", &file).failed(2, &["nothing was imported", fault]);
    }
    piped(&node, "import lots --update --ignore code", &lots(1..6))
        .failed(2, &["would lose its `code`", "--replace"]);
    piped(&node, "import lots --ignore key --first-id 2", &new).failed(2, &["a different row"]);
    piped(&node, "import lots --update --ignore code", table(&node, "export lots").ok())
        .failed(2, &["lose its `code`"]);
    piped(&node, "import notes", "key.1,key.2,value\na,1,\\N\n").failed(2, &[r"add --null '\N',"]);
    piped(&node, "import notes", r#"{"key":[1,"2"],"value":"x"}"#).ok();
    assert_has(table(&node, "export notes").ok(), &[r#"["1",2]"#]);
    piped(&node, "import lots --dry-run", &new).ok();
    assert_eq!(table(&node, "export lots --format csv").text(), lots(1..3));

    let handed_over = lots(1..4).replace("c1", "new").replace("c3", "c1");
    let counts = piped(&node, "import lots --update --json", &handed_over).json();
    assert_eq!(counts, json!({ "added": 1, "changed": 1, "unchanged": 1 }));
    for count in ["added", "unchanged"] {
        assert_eq!(piped(&node, "import lots --ignore key --first-id 10 --json", &new).json()[count], 3);
    }
    assert_eq!(keys(&node, "--index code"), "3 2 10 11 12 1");
}

#[test]
fn a_repeated_import_undoes_no_later_change() {
    let node = shop();
    piped(&node, "import lots", &lots(1..3)).ok();
    table(&node, "put lots 2 title=edited").ok();
    piped(&node, "import lots", &lots(1..4)).failed(1, &["key \"2\"", "--update"]);
    assert_has(table(&node, "rows lots").ok(), &["edited", "Lot 3"]);
    piped(&node, "import lots", "").failed(2, &["the input is empty"]);
}

#[test]
fn an_import_adapts_to_the_limits_of_its_machine() {
    let node = shop();
    node.run(["machine", "set", "shop", "input_fuel=1000000", "command_rate=10"]).ok();
    assert_eq!(piped(&node, "import lots --json", &lots(1..201)).json()["added"], 200);
    let exported = table(&node, "export lots");
    assert_eq!(piped(&node, "import lots --json", exported.ok()).json()["unchanged"], 200);
    let costly = lots(1..3).replace("Lot 2", &"x".repeat(1 << 20));
    piped(&node, "import lots", &costly).failed(1, &["after 1 of 2 rows", "line 3", "input_fuel"]);
}

#[test]
fn an_unreadable_row_is_named_and_can_be_mended() {
    let node = shop();
    piped(&node, "import lots", &lots(1..4)).ok();
    let former =
        r#"{"title":"t","seller":"s1","code":"c3","price":"1","ends":"8997-01-01T00:00:00Z","gone":1}"#;
    for (key, value) in [(2_u64, "damaged"), (3, former)] {
        let key = STANDARD.encode([&b"lots\0"[..], &key.to_be_bytes()].concat());
        node.run(["call", "shop", "raw-put", &key, &STANDARD.encode(value)]).ok();
    }
    let file = write_file(node.directory(), "lots.csv", "earlier");
    table(&node, &format!("export lots --output {file}")).failed(1, &["the row \"2\" cannot be read"]);
    assert_eq!(std::fs::read_to_string(&file).unwrap(), "earlier");
    piped(&node, "import lots", table(&node, "export lots").text()).failed(2, &["broke off"]);
    let (shown, skipped) = (table(&node, "rows lots"), table(&node, "export lots --skip-unreadable"));
    assert!(shown.code == 1 && shown.stderr.contains("\"2\"") && skipped.stderr.contains("\"2\""));
    assert_eq!(json_lines(skipped.ok())[1]["value"]["open"], true, "the guest converts the third row");

    table(&node, "reindex lots").failed(1, &["1 failed", "table reindex shop lots"]);
    piped(&node, "import lots --update --ignore tags", &lots(2..3))
        .failed(2, &["may lose its `tags`", "--replace"]);
    table(&node, "put lots 2 title=t").failed(1, &["every field"]);
    let fields = "title=t seller=s code= price=1 ends=2027-01-01T00:00:00Z open=true listed= token= tags=";
    table(&node, &format!("put lots 2 {fields}")).ok();
    let mended = lots(1..4).replace("c2", "new");
    piped(&node, "import lots --update", &mended).ok();
    assert_eq!(keys(&node, "--index code"), "1 3 2", "the damaged row's entry is skipped");
    node.run(["outbox", "pause", "shop"]).ok();
    table(&node, "reindex lots").failed(1, &["outbox resume shop"]);
    node.run(["outbox", "resume", "shop"]).ok();
    table(&node, "list --wait").ok();
    table(&node, &format!("export lots --output {file}")).ok();
    assert_eq!(std::fs::read_to_string(&file).unwrap(), mended);

    let appended = std::fs::File::options().append(true).open(&file).unwrap();
    let mut export = node.command(["table", "export", "shop", "lots", "--format=csv", "-o", "/dev/stdout"]);
    assert!(export.stdout(appended).output().unwrap().status.success());
    assert_eq!(std::fs::read_to_string(&file).unwrap(), mended.repeat(2));
}
