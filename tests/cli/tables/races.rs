//! Imports and edits while others write the same table, or upgrade its machine.

use std::io::Write;
use std::process::Stdio;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::*;
use crate::released::{extract, later_releases};
use crate::repetitions::proxy;
use crate::users::{add, enable, run_as};

/// Runs an import with a token, and `meanwhile` once it has begun to read its file.
fn import_during(node: &Node, token: &str, words: &str, file: &str, meanwhile: impl FnOnce()) -> Done {
    let mut command = node.command(["--timeout=120", "table", "import", "shop"]);
    command.args(words.split(' ')).env("STATEHOUSE_TOKEN", token);
    let mut child =
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    // More than a pipe holds.
    child.stdin.as_mut().unwrap().write_all((file.to_owned() + &"\n".repeat(1 << 20)).as_bytes()).unwrap();
    meanwhile();
    let output = child.wait_with_output().unwrap();
    Done {
        code: output.status.code().unwrap(),
        stdout: output.stdout,
        stderr: String::from_utf8(output.stderr).unwrap(),
    }
}

/// A machine that was built with the library of release 0.4.0.
fn released_shop() -> Node {
    let release = later_releases().into_iter().find(|release| release.ends_with("f40e177")).unwrap();
    Node::temporary(&[])
        .with_machine("shop", extract(&release, "tables").path().join("lots.wasm").to_str().unwrap())
}

fn titles(node: &Node) -> Vec<String> {
    let rows = json_lines(table(node, "export lots").ok());
    rows.iter().map(|row| row["value"]["title"].as_str().unwrap().to_owned()).collect()
}

#[test]
fn an_import_keeps_and_names_the_rows_that_others_write_meanwhile() {
    let node = released_shop();
    let call = |line: &str| {
        drop(run_with(node.command(["call", "shop"]).args(line.split(' ')), b"").ok().to_owned())
    };
    import_during(&node, "", "lots", &lots(1..6), || call("fill 2"))
        .failed(1, &["line 2, key \"1\"", "line 3, key \"2\"", "3 of 5 rows"]);
    piped(&node, "import lots", &lots(1..6)).failed(1, &["3 of 5 rows"]);
    assert_eq!(titles(&node), ["lot 1", "lot 2", "Lot 3", "Lot 4", "Lot 5"]);

    let done = import_during(&node, "", "lots --update", &lots(1..9).replace("Lot", "New"), || {
        table(&node, "put lots 2 title=edited code=c7").ok();
        call("remove 3");
        call("fill 1");
        // As in a migration, the row gets other bytes with the same value.
        let value = table(&node, "rows lots 4 --json").json()["rows"][0]["value"].to_string();
        let key = [&b"lots\0"[..], &4_u64.to_be_bytes()].concat();
        call(&format!("raw-put {} {}", STANDARD.encode(key), STANDARD.encode(value.replace(',', ", "))));
    });
    done.failed(1, &["key \"2\"", "key \"3\"", "key \"6\"", "key \"7\"", "with this code", "4 of 8 rows"]);
    assert_eq!(titles(&node), ["New 1", "edited", "New 4", "New 5", "lot 6", "New 8"]);
}

#[test]
fn an_import_reserves_all_its_ids_before_its_first_row() {
    let node = released_shop();
    let file = write_file(node.directory(), "lots.csv", lots(1..351));
    for response in 1.. {
        assert!(proxy::interrupt(
            &mut node.command(["table", "import", "shop", "lots", &file]),
            &node.client,
            response
        ));
        if status(&node, "lots")["rows"] == 100 {
            break;
        }
    }
    node.run(["call", "shop", "fill", "1"]).ok();
    assert_eq!(table(&node, &format!("import lots {file} --json")).json()["changed"], 0);
    assert_eq!(titles(&node)[349..], ["Lot 350", "lot 351"]);
}

#[test]
fn an_import_without_the_right_to_read_replaces_only_the_rows_that_were_there() {
    let node = shop();
    let root = enable(&node);
    let ann = add(&node, &root, "ann", &[&["manage", "--machine", "shop"]]);
    let fill = || assert_eq!(run_as(&node, &root, &["call", "shop", "fill", "1"]).code, 0);
    fill();
    import_during(&node, &ann, "lots --update", &lots(1..4), fill).failed(1, &["key \"2\"", "2 of 3 rows"]);
    assert_has(run_as(&node, &root, &["table", "rows", "shop", "lots"]).ok(), &["Lot 1", "lot 2", "Lot 3"]);
    run_as(&node, &ann, &["table", "clear", "shop", "lots", "--yes"]).failed(1, &["query the machine"]);
}

#[test]
fn an_import_outlasts_an_upgrade_but_not_a_new_version_of_its_table() {
    let (node, file) = (shop(), "key.1,key.2,value\na,1,12\n");
    import_during(&node, "", "notes", file, || redescribe(&node, "\"close\"", "\"end\"")).ok();
    table(&node, "delete notes a,1").ok();
    import_during(&node, "", "notes", file, || convert_notes(&node)).failed(1, &["from version 1 to 2"]);
    assert_eq!(status(&node, "notes")["rows"], 0);
}

#[test]
fn edits_are_replayed_with_another_module() {
    let node = shop();
    piped(&node, "import lots", &lots(1..3)).ok();
    piped(&node, "import lots --update --last-id 9", &lots(1..4).replace("Lot", "New")).ok();
    node.run(["call", "shop", "fill", "1"]).ok();
    let (file, module) =
        (write_file(node.directory(), "replay", ""), described(&node, "\"close\"", "\"end\""));
    std::fs::remove_file(&file).unwrap();
    node.run(["machine", "replay", "shop", "-o", &file]).ok();
    offline(&["module", "run", &module, "--replay", &file]).ok();
}

#[test]
fn a_wait_ends_at_its_timeout() {
    let node = shop();
    let progress = r#"{"tables":[{"table":"lots","done":false,"visited":"1"}]}"#;
    node.run(["call", "shop", "raw-put", &STANDARD.encode("\0indexes"), &STANDARD.encode(progress)]).ok();
    node.run(["table", "list", "shop", "--wait", "--timeout=2"]).failed(1, &["not ready within 2s"]);
}
