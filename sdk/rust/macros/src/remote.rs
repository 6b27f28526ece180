//! Expands `#[remote]`: turns the declarations of another machine's commands into functions that encode them.

use proc_macro2::{Span, TokenStream};
use quote::{format_ident, quote};
use syn::{Error, Item, ItemTrait, Result, TraitItem, TraitItemFn, Visibility};

use crate::machine::{Arguments, check_signature, codec, result_type, runtime};
use crate::members::Label;

pub fn expand(options: &TokenStream, item: TokenStream) -> Result<TokenStream> {
    const USAGE: &str =
        "`#[remote]` belongs on a plain trait: `#[remote] trait Stock { fn add(count: u32); }`";
    let Item::Trait(ItemTrait { attrs, vis, ident, generics, items, .. }) = syn::parse2(item)? else {
        return Err(Error::new(Span::call_site(), USAGE));
    };
    if !options.is_empty() || !generics.params.is_empty() {
        return Err(Error::new(Span::call_site(), USAGE));
    }
    let commands = items.iter().map(|item| command(&vis, item)).collect::<Result<Vec<_>>>()?;
    Ok(quote! {
        #(#attrs)*
        #vis struct #ident;

        #[allow(dead_code, clippy::all, reason = "mirrors the other machine's commands")]
        impl #ident {
            #(#commands)*
        }
    })
}

/// The function that encodes a command, and the function that decodes its answer.
fn command(visibility: &Visibility, item: &TraitItem) -> Result<TokenStream> {
    let TraitItem::Fn(TraitItemFn { attrs, sig, default: None, .. }) = item else {
        return Err(Error::new_spanned(
            item,
            "expected a command without a body: `fn add(count: u32) -> u32;`",
        ));
    };
    check_signature(sig)?;
    let Label { ident, name, docs, .. } = Label::new(&sig.ident, attrs, &[])?;
    let (parameters, write) = Arguments::new(sig.inputs.iter(), &[])?.writer();
    let (codec, runtime, result) = (codec(), runtime(), result_type(sig));
    let decoder = format_ident!("{ident}_answer");
    let decoder_docs = format!("Reads the answer or the typed error of `{name}`, as `Outcome::decode` does.");
    Ok(quote! {
        #[doc = #docs]
        #visibility fn #ident(#parameters) -> ::statehouse_guest::typed::RemoteCall {
            #runtime::remote_call(#name, #write)
        }

        #[doc = #decoder_docs]
        #visibility fn #decoder(
            outcome: &::statehouse_guest::Outcome,
        ) -> ::core::result::Result<#result, #codec::Error> {
            outcome.decode()
        }
    })
}
