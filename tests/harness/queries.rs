//! Bodies of queries in the text format of WebAssembly.

/// Answers with the time in milliseconds, as 13 digits.
pub const TIME: &str = "(local.set $length (i32.const 13))
    (loop $digit
        (local.set $length (i32.sub (local.get $length) (i32.const 1)))
        (i64.store8 offset=200 (local.get $length)
            (i64.add (i64.const 48) (i64.rem_u (local.get $time) (i64.const 10))))
        (local.set $time (i64.div_u (local.get $time) (i64.const 10)))
        (br_if $digit (local.get $length)))
    (call $answer (i32.const 200) (i32.const 13))";

/// Fills 60 MiB of new memory with a byte.
pub fn filling(byte: u8) -> String {
    format!(
        "(drop (memory.grow (i32.const 960)))
        (memory.fill (i32.const 131072) (i32.const {byte}) (i32.const 62914560)) (call $ok)"
    )
}
