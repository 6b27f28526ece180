//! Compares a typed guest with the files that `build.sh` embeds in its component. Its test includes this.

/// Checks the guest's `interface.wit` and `tables.json`. With `UPDATE=1`, it writes them instead.
pub fn check(host: &statehouse_guest::TestHost) {
    for (file, query) in [("interface.wit", r#"{"$describe":{}}"#), ("tables.json", r#"{"$tables":{}}"#)] {
        let path = format!("{}/{file}", env!("CARGO_MANIFEST_DIR"));
        let described = host.query(query.as_bytes()).expect("the guest describes itself");
        if std::env::var_os("UPDATE").is_some() {
            std::fs::write(&path, &described).expect("the file can be written");
        }
        assert!(std::fs::read(&path).ok() == Some(described), "{path} is outdated: run this with UPDATE=1");
    }
}
