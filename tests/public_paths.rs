//! Compiles code that uses every public item of the releases since 0.3.0, with the hidden items of 0.3.0.
//! `make lint` compiles it without the feature `server` too. `tests/released/library` writes the code.
//!
//! An error here means that programs of a release no longer compile. Restore the item, and put what is new
//! into a new or private one.

#![allow(warnings, clippy::all, reason = "generated code that never runs")]

/// Stands for a value of any type.
fn any<T>() -> T {
    unreachable!("the code is only compiled")
}

/// Checks the type of a field. The second reference prevents coercions.
fn same<T: ?Sized>(_: &&T) {}

mod release_0_3_0 {
    use super::*;

    include!("released/dc1bfd4/library.txt");
}

mod release_0_4_0 {
    use super::*;

    include!("released/f40e177/library.txt");
}

mod release_0_5_0 {
    use super::*;

    include!("released/de3eb26/library.txt");
}

mod release_0_6_0 {
    use super::*;

    include!("released/4ce0faf/library.txt");
}
