//! Expands `#[table]` in the module of `#[machine]`: gives a table its version, indexes and count, and adds
//! the calls that maintain them.

use std::collections::BTreeMap;

use proc_macro2::TokenStream;
use quote::{quote, quote_spanned};
use syn::meta::ParseNestedMeta;
use syn::spanned::Spanned;
use syn::{Attribute, Error, Expr, Ident, ItemConst, LitInt, Result, parse_quote};

use crate::discovery::conditions;
use crate::machine::{codec, runtime};

const USAGE: &str = "expected `#[table(version = 3, from_1 = function, from_2 = function)]`, or \
    `#[table(index(field, ..), unique(field, ..), counted)]`. To rename a table, write \
    `Table::new(\"name\").formerly(\"first-name\")`";
const INDEXES_MAX: usize = 16;
const INDEX_FIELDS_MAX: usize = 8;

/// A constant with `#[table]`.
pub struct Marked {
    /// A reference to it, as an element of an array.
    element: TokenStream,
    is_versioned: bool,
    /// Whether it has an index or a count.
    is_indexed: bool,
    pub has_unique_index: bool,
}

#[derive(Default)]
struct Options {
    version: Option<u32>,
    conversions: BTreeMap<u32, Expr>,
    indexes: Vec<Index>,
    is_counted: bool,
}

struct Index {
    fields: Vec<Ident>,
    is_unique: bool,
}

/// Replaces the attributes of a constant with the code that reads each version and writes each index.
pub fn take(item: &mut ItemConst) -> Result<Option<Marked>> {
    let marks: Vec<_> = item.attrs.extract_if(.., |attribute| attribute.path().is_ident("table")).collect();
    let Some(first) = marks.first() else { return Ok(None) };
    let mut options = Options::default();
    marks.iter().try_for_each(|mark| mark.parse_nested_meta(|option| options.add(&option)))?;
    let Options { version, conversions, indexes, is_counted } = options;
    let functions = functions(first, version.unwrap_or(1), conversions)?;
    let (mut version, mut read) = (1_u32, quote!(__row.read()));
    for function in functions {
        version += 1;
        read = quote_spanned!(function.span()=> __row.read_or_convert(#version, #function, || #read));
    }
    if version > 1 {
        let table = &item.expr;
        *item.expr =
            parse_quote!(::statehouse_guest::typed::Table::with_version(#table, #version, |__row| #read));
    }
    let is_indexed = is_counted || !indexes.is_empty();
    if is_indexed {
        *item.expr = with_indexes(item, &indexes, is_counted);
    }
    let (conditions, ident) = (conditions(&item.attrs), &item.ident);
    Ok(Some(Marked {
        element: quote!(#conditions &self::#ident),
        is_versioned: version > 1,
        is_indexed,
        has_unique_index: indexes.iter().any(|index| index.is_unique),
    }))
}

impl Options {
    fn add(&mut self, option: &ParseNestedMeta) -> Result<()> {
        let name = option.path.get_ident().map(Ident::to_string).unwrap_or_default();
        let is_repeated = match (&*name, name.strip_prefix("from_").map(str::parse::<u32>)) {
            (_, Some(Ok(from))) => self.conversions.insert(from, option.value()?.parse()?).is_some(),
            ("version", _) => {
                self.version.replace(option.value()?.parse::<LitInt>()?.base10_parse()?).is_some()
            }
            ("counted", _) => std::mem::replace(&mut self.is_counted, true),
            ("index" | "unique", _) => return self.add_index(option, name == "unique"),
            _ => return Err(option.error(USAGE)),
        };
        if is_repeated { Err(option.error(format!("`{name}` is given twice"))) } else { Ok(()) }
    }

    fn add_index(&mut self, option: &ParseNestedMeta, is_unique: bool) -> Result<()> {
        let mut fields = Vec::new();
        option.parse_nested_meta(|field| {
            let ident = field.path.require_ident()?;
            if fields.contains(ident) {
                return Err(field.error(format!("`{ident}` is given twice")));
            }
            fields.push(ident.clone());
            Ok(())
        })?;
        if fields.len() > INDEX_FIELDS_MAX || self.indexes.len() == INDEXES_MAX {
            let limits =
                format!("a table has at most {INDEXES_MAX} indexes, of at most {INDEX_FIELDS_MAX} fields");
            return Err(option.error(limits));
        } else if self.indexes.iter().any(|other| other.fields == fields) {
            return Err(
                option.error("two indexes have the same fields: remove one, since `unique` is an index too")
            );
        }
        self.indexes.push(Index { fields, is_unique });
        Ok(())
    }
}

/// The table with its indexes. The compiler works out the prefix of each one's entries.
fn with_indexes(ItemConst { ty, expr, .. }: &ItemConst, indexes: &[Index], is_counted: bool) -> Expr {
    let (codec, runtime) = (codec(), runtime());
    let definitions = indexes.iter().map(|Index { fields, is_unique }| {
        let fields = fields
            .iter()
            .map(|field| quote_spanned!(field.span()=> __TABLE.field(::core::stringify!(#field))));
        quote!({
            const __FIELDS: &[#runtime::IndexedField] = &[#(#fields),*];
            const __LEN: usize = __TABLE.index_prefix::<0>(__FIELDS).len;
            const __PREFIX: [u8; __LEN] = __TABLE.index_prefix(__FIELDS).bytes;
            #runtime::Index { prefix: &__PREFIX, fields: __FIELDS, is_unique: #is_unique }
        })
    });
    let arms = indexes.iter().enumerate().map(|(number, Index { fields, .. })| {
        quote!(#number => { #(#codec::Type::write_sortable(&__row.#fields, __to);)* })
    });
    parse_quote!({
        const __TABLE: #ty = #expr;
        const __INDEXES: &[#runtime::Index] = &[#(#definitions),*];
        __TABLE.with_indexes(__INDEXES, #is_counted, |__row, __number, __to| match __number {
            #(#arms)*
            _ => ::core::unreachable!(),
        })
    })
}

/// The function of each former version, in order.
fn functions(mark: &Attribute, version: u32, mut by_version: BTreeMap<u32, Expr>) -> Result<Vec<Expr>> {
    if version == 0 {
        return Err(Error::new_spanned(mark, USAGE));
    }
    if let Some((from, function)) = by_version.iter().find(|(from, _)| !(1..version).contains(*from)) {
        let message = format!("{from} is not a former version of a table of version {version}");
        return Err(Error::new_spanned(function, message));
    }
    let take = |from: u32| {
        let message = format!("add `from_{from} = function`, which converts a row to version {}", from + 1);
        by_version.remove(&from).ok_or_else(|| Error::new_spanned(mark, message))
    };
    (1..version).map(take).collect()
}

/// An expression for the slice of tables with an index or a count.
pub fn indexed(marked: &[Marked]) -> TokenStream {
    let elements = marked.iter().filter(|table| table.is_indexed).map(|table| &table.element);
    quote!(&[#(#elements),*])
}

/// The statements for a creation, an upgrade, a command and a query. Without versions, indexes and counts
/// they use no timer, so that the machine does not import `messages`.
pub fn background_calls(marked: &[Marked]) -> [TokenStream; 4] {
    let [mut creation, mut upgrade, mut command, mut query]: [TokenStream; 4] = Default::default();
    let mut add = |module: &TokenStream, tables: &TokenStream| {
        creation.extend(quote!(#module::created(#tables, store);));
        upgrade.extend(quote!(#module::upgraded(#tables, change, store)?;));
        command.extend(quote! {
            if command == #module::STEP && change.timer().is_some() {
                return #module::step(#tables, change, store);
            }
        });
    };
    let typed = quote!(::statehouse_guest::typed);
    if marked.iter().any(|table| table.is_versioned) {
        let elements = marked.iter().filter(|table| table.is_versioned).map(|table| &table.element);
        let tables = quote!(&[#(#elements),*]);
        add(&quote!(#typed::migration), &tables);
        query.extend(quote! {
            if #typed::migration::is_query(query) {
                return #typed::migration::report(#tables, store);
            }
        });
    }
    if marked.iter().any(|table| table.is_indexed) {
        add(&quote!(#typed::indexing), &quote!(Self::INTERFACE.indexed));
    } else {
        upgrade.extend(quote!(#typed::indexing::remove_all(store);));
    }
    [creation, upgrade, command, query]
}
