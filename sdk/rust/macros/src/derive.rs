//! Expands `#[derive(Type)]` and `#[derive(Key)]`.
//!
//! The code names everything by absolute paths, because the user's types may be called `Option` or `Result`.

use proc_macro2::{TokenStream, TokenTree};
use quote::{ToTokens, quote};
use syn::{Data, DataEnum, DeriveInput, Error, Fields, FieldsNamed, Ident, Result, Type};

use crate::members::{FIELD_OPTIONS, Field, Label, Passing, Record, check_unique, shape_of};

/// Maximum number of flags in a type, as in WIT.
const FLAGS_MAX: usize = 32;

/// The parts of an implementation of `Type`.
struct Implementation {
    shape: TokenStream,
    details: TokenStream,
    write: TokenStream,
    read: TokenStream,
    /// Further methods.
    methods: TokenStream,
    /// Further items.
    items: TokenStream,
}

impl Implementation {
    fn new(shape: TokenStream, write: TokenStream, read: TokenStream) -> Implementation {
        Implementation { shape, details: quote!(&[]), write, read, methods: quote!(), items: quote!() }
    }
}

/// `codec` is the path of the codec's crate.
pub fn expand(input: &DeriveInput, codec: &TokenStream) -> Result<TokenStream> {
    let ident = &input.ident;
    if !input.generics.params.is_empty() {
        let message = "WIT has no generic types or lifetimes: use concrete, owned types such as `String`";
        return Err(Error::new_spanned(&input.generics, message));
    }
    let has_fields = matches!(&input.data, Data::Struct(data) if matches!(data.fields, Fields::Named(_)));
    let label = Label::new(ident, &input.attrs, if has_fields { &["flags"] } else { &[] })?;
    let Implementation { shape, details, write, read, methods, items } = match &input.data {
        Data::Struct(data) => match check_fields(ident, &data.fields)? {
            Fields::Named(fields) if label.is_marked => {
                flags(&label, &record_of(fields, &[], codec)?, codec)?
            }
            Fields::Named(fields) => record(&label, &record_of(fields, FIELD_OPTIONS, codec)?, codec),
            Fields::Unnamed(fields) => newtype(&fields.unnamed[0].ty, codec),
            Fields::Unit => return Err(Error::new(ident.span(), "a record needs braces: write `{}`")),
        },
        Data::Enum(data) => variant(&label, data, codec)?,
        Data::Union(_) => return Err(Error::new(ident.span(), "WIT has no unions: use an enum")),
    };
    Ok(quote! {
        #[automatically_derived]
        impl #codec::Type for #ident {
            const SHAPE: #codec::Shape = #shape;
            const DETAILS: &'static [#codec::schema::Detail] = #details;

            fn write(&self, to: &mut ::std::vec::Vec<u8>) {
                #write
            }

            fn read(reader: &mut #codec::Reader<'_>) -> ::core::result::Result<Self, #codec::Error> {
                #read
            }

            #methods
        }

        #items
    })
}

/// Refuses several unnamed fields, and a type that contains itself. The compiler finds longer cycles.
fn check_fields<'a>(owner: &Ident, fields: &'a Fields) -> Result<&'a Fields> {
    fn mentions(tokens: TokenStream, owner: &Ident) -> bool {
        let mut is_qualified = false;
        tokens.into_iter().any(|token| {
            let is_colon = matches!(&token, TokenTree::Punct(punct) if punct.as_char() == ':');
            match (token, std::mem::replace(&mut is_qualified, is_colon)) {
                (TokenTree::Ident(ident), false) => ident == *owner || ident == "Self",
                (TokenTree::Group(group), _) => mentions(group.stream(), owner),
                _ => false,
            }
        })
    }
    if matches!(fields, Fields::Unnamed(fields) if fields.unnamed.len() != 1) {
        return Err(Error::new_spanned(
            fields,
            "expected one value: name the fields, or put them in a tuple",
        ));
    }
    match fields.iter().find(|field| mentions(field.ty.to_token_stream(), owner)) {
        Some(field) => Err(Error::new_spanned(
            &field.ty,
            "WIT has no recursive types: keep the inner values in a table, and refer to them by key",
        )),
        None => Ok(fields),
    }
}

fn record_of(fields: &FieldsNamed, options: &[&str], codec: &TokenStream) -> Result<Record> {
    let field = |field: &syn::Field| {
        let label = Label::new(field.ident.as_ref().expect("the fields are named"), &field.attrs, options)?;
        Ok(Field { label, ty: field.ty.clone(), passing: Passing::Owned })
    };
    Record::new(fields.named.iter().map(field).collect::<Result<_>>()?, codec)
}

fn idents(record: &Record) -> Vec<&Ident> {
    record.fields.iter().map(|field| &field.label.ident).collect()
}

/// An expression for the shape of a named type.
fn named(
    name: &str,
    label: &Label,
    kind: TokenStream,
    members: TokenStream,
    codec: &TokenStream,
) -> TokenStream {
    let docs = &label.docs;
    quote! {
        #codec::Shape::Named(&#codec::Definition {
            name: #name,
            docs: #docs,
            kind: #codec::Kind::#kind,
            members: #members,
        })
    }
}

fn record(label: &Label, record: &Record, codec: &TokenStream) -> Implementation {
    let (idents, variables) = (idents(record), record.variables());
    let write = record.write(idents.iter().map(|ident| quote!(&self.#ident)));
    let shape = quote!(<Self as #codec::Type>::SHAPE);
    let read = record.read(&quote!(&#shape), &quote!(#shape.members()));
    let implementation = Implementation::new(
        named(&label.name, label, quote!(Record), record.members(), codec),
        quote!(#codec::Object::write(to, #write)),
        quote!(#read ::core::result::Result::Ok(Self { #(#idents: #variables),* })),
    );
    Implementation { details: record.details(), ..implementation }
}

fn flags(label: &Label, record: &Record, codec: &TokenStream) -> Result<Implementation> {
    let (idents, variables, count) = (idents(record), record.variables(), record.fields.len());
    if !(1..=FLAGS_MAX).contains(&count) {
        return Err(Error::new(
            label.ident.span(),
            format!("expected 1 to {FLAGS_MAX} flags, found {count}"),
        ));
    }
    if let Some(field) = record.fields.iter().find(|field| field.ty.to_token_stream().to_string() != "bool") {
        return Err(Error::new_spanned(&field.ty, "a flag must be a `bool`"));
    }
    let members = record.fields.iter().map(|field| field.label.member(&quote!(#codec::Shape::Unit), codec));
    Ok(Implementation::new(
        named(&label.name, label, quote!(Flags), quote!(&[#(#members),*]), codec),
        quote!(#codec::write_flags(&<Self as #codec::Type>::SHAPE, &[#(self.#idents),*], to)),
        quote! {
            let mut flags = [false; #count];
            reader.flags(&<Self as #codec::Type>::SHAPE, &mut flags)?;
            let [#(#variables),*] = flags;
            ::core::result::Result::Ok(Self { #(#idents: #variables),* })
        },
    ))
}

fn newtype(ty: &Type, codec: &TokenStream) -> Implementation {
    let inner = quote!(<#ty as #codec::Type>);
    let methods = quote! {
        fn write_sortable(&self, to: &mut ::std::vec::Vec<u8>) {
            #inner::write_sortable(&self.0, to)
        }

        fn absent() -> ::core::option::Option<Self> {
            #inner::absent().map(Self)
        }

        fn is_absent(&self) -> bool {
            #inner::is_absent(&self.0)
        }

        fn write_list<'a>(
            list: impl ::core::iter::Iterator<Item = &'a Self>,
            to: &mut ::std::vec::Vec<u8>,
        ) {
            #inner::write_list(list.map(|element| &element.0), to)
        }

        fn read_list(
            reader: &mut #codec::Reader<'_>,
        ) -> ::core::result::Result<::std::vec::Vec<Self>, #codec::Error> {
            #inner::read_list(reader).map(|list| list.into_iter().map(Self).collect())
        }

        fn to_outcome(&self) -> ::core::result::Result<::std::vec::Vec<u8>, ::std::vec::Vec<u8>> {
            #inner::to_outcome(&self.0)
        }
    };
    let (write, read) = (quote!(#inner::write(&self.0, to)), quote!(#inner::read(reader).map(Self)));
    Implementation {
        methods,
        details: quote!(#inner::DETAILS),
        ..Implementation::new(quote!(#inner::SHAPE), write, read)
    }
}

/// The code for one case of an enum.
struct Case {
    label: Label,
    shape: TokenStream,
    details: TokenStream,
    /// An arm of `match self`.
    write: TokenStream,
    /// An expression for the `Result` of reading the case's value.
    read: TokenStream,
}

fn case(owner: &Label, index: usize, label: Label, fields: &Fields, codec: &TokenStream) -> Result<Case> {
    let Label { ident, name, .. } = &label;
    let with_value = |value| quote!(#codec::Object::write(to, |case| { let to = case.key(#name); #value }));
    let (shape, details, write, read) = match check_fields(&owner.ident, fields)? {
        Fields::Unit => {
            let json = format!("\"{name}\"");
            let read = quote!(::core::result::Result::Ok(Self::#ident));
            (
                quote!(#codec::Shape::Unit),
                quote!(&[]),
                quote!(Self::#ident => to.extend_from_slice(#json.as_bytes())),
                read,
            )
        }
        Fields::Unnamed(fields) => {
            let ty = &fields.unnamed[0].ty;
            let write = with_value(quote!(<#ty as #codec::Type>::write(value, to)));
            let read = quote!(<#ty as #codec::Type>::read(reader).map(Self::#ident));
            (
                shape_of(ty, codec),
                quote!(<#ty as #codec::Type>::DETAILS),
                quote!(Self::#ident(value) => #write),
                read,
            )
        }
        Fields::Named(fields) => {
            let record = record_of(fields, FIELD_OPTIONS, codec)?;
            let (idents, variables) = (idents(&record), record.variables());
            let value = quote!(Self::#ident { #(#idents: #variables),* });
            let write = record.write(variables.iter().map(ToTokens::to_token_stream));
            let write = with_value(quote!(#codec::Object::write(to, #write)));
            let shape = quote!(<Self as #codec::Type>::SHAPE.members()[#index].shape);
            let read = record.read(&quote!(&#shape), &quote!(#shape.members()));
            let name = format!("{}-{name}", owner.name);
            let shape = named(&name, &label, quote!(Record), record.members(), codec);
            (
                shape,
                record.details(),
                quote!(#value => #write),
                quote!({ #read ::core::result::Result::Ok(#value) }),
            )
        }
    };
    Ok(Case { label, shape, details, write, read })
}

fn variant(label: &Label, data: &DataEnum, codec: &TokenStream) -> Result<Implementation> {
    let (mut cases, mut unknown, mut kind) = (Vec::new(), None, quote!(Enum));
    for variant in &data.variants {
        let case_label = Label::new(&variant.ident, &variant.attrs, &["unknown"])?;
        if !case_label.is_marked {
            cases.push(case(label, cases.len(), case_label, &variant.fields, codec)?);
            kind = if matches!(variant.fields, Fields::Unit) { kind } else { quote!(Variant) };
        } else if unknown.replace(&variant.ident).is_some() || !matches!(variant.fields, Fields::Unnamed(_)) {
            let message = "an enum may have one variant of the form `#[wit(unknown)] Name(UnknownCase)`";
            return Err(Error::new_spanned(variant, message));
        }
    }
    if cases.is_empty() {
        return Err(Error::new(label.ident.span(), "an enum needs at least one case"));
    }
    check_unique(cases.iter().map(|case| &case.label))?;
    let members = cases.iter().map(|case| case.label.member(&case.shape, codec));
    let (writes, reads) = (cases.iter().map(|case| &case.write), cases.iter().map(|case| &case.read));
    let (idents, names) = (cases.iter().map(|c| &c.label.ident), cases.iter().map(|c| &c.label.name));
    let (owner, indexes, others) = (&label.ident, 0..cases.len(), Vec::from_iter(unknown));
    let unknown = match unknown {
        Some(ident) => quote!(::core::option::Option::Some(Self::#ident)),
        None => quote!(::core::option::Option::None),
    };
    let items = quote! {
        #[automatically_derived]
        impl #codec::Variant for #owner {
            fn case_name(&self) -> &str {
                match self {
                    #(Self::#idents { .. } => #names,)*
                    #(Self::#others(case) => case.name(),)*
                }
            }
        }
    };
    let write =
        quote!(match self { #(#writes,)* #(Self::#others(case) => to.extend(case.json().bytes()),)* });
    let read = quote! {
        reader.variant(&<Self as #codec::Type>::SHAPE, #unknown, |reader, index| match index {
            #(#indexes => #reads,)*
            _ => ::core::unreachable!(),
        })
    };
    let shape = named(&label.name, label, kind, quote!(&[#(#members),*]), codec);
    let details = cases.iter().map(|case| &case.details);
    let details = quote!(&[#(#codec::schema::Detail::of(#details)),*]);
    let methods = quote! {
        fn write_sortable(&self, to: &mut ::std::vec::Vec<u8>) {
            #codec::sortable::write_bytes(#codec::Variant::case_name(self).as_bytes(), to)
        }
    };
    Ok(Implementation { details, methods, items, ..Implementation::new(shape, write, read) })
}

/// Implements `Key` for an enum without values, or for a struct around a key.
pub fn key(input: &DeriveInput) -> Result<TokenStream> {
    let (ident, typed) = (&input.ident, quote!(::statehouse_guest::typed));
    let (write, read) = match &input.data {
        Data::Enum(data) if data.variants.iter().all(|case| matches!(case.fields, Fields::Unit)) => {
            (quote!(#typed::Type::write_sortable(self, to)), quote!(#typed::runtime::read_case(bytes)))
        }
        Data::Struct(syn::DataStruct { fields: Fields::Unnamed(fields), .. })
            if fields.unnamed.len() == 1 =>
        {
            let ty = &fields.unnamed[0].ty;
            (
                quote!(#typed::AsKey::<#ty>::write_key(&self.0, to)),
                quote!(#typed::Key::read_key(bytes).map(Self)),
            )
        }
        _ => {
            let message = "a key is an enum without values, or a struct with one unnamed field: use a tuple";
            return Err(Error::new(ident.span(), message));
        }
    };
    Ok(quote! {
        #[automatically_derived]
        impl #typed::AsKey<#ident> for #ident {
            fn write_key(&self, to: &mut ::std::vec::Vec<u8>) {
                #write
            }
        }

        #[automatically_derived]
        impl #typed::Key for #ident {
            ::statehouse_guest::key_is_type!();

            fn read_key(bytes: &mut &[u8]) -> ::core::option::Option<Self> {
                #read
            }
        }
    })
}
