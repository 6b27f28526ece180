//! Expands `#[table]` in the module of `#[machine]`: gives a table a version, and converts its rows.
//! Also lists the module's tables, whose names must differ.

use std::collections::BTreeMap;

use proc_macro2::TokenStream;
use quote::{ToTokens, quote, quote_spanned};
use syn::spanned::Spanned;
use syn::visit_mut::{self, VisitMut};
use syn::{Attribute, Error, Expr, Ident, Item, ItemConst, LitInt, Result, parse_quote};

use crate::lost_changes::idents;
use crate::machine::runtime;

const USAGE: &str = "expected `#[table(version = 3, from_1 = function, from_2 = function)]`";

/// Replaces the attribute of a constant with the code that reads each version. Returns the constant's name
/// if the version is above 1.
pub fn take(item: &mut ItemConst) -> Result<Option<Ident>> {
    let marks: Vec<_> = item.attrs.extract_if(.., |attribute| attribute.path().is_ident("table")).collect();
    let functions = match &marks[..] {
        [] => return Ok(None),
        [mark] => functions(mark)?,
        [_, second, ..] => return Err(Error::new_spanned(second, "a table can have only one `#[table]`")),
    };
    if functions.is_empty() {
        return Ok(None);
    }
    let (mut version, mut read) = (1_u32, quote!(__row.read()));
    for function in functions {
        version += 1;
        read = quote_spanned!(function.span()=> __row.read_or_convert(#version, #function, || #read));
    }
    let table = &item.expr;
    *item.expr =
        parse_quote!(::statehouse_guest::typed::Table::with_version(#table, #version, |__row| #read));
    Ok(Some(item.ident.clone()))
}

/// The function of each former version, in order.
fn functions(mark: &Attribute) -> Result<Vec<Expr>> {
    let (mut version, mut by_version) = (None, BTreeMap::new());
    mark.parse_nested_meta(|option| {
        let name = option.path.get_ident().map(Ident::to_string).unwrap_or_default();
        let is_repeated = match name.strip_prefix("from_").map(str::parse::<u32>) {
            Some(Ok(from)) => by_version.insert(from, option.value()?.parse::<Expr>()?).is_some(),
            _ if name == "version" => {
                version.replace(option.value()?.parse::<LitInt>()?.base10_parse::<u32>()?).is_some()
            }
            _ => return Err(option.error(USAGE)),
        };
        if is_repeated { Err(option.error(format!("`{name}` is given twice"))) } else { Ok(()) }
    })?;
    let version = version.filter(|version| *version > 0).ok_or_else(|| Error::new_spanned(mark, USAGE))?;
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

/// The statements for a creation, an upgrade, a command and a query. They are empty without versioned tables,
/// so that the machine does not import `messages`.
pub fn migration_calls(versioned: &[Ident]) -> [TokenStream; 4] {
    if versioned.is_empty() {
        return Default::default();
    }
    let (migration, tables) =
        (quote!(::statehouse_guest::typed::migration), quote!(&[#(&self::#versioned),*]));
    [
        quote!(#migration::created(#tables, store);),
        quote!(#migration::upgraded(#tables, change, store)?;),
        quote! {
            if command == #migration::MIGRATE && change.timer().is_some() {
                return #migration::step(#tables, change, store);
            }
        },
        quote! {
            if #migration::is_query(query) {
                return #migration::report(#tables, store);
            }
        },
    ]
}

/// An expression for the declaration of each constant that the module's functions use like a table.
pub fn declarations(items: &mut [Item]) -> Vec<TokenStream> {
    let mut constants = Constants(BTreeMap::new());
    for item in items {
        // With these, a name in a function may not be valid outside of it.
        let has_own_names = |item: &Item| {
            idents(item.to_token_stream())
                .iter()
                .any(|word| ["cfg", "const", "static", "use"].iter().any(|own| word == own))
        };
        if matches!(item, Item::Fn(function) if function.sig.generics.params.is_empty())
            && !has_own_names(item)
        {
            visit_mut::visit_item_mut(&mut constants, item);
        }
    }
    let runtime = runtime();
    constants.0.values().map(|constant| quote!(#runtime::MaybeTable(&#constant).declaration())).collect()
}

/// The paths of constants, by their text.
struct Constants(BTreeMap<String, TokenStream>);

impl VisitMut for Constants {
    fn visit_item_mut(&mut self, _: &mut Item) {}

    fn visit_expr_unsafe_mut(&mut self, _: &mut syn::ExprUnsafe) {}

    fn visit_expr_method_call_mut(&mut self, call: &mut syn::ExprMethodCall) {
        visit_mut::visit_expr_method_call_mut(self, call);
        if let Expr::Path(path) = &*call.receiver
            && let Some(last) = path.path.segments.last()
            && last.ident.to_string().starts_with(char::is_uppercase)
            && ["get", "contains", "set", "delete", "iter", "page"].iter().any(|method| call.method == method)
        {
            self.0.insert(path.to_token_stream().to_string(), path.to_token_stream());
        }
    }
}
