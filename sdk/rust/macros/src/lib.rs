//! The macros of Statehouse's typed machines. Use them through `statehouse-guest` or `statehouse-codec`.

mod access;
mod atomic;
mod derive;
mod discovery;
mod lost_changes;
mod machine;
mod members;
mod overwrites;
mod remote;
mod tables;

use proc_macro::TokenStream;
use quote::quote;
use syn::{DeriveInput, parse_macro_input};

/// Makes a struct a record, and an enum a variant. Names become kebab-case, and doc comments become part of
/// the interface. A struct with one unnamed field is encoded as that field.
///
/// - `#[wit(name = "other-name")]` renames a type, a field or a case.
/// - `#[wit(flags)]` makes a struct of `bool` fields a set of flags.
/// - `#[wit(unknown)]` on a variant with an `UnknownCase` collects the cases of newer versions.
#[proc_macro_derive(Type, attributes(wit))]
pub fn derive_type(input: TokenStream) -> TokenStream {
    let input = parse_macro_input!(input as DeriveInput);
    derive::expand(&input, &quote!(::statehouse_codec)).unwrap_or_else(syn::Error::into_compile_error).into()
}

/// Makes a struct a record, and an enum a variant. Names become kebab-case, and doc comments become part of
/// the interface. A struct with one unnamed field is encoded as that field.
///
/// - `#[wit(name = "other-name")]` renames a type, a field or a case.
/// - `#[wit(flags)]` makes a struct of `bool` fields a set of flags.
/// - `#[wit(formerly = "old-name")]` lets a field read the rows that have its former name.
/// - `#[wit(default = value)]` or `#[wit(default)]` gives a field a value in the rows that lack it.
// The same derive for crates that reach the codec only through `statehouse-guest`.
#[proc_macro_derive(GuestType, attributes(wit))]
pub fn derive_guest_type(input: TokenStream) -> TokenStream {
    let input = parse_macro_input!(input as DeriveInput);
    let codec = quote!(::statehouse_guest::typed::codec);
    derive::expand(&input, &codec).unwrap_or_else(syn::Error::into_compile_error).into()
}

/// Makes a type with `#[derive(Type)]` usable as a table's key: an enum without values, which sorts by the
/// names of its cases, or a struct with one unnamed field.
#[proc_macro_derive(Key)]
pub fn derive_key(input: TokenStream) -> TokenStream {
    derive::key(&parse_macro_input!(input as DeriveInput))
        .unwrap_or_else(syn::Error::into_compile_error)
        .into()
}

/// Makes a module a machine. Mark its functions with `#[command]`, `#[task]`, `#[query]`, `#[init]`,
/// `#[upgrade]` or `#[lease_ended]`.
///
/// Adds two types to the module. The component exports `Machine`, whose functions encode the commands and
/// tasks for timers and replies. `TestHost` has a method for each command and query.
///
/// `#[query(access = FUNCTION)]` gives a query an access function, which takes a `&View` and the query's
/// arguments. The query then takes a `&SharedView`, the function's verdict, and the arguments.
///
/// `#[table(version = 3, from_1 = f, from_2 = g)]` on a table's constant in the module gives the table a
/// version. Each function converts a row of its version to the next one.
/// `#[table(index(seller, ends), unique(code), counted)]` gives it indexes and a count.
///
/// `#[machine(package = "example:bank")]` names the interface's package. `#[machine(tables(other::USERS))]`
/// adds tables to the description that are declared by another crate or by a macro.
#[proc_macro_attribute]
pub fn machine(options: TokenStream, module: TokenStream) -> TokenStream {
    machine::expand(options.into(), module.into()).unwrap_or_else(syn::Error::into_compile_error).into()
}

/// Declares commands of another machine: `#[remote] trait Stock { fn add(count: u32) -> u32; }`.
///
/// The trait becomes a type with two functions for each command. `Stock::add(5)` encodes the command for
/// `send`, and `Stock::add_answer(&outcome)` decodes its answer in a reply.
#[proc_macro_attribute]
pub fn remote(options: TokenStream, item: TokenStream) -> TokenStream {
    remote::expand(&options.into(), item.into()).unwrap_or_else(syn::Error::into_compile_error).into()
}
