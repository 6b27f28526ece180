//! Names, doc comments and fields: the parts that types and functions have in common.

use heck::ToKebabCase;
use proc_macro2::TokenStream;
use quote::{format_ident, quote, quote_spanned};
use syn::ext::IdentExt;
use syn::spanned::Spanned;
use syn::{Attribute, Error, Expr, Ident, LitStr, Result, Type};

/// The name and the documentation of an item in the interface.
pub struct Label {
    pub ident: Ident,
    pub name: String,
    /// An expression for the doc comment, which may come from a macro such as `include_str!`.
    pub docs: TokenStream,
    /// Whether `#[wit(..)]` has the word that this kind of item may have.
    pub is_marked: bool,
}

impl Label {
    /// Reads an item's attributes. `#[wit(..)]` may contain `name` and the word `mark`.
    pub fn new(ident: &Ident, attributes: &[Attribute], mark: Option<&str>) -> Result<Label> {
        let (mut name, mut is_marked) = (ident.unraw().to_string().to_kebab_case(), false);
        for attribute in attributes.iter().filter(|attribute| attribute.path().is_ident("wit")) {
            attribute.parse_nested_meta(|option| {
                if option.path.is_ident("name") {
                    name = option.value()?.parse::<LitStr>()?.value();
                } else if mark.is_some_and(|mark| option.path.is_ident(mark)) {
                    is_marked = true;
                } else {
                    let other = mark.map(|mark| format!(" or `{mark}`")).unwrap_or_default();
                    return Err(option.error(format!("expected `name = \"..\"`{other}")));
                }
                Ok(())
            })?;
        }
        if !is_name(&name) {
            let message = format!(
                "{name:?} is not a name in WIT, which has words of ASCII letters and digits, joined by `-` \
                 and beginning with a letter: choose one with `#[wit(name = \"..\")]`"
            );
            return Err(Error::new(ident.span(), message));
        }
        Ok(Label { ident: ident.clone(), name, docs: docs(attributes), is_marked })
    }

    /// An expression for the `Member` with this label.
    pub fn member(&self, shape: &TokenStream, codec: &TokenStream) -> TokenStream {
        let Label { name, docs, .. } = self;
        quote!(#codec::Member { name: #name, docs: #docs, shape: #shape })
    }
}

pub fn docs(attributes: &[Attribute]) -> TokenStream {
    let docs = attributes.iter().filter(|attribute| attribute.path().is_ident("doc"));
    let lines: Vec<&Expr> = docs.filter_map(|doc| Some(&doc.meta.require_name_value().ok()?.value)).collect();
    quote!(::core::concat!(#(#lines, "\n"),*))
}

pub fn is_name(name: &str) -> bool {
    let is_word = |word: &str| {
        let has = |test: fn(&u8) -> bool| word.as_bytes().iter().any(test);
        let is_mixed = has(u8::is_ascii_lowercase) && has(u8::is_ascii_uppercase);
        !word.is_empty() && !is_mixed && !has(|byte| !byte.is_ascii_alphanumeric())
    };
    name.starts_with(|first: char| first.is_ascii_alphabetic()) && name.split('-').all(is_word)
}

/// Refuses two items with the same name in WIT, which ignores case.
pub fn check_unique<'a>(labels: impl IntoIterator<Item = &'a Label>) -> Result<()> {
    let mut seen = std::collections::BTreeMap::new();
    for Label { ident, name, .. } in labels {
        if let Some(first) = seen.insert(name.to_ascii_lowercase(), ident) {
            let message = format!("`{first}` and `{ident}` are both called `{name}` in WIT: rename one");
            return Err(Error::new(ident.span(), message));
        }
    }
    Ok(())
}

/// An expression for the shape of a type that must have a value.
pub fn shape_of(ty: &Type, codec: &TokenStream) -> TokenStream {
    quote_spanned!(ty.span()=> <#ty as #codec::Type>::SHAPE.of_value())
}

/// How a function takes a parameter.
#[derive(Clone, Copy, PartialEq)]
pub enum Passing {
    Owned,
    /// `&T`.
    Reference,
    /// `&str`, which borrows from the JSON.
    Text,
    /// `&[T]`.
    Slice,
}

/// A field of a struct, or a parameter.
pub struct Field {
    pub label: Label,
    /// The owned type.
    pub ty: Type,
    pub passing: Passing,
}

/// The fields of a JSON object, and the code that reads and writes them.
pub struct Record {
    pub fields: Vec<Field>,
    codec: TokenStream,
}

impl Record {
    pub fn new(fields: Vec<Field>, codec: &TokenStream) -> Result<Record> {
        check_unique(fields.iter().map(|field| &field.label))?;
        Ok(Record { fields, codec: codec.clone() })
    }

    /// An expression for the slice of `Member`s.
    pub fn members(&self) -> TokenStream {
        let member = |field: &Field| field.label.member(&shape_of(&field.ty, &self.codec), &self.codec);
        let members = self.fields.iter().map(member);
        quote!(&[#(#members),*])
    }

    /// The variables that [`read`](Record::read) binds.
    pub fn variables(&self) -> Vec<Ident> {
        (0..self.fields.len()).map(|index| format_ident!("field{index}")).collect()
    }

    /// Statements that read the object from `reader` into the variables. `members` names the fields, and
    /// `expected` describes the object in errors.
    pub fn read(&self, expected: &TokenStream, members: &TokenStream) -> TokenStream {
        self.read_with(members, |read| quote!(reader.record(#expected, members, &mut #read)))
    }

    /// Like [`read`](Record::read), for the arguments of a function, which every call reads.
    pub fn read_arguments(&self, members: &TokenStream) -> TokenStream {
        self.read_with(
            members,
            |read| quote!(reader.inlined_record(&"an object of arguments", members, #[inline(always)] #read)),
        )
    }

    /// `call` passes the closure that reads one field to a method of the reader.
    fn read_with(&self, members: &TokenStream, call: impl FnOnce(TokenStream) -> TokenStream) -> TokenStream {
        let (codec, variables) = (&self.codec, self.variables());
        let (mut arms, mut values) = (Vec::new(), Vec::new());
        for (index, (Field { ty, passing, .. }, variable)) in self.fields.iter().zip(&variables).enumerate() {
            if *passing == Passing::Text {
                arms.push(quote!(#index => reader.field(&mut #variable, #codec::Reader::text)));
                values.push(quote!(#variable.ok_or_else(|| members[#index].missing())?));
            } else {
                arms.push(quote!(#index => reader.field(&mut #variable, <#ty as #codec::Type>::read)));
                values.push(quote!(members[#index].required::<#ty>(#variable)?));
            }
        }
        let call = call(quote!(|reader, index| match index {
            #(#arms,)*
            _ => ::core::unreachable!(),
        }));
        quote! {
            let members = #members;
            #(let mut #variables = ::core::option::Option::None;)*
            #call?;
            #(let #variables = #values;)*
        }
    }

    /// A closure that adds the fields to an `Object`. `references` refer to their values.
    pub fn write(&self, references: impl IntoIterator<Item = TokenStream>) -> TokenStream {
        let writes = self.fields.iter().zip(references).map(|(Field { label, ty, passing }, value)| {
            let name = &label.name;
            match passing {
                Passing::Owned | Passing::Reference => quote!(__object.field::<#ty>(#name, #value)),
                Passing::Text => quote!(__object.text(#name, #value)),
                Passing::Slice => quote!(__object.list(#name, #value)),
            }
        });
        quote!(|__object| { #(#writes;)* })
    }
}
