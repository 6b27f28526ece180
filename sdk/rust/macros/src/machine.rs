//! Expands `#[machine]`: adds the interface, the dispatch and a test host to a module.

use proc_macro2::{Span, TokenStream};
use quote::{ToTokens, format_ident, quote, quote_spanned};
use syn::parse::{Parse, Parser};
use syn::spanned::Spanned;
use syn::{
    Error, FnArg, GenericArgument, Item, ItemFn, ItemMod, LitStr, Pat, PathArguments, Result, ReturnType,
    Signature, Type, parse_quote,
};

use crate::access::Access;
use crate::discovery::{Discovery, discover};
use crate::members::{FIELD_OPTIONS, Field, Label, Passing, Record, check_unique, docs, is_name};
use crate::{atomic, lost_changes, overwrites, tables};

/// The purposes of a machine's functions.
#[derive(Clone, Copy, PartialEq)]
enum Role {
    Command,
    Task,
    Query,
    Init,
    Upgrade,
    LeaseEnded,
}

impl Role {
    /// Whether the host calls the function for its role, and not by its name.
    fn is_hook(self) -> bool {
        matches!(self, Role::Init | Role::Upgrade | Role::LeaseEnded)
    }
}

const ATTRIBUTES: [(&str, Role); 6] = [
    ("command", Role::Command),
    ("task", Role::Task),
    ("query", Role::Query),
    ("init", Role::Init),
    ("upgrade", Role::Upgrade),
    ("lease_ended", Role::LeaseEnded),
];

/// The methods of every test host. A function with such a name gets a method with a trailing `_`.
const TEST_METHODS: [&str; 7] =
    ["new", "create", "upgrade_from", "from_replay", "events", "keyed_events", "view"];

/// The functions of every `Machine`. A command or task with such a name gets a function with a trailing `_`.
const MACHINE_FUNCTIONS: [&str; 6] = ["interface", "created", "upgraded", "command", "query", "lease_ended"];

/// A function with one of the attributes.
struct Function {
    role: Role,
    label: Label,
    /// The `E` of `&Context<E>`.
    event: Option<Type>,
    access: Option<Access>,
    arguments: Arguments,
    result: Type,
}

/// The parameters that a function's callers fill.
pub struct Arguments {
    record: Record,
    /// The parameters' types as declared.
    declared: Vec<Type>,
}

pub fn codec() -> TokenStream {
    quote!(::statehouse_guest::typed::codec)
}

pub fn runtime() -> TokenStream {
    quote!(::statehouse_guest::typed::runtime)
}

pub fn expand(options: TokenStream, module: TokenStream) -> Result<TokenStream> {
    const USAGE: &str = "`#[machine]` belongs on a module with a body: `#[machine] mod bank { .. }`";
    let (package, listed) = parse_options(options)?;
    let Item::Mod(mut module @ ItemMod { content: Some(_), .. }) = syn::parse2(module)? else {
        return Err(Error::new(Span::call_site(), USAGE));
    };
    let docs = docs(&module.attrs);
    let (_, items) = module.content.as_mut().expect("the pattern checks it");
    let discovery = discover(&module.ident, items, &listed);
    let (mut functions, mut marked, mut errors) = (Vec::new(), Vec::new(), Vec::new());
    for item in items.iter_mut() {
        let taken = match item {
            Item::Fn(item) => Function::take(item).map(|function| functions.extend(function)),
            Item::Const(item) => tables::take(item).map(|table| marked.extend(table)),
            _ => Ok(()),
        };
        errors.extend(taken.err());
    }
    errors.extend(check(&functions).err());
    if marked.iter().any(|table| table.has_unique_index) {
        // Ignoring the result of `try_set` would lose a write.
        module.attrs.insert(0, parse_quote!(#[deny(unused_must_use)]));
    }
    if cfg!(feature = "strict") {
        for item in functions_in(items) {
            let has_role = functions.iter().any(|function| function.label.ident == item.sig.ident);
            let Some(context) = lost_changes::context_of(item) else { continue };
            errors.extend(lost_changes::check(item, context.clone(), has_role));
            overwrites::guard(item, context);
        }
    }
    make_atomic(items, &functions);
    // The functions stay in any case, so that the compiler and editors go on checking them.
    items.push(Item::Verbatim(if errors.is_empty() {
        let interface = interface(&package, &docs, &functions, &discovery, &marked);
        let dispatch = dispatch(&functions, &marked, !discovery.candidates.is_empty());
        [interface, calls(&functions), access_functions(&functions), dispatch, test_host(&functions)]
            .into_iter()
            .collect()
    } else {
        errors.iter().map(Error::to_compile_error).collect()
    }));
    Ok(module.into_token_stream())
}

fn functions_in(items: &mut [Item]) -> impl Iterator<Item = &mut ItemFn> {
    items.iter_mut().filter_map(|item| if let Item::Fn(function) = item { Some(function) } else { None })
}

/// Wraps each function that can change the machine. A `const fn` cannot.
fn make_atomic(items: &mut [Item], functions: &[Function]) {
    let writes = |item: &&mut ItemFn| {
        let mut writers = functions.iter().filter(|function| function.role != Role::Query);
        item.sig.constness.is_none() && writers.any(|function| function.label.ident == item.sig.ident)
    };
    let wrapped: Vec<_> = functions_in(items).filter(writes).map(|item| item.sig.ident.clone()).collect();
    functions_in(items).filter(writes).for_each(|item| atomic::wrap(item, &wrapped));
}

/// Returns the package, and the listed tables.
fn parse_options(options: TokenStream) -> Result<(String, Vec<syn::Expr>)> {
    let (mut package, mut listed) = ("local:machine".to_owned(), Vec::new());
    let parser = syn::meta::parser(|option| {
        if option.path.is_ident("tables") {
            let tables;
            syn::parenthesized!(tables in option.input);
            listed.extend(tables.parse_terminated(syn::Expr::parse, syn::Token![,])?);
            return Ok(());
        } else if !option.path.is_ident("package") {
            return Err(option.error("expected `package = \"namespace:name\"` or `tables(PATH, ..)`"));
        }
        let text: LitStr = option.value()?.parse()?;
        package = text.value();
        match package.split_once(':') {
            Some((namespace, name)) if is_name(namespace) && is_name(name) => Ok(()),
            _ => Err(Error::new(text.span(), "expected two names in kebab-case, such as \"example:bank\"")),
        }
    });
    parser.parse2(options)?;
    Ok((package, listed))
}

fn check(functions: &[Function]) -> Result<()> {
    let callable = functions.iter().filter(|function| !function.role.is_hook());
    check_unique(callable.map(|function| &function.label))?;
    for (attribute, role) in ATTRIBUTES.iter().filter(|(_, role)| role.is_hook()) {
        if let Some(second) = with_role(functions, *role).nth(1) {
            let message = format!("a machine can have only one `#[{attribute}]` function");
            return Err(Error::new(second.label.ident.span(), message));
        }
    }
    Ok(())
}

fn with_role(functions: &[Function], role: Role) -> impl Iterator<Item = &Function> {
    functions.iter().filter(move |function| function.role == role)
}

/// The machine's type of events. Using it for every context lets the compiler check that they agree.
fn event_type(functions: &[Function]) -> TokenStream {
    let declared = functions.iter().find_map(|function| function.event.as_ref());
    declared.map_or(quote!(::statehouse_guest::typed::NoEvents), ToTokens::to_token_stream)
}

impl Function {
    /// Reads a function, and removes this macro's attributes from it. `None` if it has no role.
    fn take(item: &mut ItemFn) -> Result<Option<Function>> {
        let role_of = |attribute: &syn::Attribute| {
            ATTRIBUTES.into_iter().find(|(name, _)| attribute.path().is_ident(name)).map(|(_, role)| role)
        };
        let original = item.clone();
        let marks: Vec<_> = original.attrs.iter().filter(|attribute| role_of(attribute).is_some()).collect();
        let Some(role) = marks.first().and_then(|mark| role_of(mark)) else { return Ok(None) };
        item.attrs.retain(|attribute| role_of(attribute).is_none() && !attribute.path().is_ident("wit"));
        for input in &mut item.sig.inputs {
            if let FnArg::Typed(input) = input {
                input.attrs.retain(|attribute| !attribute.path().is_ident("wit"));
            }
        }
        if let Some(second) = marks.get(1) {
            return Err(Error::new_spanned(second, "a function can have only one of these attributes"));
        }
        let access = Access::parse(marks[0], &original.sig)?;
        let options: &[&str] = if role == Role::Task { &["formerly"] } else { &[] };
        let label = Label::new(&original.sig.ident, &original.attrs, options)?;
        Function::new(role, label, access, &original.sig).map(Some)
    }

    fn new(role: Role, label: Label, access: Option<Access>, signature: &Signature) -> Result<Function> {
        check_signature(signature)?;
        let event = context_event(role, access.is_some(), signature)?;
        if role == Role::LeaseEnded && signature.inputs.len() != 2 {
            let message = "expected the parameters `(ctx: &Context, lease: EndedLease)`";
            return Err(Error::new(signature.paren_token.span.join(), message));
        }
        let given = if access.is_some() { 2 } else { 1 };
        let inputs = signature.inputs.iter().skip(given).filter(|_| role != Role::LeaseEnded);
        Ok(Function {
            role,
            label,
            event,
            access,
            arguments: Arguments::new(inputs, if role == Role::Task { FIELD_OPTIONS } else { &[] })?,
            result: result_type(signature),
        })
    }

    /// An expression for the function's description.
    fn description(&self) -> TokenStream {
        let (codec, runtime, result) = (codec(), runtime(), &self.result);
        let (docs, parameters) = (&self.label.docs, self.arguments.record.members());
        let name = match self.role {
            Role::Init => "init",
            Role::Upgrade => "upgrade",
            _ => &self.label.name,
        };
        quote! {
            #runtime::Function {
                name: #name,
                docs: #docs,
                parameters: #parameters,
                result: <#result as #codec::Type>::SHAPE,
            }
        }
    }

    /// The end of a block that calls the function and returns its `Answer`.
    fn call(&self, event: &TokenStream, arguments: &TokenStream) -> TokenStream {
        let (runtime, ident, result) = (runtime(), &self.label.ident, &self.result);
        let context = match (self.role, &self.event) {
            (Role::Query, _) if self.access.is_some() => quote!(#runtime::shared_view(view, store)),
            (Role::Query, _) => quote!(#runtime::view(view, store)),
            (_, Some(_)) => quote!(#runtime::context::<#event>(&__journal)),
            (_, None) => quote!(#runtime::context::<::statehouse_guest::typed::NoEvents>(&__journal)),
        };
        let variable = quote!(__context);
        let first = quote_spanned!(self.event.as_ref().map_or(ident.span(), Spanned::span)=> &#variable);
        let answer = if self.role.is_hook() { quote!(hook_answer) } else { quote!(answer) };
        let answer = quote!({
            let #variable = #context;
            let __result = self::#ident(#first, #arguments);
            #runtime::check_refusal(&#variable)?;
            #runtime::#answer::<#result>(&__result)
        });
        if self.role == Role::Query {
            return answer;
        }
        quote! {
            let __journal = #runtime::Journal::new(change, store, Self::INTERFACE.indexed);
            let __answer = #answer;
            __journal.finish(&__answer);
            __answer
        }
    }

    /// A block that reads the arguments from `call`, and calls the function.
    fn read_and_call(&self, event: &TokenStream) -> TokenStream {
        let record = &self.arguments.record;
        let variables = record.variables();
        let read = record.read(&quote!(&"an object of arguments"), &quote!(members));
        let arguments = record.fields.iter().zip(&variables).map(|(field, variable)| {
            if field.passing == Passing::Owned { quote!(#variable) } else { quote!(&#variable) }
        });
        let arguments = quote!(#(#arguments),*);
        let call = match &self.access {
            Some(access) => {
                let (statement, verdict) = access.verdict(&self.label, &arguments);
                let call = self.call(event, &quote!(#verdict, #arguments));
                quote!(#statement #call)
            }
            None => self.call(event, &arguments),
        };
        quote!({
            let (#(#variables,)*) = call.arguments(|reader, members| {
                #read
                ::core::result::Result::Ok((#(#variables,)*))
            })?;
            #call
        })
    }
}

impl Arguments {
    pub fn new<'a>(inputs: impl Iterator<Item = &'a FnArg>, options: &[&str]) -> Result<Arguments> {
        let (fields, declared) = inputs.map(|input| parameter(input, options)).collect::<Result<_>>()?;
        Ok(Arguments { record: Record::new(fields, &codec())?, declared })
    }

    /// The parameters for a function that encodes a call, and the closure that writes them.
    pub fn writer(&self) -> (TokenStream, TokenStream) {
        let (fields, declared) = (&self.record.fields, &self.declared);
        let idents = fields.iter().map(|field| &field.label.ident);
        let references =
            fields.iter().map(
                |Field { label: Label { ident, .. }, passing, .. }| {
                    if *passing == Passing::Owned { quote!(&#ident) } else { quote!(#ident) }
                },
            );
        (quote!(#(#idents: #declared),*), self.record.write(references))
    }
}

pub fn check_signature(signature: &Signature) -> Result<()> {
    if let Some(keyword) = signature.asyncness {
        return Err(Error::new(keyword.span, "a machine never waits: remove `async`"));
    } else if !signature.generics.params.is_empty() {
        return Err(Error::new_spanned(&signature.generics, "a machine's functions cannot be generic"));
    }
    Ok(())
}

pub fn result_type(signature: &Signature) -> Type {
    match &signature.output {
        ReturnType::Default => parse_quote!(()),
        ReturnType::Type(_, ty) => (**ty).clone(),
    }
}

/// Checks the first parameter, and returns the `E` of `&Context<E>`.
fn context_event(role: Role, has_access: bool, signature: &Signature) -> Result<Option<Type>> {
    let (expected, message) = match role {
        Role::Query if has_access => (
            "SharedView",
            "the first parameter of a query with an access function must be `&SharedView`, which has no \
             caller: return the user, role or claim that the query needs from the access function",
        ),
        Role::Query => ("View", "the first parameter of a query must be `&View`: a query cannot write"),
        _ => ("Context", "the first parameter must be `&Context`, or `&Context<Event>` to emit events"),
    };
    let first = signature.inputs.first();
    if let Some(FnArg::Typed(first)) = first
        && let Type::Reference(reference) = ungrouped(&first.ty)
        && reference.mutability.is_none()
        && let Type::Path(path) = ungrouped(&reference.elem)
        && let Some(last) = path.path.segments.last()
    {
        // Otherwise a forgotten access function would let clients pass the verdict as an argument.
        if expected == "View" && last.ident == "SharedView" {
            let message = "this query takes a `&SharedView`, but has no access function: write \
                           `#[query(access = FUNCTION)]`, or take a `&View`";
            return Err(Error::new_spanned(first, message));
        } else if last.ident != expected {
            return Err(Error::new_spanned(first, message));
        }
        let PathArguments::AngleBracketed(generics) = &last.arguments else { return Ok(None) };
        return Ok(generics.args.iter().find_map(|argument| match argument {
            GenericArgument::Type(event) => Some(event.clone()),
            _ => None,
        }));
    }
    Err(first.map_or(Error::new(signature.ident.span(), message), |first| Error::new_spanned(first, message)))
}

/// Removes the invisible group around a type that a `macro_rules!` macro has passed on.
fn ungrouped(ty: &Type) -> &Type {
    match ty {
        Type::Group(group) => ungrouped(&group.elem),
        ty => ty,
    }
}

/// Reads a parameter. Also returns its type as declared.
fn parameter(input: &FnArg, options: &[&str]) -> Result<(Field, Type)> {
    let unnamed =
        || Error::new_spanned(input, "this parameter needs a plain name, which callers use in JSON");
    let FnArg::Typed(input) = input else { return Err(unnamed()) };
    let Pat::Ident(pattern) = &*input.pat else { return Err(unnamed()) };
    let (ty, passing) = owned_type(&input.ty)?;
    Ok((
        Field { label: Label::new(&pattern.ident, &input.attrs, options)?, ty, passing },
        (*input.ty).clone(),
    ))
}

/// The type that is decoded for a parameter, and the way in which the function takes it.
pub fn owned_type(declared: &Type) -> Result<(Type, Passing)> {
    Ok(match ungrouped(declared) {
        Type::Reference(reference) if reference.mutability.is_some() => {
            return Err(Error::new_spanned(reference, "take this argument by value or by `&`"));
        }
        Type::Reference(reference) => match ungrouped(&reference.elem) {
            Type::Path(path) if path.path.is_ident("str") => {
                (parse_quote!(::std::string::String), Passing::Text)
            }
            Type::Slice(syn::TypeSlice { elem, .. }) => {
                (parse_quote!(::std::vec::Vec<#elem>), Passing::Slice)
            }
            ty => (ty.clone(), Passing::Reference),
        },
        ty => (ty.clone(), Passing::Owned),
    })
}

/// Defines `Machine` and its description.
fn interface(
    package: &str,
    docs: &TokenStream,
    functions: &[Function],
    Discovery { candidates, warnings }: &Discovery,
    marked: &[tables::Marked],
) -> TokenStream {
    let (codec, runtime, event) = (codec(), runtime(), event_type(functions));
    let [commands, queries, init, upgrade] = [Role::Command, Role::Query, Role::Init, Role::Upgrade]
        .map(|role| with_role(functions, role).map(Function::description).collect::<Vec<_>>());
    let tasks = with_role(functions, Role::Task).map(|task| {
        let (function, formerly) = (task.description(), &task.label.formerly);
        let details = task.arguments.record.details();
        quote!(#runtime::Task { function: #function, formerly: &[#(#formerly),*], details: #details })
    });
    let indexed = tables::indexed(marked);
    quote! {
        #warnings

        /// The machine that the component exports.
        pub struct Machine;

        impl Machine {
            const INTERFACE: &'static #runtime::Interface = &#runtime::Interface {
                package: #package,
                docs: #docs,
                commands: &[#(#commands),*],
                queries: &[#(#queries),*],
                hooks: &[#(#init,)* #(#upgrade,)*],
                tasks: &[#(#tasks),*],
                indexed: #indexed,
                event: <#event as #codec::Type>::SHAPE,
                tables: || {
                    #[allow(unused_imports, reason = "only constants of other types need it")]
                    use #runtime::NoTable as _;
                    ::std::vec![#(#candidates),*]
                },
            };

            /// The machine's interface, as WIT.
            #[allow(dead_code, reason = "only tests need it")]
            pub fn interface() -> ::std::string::String {
                Self::INTERFACE.to_wit()
            }
        }

        ::statehouse_guest::stored!(Machine);
    }
}

/// Gives `Machine` a function for each command and task, which encodes it for a timer or a reply.
fn calls(functions: &[Function]) -> TokenStream {
    let calls = with_role(functions, Role::Command).chain(with_role(functions, Role::Task)).map(|function| {
        let Label { ident, name, .. } = &function.label;
        let is_taken = MACHINE_FUNCTIONS.iter().any(|taken| ident == taken);
        let ident = if is_taken { format_ident!("{ident}_") } else { ident.clone() };
        let (runtime, (parameters, write)) = (runtime(), function.arguments.writer());
        let docs = format!("A call of `{name}`, for a timer or a reply.");
        quote! {
            #[doc = #docs]
            pub fn #ident(#parameters) -> ::statehouse_guest::typed::Call {
                #runtime::own_call(#name, #write)
            }
        }
    });
    quote! {
        #[allow(dead_code, private_interfaces, clippy::all, reason = "mirrors the machine's functions")]
        impl Machine {
            #(#calls)*
        }
    }
}

/// Defines the first part of each query that has an access function.
fn access_functions(functions: &[Function]) -> TokenStream {
    let definition = |Function { access, label, arguments, result, .. }: &Function| {
        Some(access.as_ref()?.definition(label, &arguments.declared, result))
    };
    functions.iter().filter_map(definition).collect()
}

/// An expression that finds the function of `command`. Only a machine with tasks asks for the command's
/// origin, which needs the import `messages`.
fn find_command(functions: &[Function]) -> TokenStream {
    if with_role(functions, Role::Task).next().is_none() {
        return quote!(Self::INTERFACE.command(command));
    }
    quote!(Self::INTERFACE.command_or_task(change, command))
}

/// Implements `Stored`.
fn dispatch(functions: &[Function], marked: &[tables::Marked], has_tables: bool) -> TokenStream {
    let (guest, event) = (quote!(::statehouse_guest), event_type(functions));
    let [commands, queries] = [&[Role::Command, Role::Task][..], &[Role::Query]].map(|roles| {
        let arms =
            roles.iter().flat_map(|role| with_role(functions, *role)).enumerate().map(|(index, function)| {
                let block = function.read_and_call(&event);
                quote!(#index => #block)
            });
        quote!(match index { #(#arms)* _ => ::core::unreachable!() })
    });
    let [init, upgrade] = [Role::Init, Role::Upgrade].map(|role| match with_role(functions, role).next() {
        Some(function) => function.read_and_call(&event),
        None => quote!(call.without_hook()),
    });
    let lease_ended = with_role(functions, Role::LeaseEnded).map(|f| f.call(&event, &quote!(ended.into())));
    let find_command = find_command(functions);
    let [on_creation, on_upgrade, on_command, on_query] = tables::background_calls(marked);
    // The operator's functions are looked for last, so that other calls do not pay for them.
    let (operator, result) = (quote!(#guest::typed::operator), quote!(::core::result::Result));
    let (other_command, other_query) = match has_tables {
        true => (
            quote!(#operator::command(Self::INTERFACE, change, store, command, unknown)),
            quote!(#operator::query(Self::INTERFACE, view, store, query, unknown)),
        ),
        false => (quote!(#result::Err(unknown)), quote!(#result::Err(unknown))),
    };
    let context = quote!(change: &#guest::Change<'_>, store: &mut #guest::Store<'_>);
    quote! {
        #[automatically_derived]
        impl #guest::Stored for Machine {
            fn created(#context, configuration: &[u8]) -> #guest::Answer {
                let call = Self::INTERFACE.hook("init", configuration)?;
                #on_creation
                #init
            }

            fn upgraded(#context, upgrade: &#guest::Upgrade) -> #guest::Answer {
                let call = Self::INTERFACE.hook("upgrade", &upgrade.argument)?;
                #on_upgrade
                #upgrade
            }

            fn command(#context, command: &[u8]) -> #guest::Answer {
                #on_command
                match #find_command {
                    #result::Ok((index, call)) => #commands,
                    #result::Err(unknown) => #other_command,
                }
            }

            fn query(view: &#guest::View<'_>, store: &#guest::Store<'_>, query: &[u8]) -> #guest::Answer {
                if let ::core::option::Option::Some(description) = Self::INTERFACE.describe(query) {
                    return #result::Ok(description);
                }
                #on_query
                match Self::INTERFACE.query(query) {
                    #result::Ok((index, call)) => #queries,
                    #result::Err(unknown) => #other_query,
                }
            }

            #(fn lease_ended(#context, ended: &#guest::LeaseEnd) -> #guest::Answer { #lease_ended })*
        }
    }
}

/// The method of the test host for a command or query.
fn test_method(function: &Function) -> Option<TokenStream> {
    let (receiver, send, host) = match function.role {
        Role::Command => (quote!(&mut self), quote!(test_command), quote!(Machine::INTERFACE, &mut self.0)),
        Role::Query if function.access.is_some() => {
            (quote!(&self), quote!(test_guarded_query), quote!(&self.0))
        }
        Role::Query => (quote!(&self), quote!(test_query), quote!(&self.0)),
        _ => return None,
    };
    let Function { label: Label { ident, name, .. }, result, .. } = function;
    let is_taken = TEST_METHODS.iter().any(|method| ident == method);
    let method = if is_taken { format_ident!("{ident}_") } else { ident.clone() };
    let (runtime, (parameters, write)) = (runtime(), function.arguments.writer());
    let docs = format!("Calls `{name}`.");
    let returned = match function.access {
        Some(_) => quote!(::core::result::Result<#result, ::statehouse_guest::typed::AccessDenied>),
        None => quote!(#result),
    };
    Some(quote! {
        #[doc = #docs]
        pub fn #method(#receiver, #parameters) -> #returned {
            #runtime::#send::<#result>(#host, #name, #write)
        }
    })
}

/// The constructors of the test host.
fn test_constructors(functions: &[Function]) -> TokenStream {
    let runtime = runtime();
    let [(init, write_init, init_error), (upgrade, write_upgrade, upgrade_error)] =
        [Role::Init, Role::Upgrade].map(|role| match with_role(functions, role).next() {
            Some(hook @ Function { result, .. }) => {
                let (parameters, write) = hook.arguments.writer();
                (parameters, write, quote!(<#result as #runtime::HookResult>::Error))
            }
            None => (quote!(), quote!(|_| ()), quote!(())),
        });
    quote! {
        /// Creates the machine. Panics if its hook returns an error.
        pub fn new(#init) -> Self {
            Self(#runtime::test_new::<Machine>(Machine::INTERFACE, #write_init))
        }

        /// Creates the machine as a user, and returns the error of its hook.
        pub fn create(
            __user: ::core::option::Option<&str>,
            #init
        ) -> ::core::result::Result<Self, #init_error> {
            #runtime::test_create::<Machine, _>(Machine::INTERFACE, __user, #write_init).map(Self)
        }

        /// Upgrades a copy of another stored machine to this one, and returns the error of its hook.
        pub fn upgrade_from(
            __previous: &::statehouse_guest::TestHost,
            #upgrade
        ) -> ::core::result::Result<Self, #upgrade_error> {
            #runtime::test_upgrade::<Machine, _>(Machine::INTERFACE, __previous, #write_upgrade).map(Self)
        }

        /// Plays a file of `statehouse machine replay`. Panics if an input crashes, or ends differently.
        #[track_caller]
        pub fn from_replay(replay: impl ::core::convert::Into<::statehouse_guest::Replay>) -> Self {
            match ::statehouse_guest::TestHost::replay::<Machine>(replay) {
                ::core::result::Result::Ok(host) => Self(host),
                ::core::result::Result::Err(error) => ::core::panic!("{}", error),
            }
        }
    }
}

/// Defines `TestHost`.
fn test_host(functions: &[Function]) -> TokenStream {
    let (runtime, event, inner) = (runtime(), event_type(functions), quote!(::statehouse_guest::TestHost));
    let (constructors, methods) = (test_constructors(functions), functions.iter().filter_map(test_method));
    quote! {
        /// Runs the machine in a test. Calls pass through JSON, as in a cluster.
        #[cfg(not(target_family = "wasm"))]
        #[allow(dead_code, reason = "tests may not use it")]
        pub struct TestHost(#inner);

        #[cfg(not(target_family = "wasm"))]
        #[allow(dead_code, private_interfaces, clippy::all, reason = "mirrors the machine's functions")]
        impl TestHost {
            #constructors
            #(#methods)*

            /// All events so far, in order.
            pub fn events(&self) -> ::std::vec::Vec<#event> {
                self.keyed_events().into_iter().map(|(_, event)| event).collect()
            }

            /// All events so far, with their keys.
            pub fn keyed_events(&self) -> ::std::vec::Vec<(::std::string::String, #event)> {
                #runtime::test_events(&self.0)
            }

            /// Reads tables as a query does: `bank.view(|view| ACCOUNTS.get(view, "ann"))`.
            pub fn view<T>(&self, read: impl FnOnce(&::statehouse_guest::typed::View<'_>) -> T) -> T {
                #runtime::test_view(&self.0, read)
            }
        }

        #[cfg(not(target_family = "wasm"))]
        impl ::core::ops::Deref for TestHost {
            type Target = #inner;

            fn deref(&self) -> &Self::Target {
                &self.0
            }
        }

        #[cfg(not(target_family = "wasm"))]
        impl ::core::ops::DerefMut for TestHost {
            fn deref_mut(&mut self) -> &mut Self::Target {
                &mut self.0
            }
        }
    }
}
