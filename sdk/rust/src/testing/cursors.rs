//! The cursors of the test host. Like a node's, they open only in their own scope, but they are not
//! encrypted.

pub(crate) fn seal_cursor(scope: &[u8], position: &[u8]) -> String {
    let hex = |bytes: &[u8]| bytes.iter().fold(String::new(), |text, byte| text + &format!("{byte:02x}"));
    format!("{}-{}", hex(scope), hex(position))
}

pub(crate) fn open_cursor(scope: &[u8], cursor: &str) -> Option<Vec<u8>> {
    let hex = cursor.strip_prefix(&seal_cursor(scope, &[]))?;
    (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(hex.get(at..at + 2)?, 16).ok()).collect()
}
