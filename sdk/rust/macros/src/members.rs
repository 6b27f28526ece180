//! Names, doc comments and fields: the parts that types and functions have in common.

use heck::ToKebabCase;
use proc_macro2::TokenStream;
use quote::{format_ident, quote, quote_spanned};
use syn::ext::IdentExt;
use syn::spanned::Spanned;
use syn::{Attribute, Error, Expr, Ident, LitStr, Result, Token, Type, parse_quote};

/// The name and the documentation of an item in the interface.
pub struct Label {
    pub ident: Ident,
    pub name: String,
    /// An expression for the doc comment, which may come from a macro such as `include_str!`.
    pub docs: TokenStream,
    /// Whether `#[wit(..)]` has the word that this kind of item may have.
    pub is_marked: bool,
    /// The former names of a field or task, oldest first.
    pub formerly: Vec<String>,
    /// The value of a missing field.
    pub default: Option<Expr>,
}

/// The options of a field of a struct, and of a task's parameter.
pub const FIELD_OPTIONS: &[&str] = &["formerly", "default"];

impl Label {
    /// Reads an item's attributes. `#[wit(..)]` may contain `name` and these options.
    pub fn new(ident: &Ident, attributes: &[Attribute], options: &[&str]) -> Result<Label> {
        let (mut name, mut is_marked) = (ident.unraw().to_string().to_kebab_case(), false);
        let (mut formerly, mut default) = (Vec::new(), None);
        for attribute in attributes.iter().filter(|attribute| attribute.path().is_ident("wit")) {
            attribute.parse_nested_meta(|option| {
                match options.iter().copied().chain(["name"]).find(|known| option.path.is_ident(known)) {
                    Some("name") => name = option.value()?.parse::<LitStr>()?.value(),
                    Some("formerly") => formerly.push(former_name(&option.value()?.parse()?)?),
                    Some("default") if option.input.peek(Token![=]) => {
                        default = Some(option.value()?.parse()?)
                    }
                    Some("default") => default = Some(parse_quote!(::core::default::Default::default())),
                    Some(_) => is_marked = true,
                    None => {
                        let others: String = options.iter().map(|other| format!(" or `{other}`")).collect();
                        return Err(option.error(format!("expected `name = \"..\"`{others}")));
                    }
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
        Ok(Label { ident: ident.clone(), name, docs: docs(attributes), is_marked, formerly, default })
    }

    /// An expression for the `Member` with this label.
    pub fn member(&self, shape: &TokenStream, codec: &TokenStream) -> TokenStream {
        let Label { name, docs, .. } = self;
        quote!(#codec::Member { name: #name, docs: #docs, shape: #shape })
    }
}

/// Reads a former name, as it was in WIT or in Rust.
fn former_name(text: &LitStr) -> Result<String> {
    let name = [text.value(), text.value().to_kebab_case()].into_iter().find(|name| is_name(name));
    name.ok_or_else(|| Error::new(text.span(), "expected a former name, such as \"nick-name\""))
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

/// Refuses two items with the same present or former name in WIT, which ignores case.
pub fn check_unique<'a>(labels: impl IntoIterator<Item = &'a Label>) -> Result<()> {
    let mut seen = std::collections::BTreeMap::new();
    let names =
        |label: &'a Label| label.formerly.iter().chain([&label.name]).map(|name| (&label.ident, name));
    for (ident, name) in labels.into_iter().flat_map(names) {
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

impl Field {
    /// An expression for the default, of the owned type.
    fn default(&self) -> Option<TokenStream> {
        let (ty, default) = (&self.ty, self.label.default.as_ref()?);
        let is_text = matches!(default, Expr::Lit(syn::ExprLit { lit: syn::Lit::Str(_), .. }));
        let conversion = is_text.then(|| quote!(.into()));
        Some(quote_spanned!(default.span()=> ::core::convert::identity::<#ty>(#default #conversion)))
    }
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
        let members = self.fields.iter().map(|Field { label, ty, .. }| {
            let (shape, check) =
                (shape_of(ty, &self.codec), label.default.as_ref().map(|_| quote!(.of_defaulted())));
            label.member(&quote!(#shape #check), &self.codec)
        });
        quote!(&[#(#members),*])
    }

    /// An expression for the slice of `Detail`s.
    pub fn details(&self) -> TokenStream {
        let codec = &self.codec;
        let details = self.fields.iter().map(|field @ Field { label, ty, .. }| {
            let (ident, formerly) = (label.ident.to_string(), &label.formerly);
            let write = |value| quote!(Some(|__to| #codec::Type::write(&#value, __to)));
            let default = field.default().map_or(quote!(None), write);
            quote! {
                #codec::schema::Detail {
                    ident: #ident,
                    formerly: &[#(#formerly),*],
                    default: ::core::option::Option::#default,
                    details: <#ty as #codec::Type>::DETAILS,
                }
            }
        });
        quote!(&[#(#details),*])
    }

    /// The variables that [`read`](Record::read) binds.
    pub fn variables(&self) -> Vec<Ident> {
        (0..self.fields.len()).map(slot).collect()
    }

    /// Statements that read the object from `reader` into the variables. `members` names the fields, and
    /// `expected` describes the object in errors.
    pub fn read(&self, expected: &TokenStream, members: &TokenStream) -> TokenStream {
        let (codec, variables) = (&self.codec, self.variables());
        // Each name has a slot. Those of former names come last, and a newer name wins.
        let mut names: Vec<_> = self.fields.iter().map(|field| (field, &field.label.name)).collect();
        let mut values = Vec::new();
        for (index, (field @ Field { ty, .. }, variable)) in self.fields.iter().zip(&variables).enumerate() {
            let first = names.len();
            names.extend(field.label.formerly.iter().rev().map(|name| (field, name)));
            let former = (first..names.len()).map(slot);
            let found = quote!(#variable #(.or(#former))*);
            values.push(match (field.default(), field.passing) {
                (Some(default), Passing::Text) => quote!(#found.unwrap_or_else(|| #default.into())),
                (Some(default), _) => quote!(#found.unwrap_or_else(|| #default)),
                (None, Passing::Text) => quote!(#found.ok_or_else(|| members[#index].missing())?),
                (None, _) => quote!(members[#index].required::<#ty>(#found)?),
            });
        }
        let slots: Vec<_> = (0..names.len()).map(slot).collect();
        let read_slots = self.read_slots(&names, expected);
        let all = names.iter().map(|(Field { ty, .. }, name)| {
            quote!(#codec::Member { name: #name, docs: "", shape: <#ty as #codec::Type>::SHAPE })
        });
        let members = match names.len() > self.fields.len() {
            true => &quote!(if reader.accepts_former_names() { const { &[#(#all),*] } } else { #members }),
            false => members,
        };
        quote! {
            let members: &[#codec::Member] = #members;
            #(let mut #slots = ::core::option::Option::None;)*
            #read_slots
            #(let #variables = #values;)*
        }
    }

    /// A loop that fills the slot of each name. One round reads all fields that are in the canonical form and
    /// order, by comparing constants. The reader finds any other field, at which the next round begins.
    fn read_slots(&self, names: &[(&Field, &String)], expected: &TokenStream) -> TokenStream {
        let (codec, some) = (&self.codec, quote!(::core::option::Option::Some));
        let reads = names.iter().enumerate().map(|(index, (Field { ty, passing, .. }, name))| {
            let (slot, key) = (slot(index), format!(",\"{name}\":"));
            let read = match passing {
                Passing::Text => quote!(#codec::Reader::text),
                _ => quote!(<#ty as #codec::Type>::read),
            };
            let follows = (1..self.fields.len())
                .contains(&index)
                .then(|| quote!(|| __first < #index && reader.take_exactly(#key)));
            quote! {
                if __first == #index #follows {
                    reader.field(&mut #slot, #read).map_err(|error| error.in_field(#name))?;
                }
            }
        });
        let first_key = names.first().map(|(_, name)| format!("\"{name}\":")).into_iter();
        quote! {
            let mut __next = match reader.begin_record(#expected)? {
                #(true if reader.take_exactly(#first_key) => #some(0),)*
                true => reader.next_field(members, true)?,
                false => ::core::option::Option::None,
            };
            while let #some(__first) = __next {
                #(#reads)*
                __next = reader.next_field(members, false)?;
            }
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

fn slot(index: usize) -> Ident {
    format_ident!("field{index}")
}
