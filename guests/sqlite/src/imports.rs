//! The host's store and random bytes. SQLite reaches them from callbacks, which have no `Context`.

wit_bindgen::generate!({
    path: "../../wit",
    inline: "package statehouse:sqlite-imports;
        world callbacks {
            import statehouse:machine/store@0.1.0;
            import wasi:random/random@0.2.0;
        }
        package wasi:random@0.2.0 {
            interface random {
                get-random-bytes: func(len: u64) -> list<u8>;
                get-random-u64: func() -> u64;
            }
        }",
    world: "statehouse:sqlite-imports/callbacks",
    generate_all,
});

pub use self::statehouse::machine::store;
pub use self::wasi::random::random::get_random_bytes;
