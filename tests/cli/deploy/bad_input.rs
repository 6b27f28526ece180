//! Mistakes in an application's file are named with their line and the nearest valid name.

use super::{Checkout, FILE, Node, SECRET, changes};

#[test]
fn a_mistake_in_the_file_changes_nothing_and_shows_no_secret() {
    let (node, checkout) = (Node::audited(&[]), Checkout::new());
    let (variable, quoted) = ("{ env = \"PAYMENTS_SECRET\" }", format!("\"{SECRET}\""));
    for (old, new, line, advice) in [
        ("[machines.shop]", "[machine.shop]", 1, "did you mean \"machines\"?"),
        ("path = \"shop\"", "path = \"shops\"", 2, "did you mean \"shop\"?"),
        ("guard_crashes = 1", "guard = \"40d\"", 3, "30d"),
        ("leases_max", "lease_max", 4, "did you mean \"leases_max\"?"),
        ("python", "pyton", 5, "did you mean \"python\"?"),
        ("[machines.fees]", "[machines.Fees]", 7, "a-z"),
        ("replicas = 1", "replica = 1", 9, "did you mean \"replicas\"?"),
        ("replicas = 1", "init = \"x=1\"", 9, "no hook `init`"),
        ("replicas = 1", "replicas = 0", 9, "1 to"),
        ("\"call\"", "\"cal\"", 12, "did you mean \"call\"?"),
        ("machine = \"shop\"", "machine = \"shpo\"", 12, "did you mean \"shop\"?"),
        ("\"email\"", "\n\"emial\"", 13, "did you mean \"email\"?"),
        ("anonymous = true", "anonymous = \"yes\"", 15, "true or false"),
        ("audience = \"shop\"", "", 18, "`audience` is missing"),
        ("[\"customer\"]", "[\"customers\"]", 21, "did you mean \"customer\"?"),
        ("https://pay", "ftp://pay", 24, "http://"),
        ("PAYMENTS_SECRET", "PAYMENT_SECRET", 26, "did you mean \"PAYMENTS_SECRET\"?"),
        ("PAYMENTS_SECRET", SECRET, 26, "not its value"),
        (variable, quoted.as_str(), 26, "does not belong in this file"),
        (variable, SECRET, 26, ""),
        (variable, "{ file = \"key.txt\" }", 26, "has no secret"),
        ("key.txt", "kye.txt", 27, "did you mean \"key.txt\"?"),
    ] {
        checkout.write(
            "statehouse.toml",
            &format!("\u{feff}{}", FILE.replacen(old, new, 1).replace('\n', "\r\n")),
        );
        checkout.deploy(&node, "").failed(2, &[&format!("statehouse.toml:{line}: "), advice]);
    }
    checkout.write("statehouse.toml", &FILE.replace("PAYMENTS_SECRET", "PAY"));
    let unset = checkout.deploy(&node, "").stderr;
    assert!(unset.contains("PAY has no value") && !unset.contains("did you mean"), "{unset}");
    assert_eq!(changes(&node), 0);

    checkout.edit("path = \"shop\"", "module = \"fees.wasm\"");
    let done = node.run(["module", "update", checkout.path("").to_str().unwrap()]);
    assert!(done.code == 0 && done.stderr.contains("nothing to update"), "{done:?}");
}
