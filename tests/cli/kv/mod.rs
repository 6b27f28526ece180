//! The key-value machine, through the command line and the library.

mod export;
mod first_release;
mod handle;
mod locks;
