//! Expands the access function of a query: `#[query(access = FUNCTION)]`.

use proc_macro2::TokenStream;
use quote::{format_ident, quote, quote_spanned};
use syn::spanned::Spanned;
use syn::{Attribute, Error, Expr, FnArg, Ident, Meta, Result, Signature, Type};

use crate::machine::{codec, owned_type, runtime};
use crate::members::{Label, Passing};

/// A query's access function, and the parameter that receives its verdict.
pub struct Access {
    /// A path or a closure.
    function: Expr,
    /// The owned type of the verdict.
    verdict: Type,
    passing: Passing,
}

impl Access {
    /// Reads the options of the attribute that gives a function its role. `None` if it has none.
    pub fn parse(mark: &Attribute, signature: &Signature) -> Result<Option<Access>> {
        if matches!(mark.meta, Meta::Path(_)) {
            return Ok(None);
        }
        let (ident, mut function) = (&signature.ident, None);
        mark.parse_nested_meta(|option| {
            if !option.path.is_ident("access") || function.is_some() {
                Err(option.error("the only option is `access = FUNCTION`, once, on a query"))
            } else if !mark.path().is_ident("query") {
                Err(option.error(format!(
                    "`{ident}` is not a query, so it cannot have an access function: check the caller in its \
                     body"
                )))
            } else {
                function = Some(option.value()?.parse()?);
                Ok(())
            }
        })?;
        let function = function.ok_or_else(|| Error::new_spanned(mark, "expected `access = FUNCTION`"))?;
        let Some(FnArg::Typed(second)) = signature.inputs.iter().nth(1) else {
            let message = format!("`{ident}` needs a second parameter, for its access function's verdict");
            return Err(Error::new(signature.paren_token.span.join(), message));
        };
        let (verdict, passing) = owned_type(&second.ty)?;
        Ok(Some(Access { function, verdict, passing }))
    }

    /// Defines the query's first part, which takes arguments of the `declared` types. It is a function of
    /// its own, so that no variable of the dispatch hides a name in the author's expression.
    pub fn definition(&self, query: &Label, declared: &[Type], result: &Type) -> TokenStream {
        let Access { function, verdict, .. } = self;
        let (codec, runtime, ident, name) = (codec(), runtime(), first_part(query), &query.name);
        let view = quote!(&::statehouse_guest::typed::View<'_>);
        let arguments: Vec<_> = (0..declared.len()).map(|index| format_ident!("__argument{index}")).collect();
        let check = quote_spanned! {verdict.span()=>
            const _: () = #runtime::check_verdict(<#verdict as #codec::Type>::SHAPE);
        };
        let decision = quote_spanned!(function.span()=> __access(__view, #(#arguments),*));
        quote! {
            #check

            #[allow(non_snake_case, clippy::all, reason = "mirrors the query")]
            impl Machine {
                fn #ident(__view: #view, #(#arguments: #declared),*) -> ::statehouse_guest::Answer {
                    let __access: fn(#view, #(#declared),*) -> _ = #function;
                    #runtime::decide::<#verdict, #result>(__view, #name, #decision)
                }
            }
        }
    }

    /// A statement that binds the verdict, or else returns the answer of the first part. Also returns the
    /// expression that passes the verdict to the query.
    pub fn verdict(&self, query: &Label, arguments: &TokenStream) -> (TokenStream, TokenStream) {
        let (runtime, ident, name, verdict) = (runtime(), first_part(query), &query.name, &self.verdict);
        let statement = quote! {
            let ::core::option::Option::Some(__verdict) = #runtime::verdict::<#verdict>(#name) else {
                return Self::#ident(&#runtime::view(view, store), #arguments);
            };
        };
        (statement, if self.passing == Passing::Owned { quote!(__verdict) } else { quote!(&__verdict) })
    }
}

fn first_part(query: &Label) -> Ident {
    format_ident!("__access_of_{}", query.ident)
}
