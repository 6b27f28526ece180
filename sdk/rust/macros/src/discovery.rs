//! Finds a machine's tables, for its description.
//!
//! A macro receives only its own module, but tables are constants anywhere. So it also reads the crate's
//! source files, and warns of each table there that the machine's module cannot name.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use proc_macro2::TokenStream;
use quote::{ToTokens, quote, quote_spanned};
use syn::ext::IdentExt;
use syn::visit_mut::{self, VisitMut};
use syn::{Attribute, Expr, Ident, Item, ItemMod, Lit, Visibility};

use crate::lost_changes::idents;
use crate::machine::runtime;

const TABLE_METHODS: [&str; 9] =
    ["get", "contains", "set", "delete", "iter", "page", "insert", "next_id", "clear"];
/// Ends a cycle of `#[path]` attributes.
const MODULE_DEPTH_MAX: usize = 64;

/// The result of the search.
#[derive(Default)]
pub struct Discovery {
    /// Elements of an array, each `Some` table or `None`. Several may be the same table.
    pub candidates: Vec<TokenStream>,
    /// Items that make the compiler warn.
    pub warnings: TokenStream,
}

/// Finds the tables of the module `machine`, besides those that its attribute has `listed`.
pub fn discover(machine: &Ident, items: &mut [Item], listed: &[Expr]) -> Discovery {
    let (runtime, mut discovery) = (runtime(), Discovery::default());
    let mentioned = mentioned(items);
    let candidate = |path: &TokenStream| quote!(#runtime::MaybeTable(&#path).table());
    discovery.candidates.extend(mentioned.iter().map(candidate));
    discovery.candidates.extend(listed.iter().map(|table| quote!(#runtime::listed_table(&#table))));
    let (search, home) = search_crate(machine).unwrap_or_else(|| {
        let mut search = Search::default();
        search.items(items, &Module::default());
        (search, Vec::new())
    });
    let named = idents(quote!(#(#mentioned)* #(#listed)*));
    for Found { module, name, is_constant } in search.found {
        let shared = module.path.iter().zip(&home).take_while(|(a, b)| a == b).count();
        let conditions = &module.conditions;
        if is_constant && module.visible_depth <= shared {
            let (up, down) = (home[shared..].iter().map(|_| quote!(super)), &module.path[shared..]);
            let candidate = candidate(&quote!(self::#(#up::)* #(#down::)* #name));
            discovery.candidates.push(quote!(#conditions #candidate));
        } else if is_constant || !named.contains(&name) {
            let path: String = module.path.iter().map(|part| format!("{part}::")).collect();
            let remedy = match is_constant {
                true => "make it and its modules `pub(crate)`",
                false => "declare it as a `pub(crate) const` of its module",
            };
            let note = format!(
                "the table in `{path}{name}` is missing from the machine's description, so upgrades cannot \
                 check it: {remedy}"
            );
            discovery.warnings.extend(quote_spanned! {machine.span()=>
                #conditions
                const _: () = {
                    #[deprecated = #note]
                    const UNDESCRIBED_TABLE: () = ();
                    UNDESCRIBED_TABLE
                };
            });
        }
    }
    let mut seen = BTreeSet::new();
    discovery.candidates.retain(|candidate| seen.insert(candidate.to_string()));
    discovery
}

/// The `#[cfg]` attributes of an item.
pub fn conditions(attributes: &[Attribute]) -> TokenStream {
    let conditions =
        attributes.iter().map(|attribute| &attribute.meta).filter(|meta| meta.path().is_ident("cfg"));
    quote!(#(#[#conditions])*)
}

/// Searches from the crate's root, or else from the machine's file. Also returns the machine's path.
/// `None` if there are several machines, as in a test: a constant could then belong to any of them.
fn search_crate(machine: &Ident) -> Option<(Search, Vec<Ident>)> {
    let own_file = proc_macro::Span::call_site().local_file()?.canonicalize().ok()?;
    let root = Path::new(&std::env::var_os("CARGO_MANIFEST_DIR").unwrap_or_default()).join("src/lib.rs");
    [root, own_file.clone()].into_iter().find_map(|root| {
        let mut search = Search::default();
        search.file(&root, Module { folder: root.parent()?.into(), ..Module::default() });
        let home = search.machines.pop().filter(|_| search.machines.is_empty())?;
        (home.file == own_file && home.path.last() == Some(machine)).then_some((search, home.path))
    })
}

#[derive(Clone, Default)]
struct Module {
    path: Vec<Ident>,
    /// It can be named from the modules that share this much of its path.
    visible_depth: usize,
    /// Its `#[cfg]` attributes, with those of its ancestors.
    conditions: TokenStream,
    file: PathBuf,
    /// The folder of its children's files.
    folder: PathBuf,
    is_inline: bool,
}

impl Module {
    /// Adds the restrictions of one of the module's items. `None` if the item is only for tests.
    fn restricted(&self, visibility: &Visibility, attributes: &[Attribute]) -> Option<Module> {
        let depth = match visibility {
            Visibility::Public(_) => 0,
            Visibility::Inherited => self.path.len(),
            Visibility::Restricted(scope) => {
                scope.path.segments.iter().fold(self.path.len(), |depth, part| {
                    match &*part.ident.to_string() {
                        "crate" => 0,
                        "self" => depth,
                        "super" => depth.saturating_sub(1),
                        _ => depth + 1,
                    }
                })
            }
        };
        let (mut module, own) = (self.clone(), conditions(attributes));
        let words = idents(own.clone());
        let has = |wanted: &str| words.iter().any(|word| word == wanted);
        let is_test = has("test") && !has("not") && !has("any")
            || attributes.iter().any(|attribute| attribute.path().is_ident("test"));
        module.visible_depth = module.visible_depth.max(depth);
        module.conditions.extend(own);
        (!is_test).then_some(module)
    }
}

/// An item that declares a table.
struct Found {
    module: Module,
    name: Ident,
    /// Whether the item itself is the table.
    is_constant: bool,
}

#[derive(Default)]
struct Search {
    found: Vec<Found>,
    machines: Vec<Module>,
}

impl Search {
    /// The compiler reports a file that is missing or malformed.
    fn file(&mut self, path: &Path, module: Module) -> Option<()> {
        let mut source = syn::parse_file(&std::fs::read_to_string(path).ok()?).ok()?;
        let module = module.restricted(&Visibility::Public(Default::default()), &source.attrs)?;
        self.items(
            &mut source.items,
            &Module { file: path.canonicalize().ok()?, is_inline: false, ..module },
        );
        Some(())
    }

    fn items(&mut self, items: &mut [Item], module: &Module) {
        for item in items {
            self.item(item, module);
        }
    }

    fn item(&mut self, item: &mut Item, module: &Module) -> Option<()> {
        let (module, name, is_constant) = match item {
            Item::Mod(child) => return self.module(child, module),
            Item::Const(syn::ItemConst { attrs, vis, ident, ty, expr, .. })
            | Item::Static(syn::ItemStatic {
                attrs,
                vis,
                ident,
                ty,
                expr,
                mutability: syn::StaticMutability::None,
                ..
            }) => (module.restricted(vis, attrs)?, ident.clone(), ident != "_" && is_table(ty, expr)),
            Item::Fn(function) => {
                (module.restricted(&function.vis, &function.attrs)?, function.sig.ident.clone(), false)
            }
            Item::Impl(block) => {
                let name = idents(block.self_ty.to_token_stream()).pop()?;
                (module.restricted(&Visibility::Inherited, &block.attrs)?, name, false)
            }
            _ => return None,
        };
        let mut declarations = Declarations { owner: name.clone(), owners: Vec::new() };
        declarations.visit_item_mut(item);
        let names = if is_constant { vec![name] } else { declarations.owners };
        self.found.extend(names.into_iter().map(|name| Found { module: module.clone(), name, is_constant }));
        Some(())
    }

    fn module(&mut self, item: &mut ItemMod, parent: &Module) -> Option<()> {
        let mut module =
            parent.restricted(&item.vis, &item.attrs).filter(|_| parent.path.len() < MODULE_DEPTH_MAX)?;
        module.path.push(item.ident.clone());
        module.folder.push(item.ident.unraw().to_string());
        let attribute = |name: &str| {
            item.attrs.iter().find(|each| each.path().segments.last().is_some_and(|last| last.ident == name))
        };
        if attribute("machine").is_some() {
            self.machines.push(module.clone());
        }
        let path = attribute("path").and_then(|path| {
            let base = if parent.is_inline { &parent.folder } else { parent.file.parent()? };
            Some(base.join(text(&path.meta.require_name_value().ok()?.value)?))
        });
        match (&mut item.content, path) {
            (Some((_, items)), path) => {
                self.items(
                    items,
                    &Module { is_inline: true, folder: path.unwrap_or(module.folder), ..module },
                );
                Some(())
            }
            (None, Some(path)) => self.file(&path, Module { folder: path.parent()?.into(), ..module }),
            (None, None) => {
                let files = [module.folder.with_extension("rs"), module.folder.join("mod.rs")];
                self.file(files.iter().find(|file| file.exists())?, module)
            }
        }
    }
}

fn text(expression: &Expr) -> Option<String> {
    let Expr::Lit(syn::ExprLit { lit: Lit::Str(text), .. }) = expression else { return None };
    Some(text.value())
}

/// The `new` of a call like `Table::new(..)`.
fn constructor(call: &syn::ExprCall) -> Option<&Ident> {
    let Expr::Path(function) = &*call.func else { return None };
    let mut names = function.path.segments.iter().rev().map(|segment| &segment.ident);
    names.next().filter(|_| names.next().is_some_and(|name| name == "Table"))
}

/// Whether a constant looks like a typed table with rows of its own.
fn is_table(ty: &syn::Type, value: &Expr) -> bool {
    match (value, ty) {
        (Expr::MethodCall(call), _) => is_table(ty, &call.receiver),
        (Expr::Call(call), _) if constructor(call).is_some() => {
            let has_prefix = matches!(call.args.first(), Some(first @ Expr::Lit(_)) if text(first).is_none());
            !has_prefix && constructor(call).is_some_and(|name| name != "alias")
        }
        (_, syn::Type::Path(ty)) => ty.path.segments.last().is_some_and(|last| last.ident == "Table"),
        _ => false,
    }
}

/// Finds `Table::new("name")` inside an item, and notes the name of the function or constant around it.
struct Declarations {
    owner: Ident,
    owners: Vec<Ident>,
}

impl VisitMut for Declarations {
    fn visit_signature_mut(&mut self, signature: &mut syn::Signature) {
        self.owner = signature.ident.clone();
    }

    fn visit_impl_item_const_mut(&mut self, constant: &mut syn::ImplItemConst) {
        self.owner = constant.ident.clone();
        self.visit_expr_mut(&mut constant.expr);
    }

    fn visit_expr_call_mut(&mut self, call: &mut syn::ExprCall) {
        visit_mut::visit_expr_call_mut(self, call);
        if constructor(call).is_some_and(|name| name == "new") && call.args.first().and_then(text).is_some() {
            self.owners.push(self.owner.clone());
        }
    }
}

/// The path of each constant that the module's functions use like a table.
fn mentioned(items: &mut [Item]) -> Vec<TokenStream> {
    let mut constants = Constants(Vec::new());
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
    constants.0
}

struct Constants(Vec<TokenStream>);

impl VisitMut for Constants {
    fn visit_item_mut(&mut self, _: &mut Item) {}

    fn visit_expr_unsafe_mut(&mut self, _: &mut syn::ExprUnsafe) {}

    fn visit_expr_method_call_mut(&mut self, call: &mut syn::ExprMethodCall) {
        visit_mut::visit_expr_method_call_mut(self, call);
        if let Expr::Path(path) = &*call.receiver
            && let Some(last) = path.path.segments.last()
            && last.ident.to_string().starts_with(char::is_uppercase)
            && TABLE_METHODS.iter().any(|method| call.method == method)
        {
            self.0.push(path.to_token_stream());
        }
    }
}
