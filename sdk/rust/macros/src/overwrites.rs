//! Finds two rows of a table that a function holds at once and then stores, as a transfer does.
//!
//! Only the source shows which read a stored value comes from, and only a run shows whether the keys are
//! equal. So these reads and writes are rewritten to go through the library's `Copies`.

use proc_macro2::Span;
use quote::ToTokens;
use syn::visit_mut::{self, VisitMut};
use syn::{Expr, ExprMethodCall, Ident, Item, ItemFn, Pat, parse_quote};

use crate::lost_changes::{idents, own_call, receiving_table, root_of, table_of_lookup};

/// Identifies a call in the function's syntax tree.
type Site = *const ExprMethodCall;

/// Makes a function with this context panic where one copy of a row would overwrite another.
pub fn guard(function: &mut ItemFn, context: Ident) {
    let mut search = Search { context, variables: Vec::new(), reads: Vec::new(), sites: Vec::new() };
    search.visit_block_mut(&mut function.block);
    if !search.sites.is_empty() {
        let (copies, count) = (Ident::new("copies", Span::mixed_site()), search.reads.len());
        Rewrite { sites: &search.sites, copies: &copies }.visit_block_mut(&mut function.block);
        let start =
            parse_quote!(let #copies = ::statehouse_guest::typed::copies::Copies::<#count>::default(););
        function.block.stmts.insert(0, start);
    }
}

struct Read {
    site: Site,
    table: String,
    /// The numbers of the table's reads that have been stored since this one.
    rivals: Vec<usize>,
}

struct Search {
    context: Ident,
    /// The variables in scope, each with the number of the read that it holds.
    variables: Vec<(Ident, Option<usize>)>,
    reads: Vec<Read>,
    /// The calls to rewrite, each with the number of its read.
    sites: Vec<(Site, usize)>,
}

impl Search {
    fn bind(&mut self, pattern: &mut Pat, value: &mut Expr) {
        if let (Pat::Tuple(patterns), Expr::Tuple(values)) = (&mut *pattern, &mut *value)
            && patterns.elems.len() == values.elems.len()
        {
            let pairs = patterns.elems.iter_mut().zip(&mut values.elems);
            return pairs.for_each(|(pattern, value)| self.bind(pattern, value));
        }
        let outer = self.variables.len();
        self.visit_pat_mut(pattern);
        if let [keys @ .., (_, read)] = &mut self.variables[outer..]
            && let Some(call) = own_call(value)
            && (keys.is_empty() || table_of_lookup(&call.receiver).is_some())
            && let Some(table) = receiving_table(call, "get", &self.context)
            // A variable may have another type, whose methods take `&mut self`.
            && table == table.to_uppercase()
        {
            *read = Some(self.reads.len());
            self.reads.push(Read { site: call, table, rivals: Vec::new() });
        }
    }

    /// The variable on which a value like `&row` or `balance + 1` is based.
    fn base_of(&mut self, value: &Expr) -> Option<&mut (Ident, Option<usize>)> {
        match root_of(value) {
            Expr::Path(path) => self.variables.iter_mut().rfind(|(name, _)| path.path.is_ident(name)),
            Expr::Reference(syn::ExprReference { expr, .. })
            | Expr::Try(syn::ExprTry { expr, .. })
            | Expr::Binary(syn::ExprBinary { left: expr, .. })
            | Expr::MethodCall(ExprMethodCall { receiver: expr, .. })
            | Expr::Struct(syn::ExprStruct { rest: Some(expr), .. }) => self.base_of(expr),
            _ => None,
        }
    }

    fn scoped(&mut self, visit: impl FnOnce(&mut Search)) {
        let outer = self.variables.len();
        visit(self);
        self.variables.truncate(outer);
    }
}

impl VisitMut for Search {
    fn visit_item_mut(&mut self, _: &mut Item) {}

    /// A closure could take the `Copies` with it.
    fn visit_expr_closure_mut(&mut self, _: &mut syn::ExprClosure) {}

    fn visit_block_mut(&mut self, block: &mut syn::Block) {
        self.scoped(|search| visit_mut::visit_block_mut(search, block));
    }

    fn visit_expr_if_mut(&mut self, choice: &mut syn::ExprIf) {
        self.scoped(|search| visit_mut::visit_expr_if_mut(search, choice));
    }

    fn visit_pat_ident_mut(&mut self, pattern: &mut syn::PatIdent) {
        self.variables.push((pattern.ident.clone(), None));
    }

    fn visit_local_mut(&mut self, local: &mut syn::Local) {
        visit_mut::visit_local_mut(self, local);
        if let Some(init) = &mut local.init {
            self.bind(&mut local.pat, &mut init.expr);
        }
    }

    fn visit_expr_let_mut(&mut self, test: &mut syn::ExprLet) {
        self.bind(&mut test.pat, &mut test.expr);
    }

    /// A new value, or a part of another row, may bring a copy up to date.
    fn visit_expr_assign_mut(&mut self, assignment: &mut syn::ExprAssign) {
        visit_mut::visit_expr_assign_mut(self, assignment);
        let source = self.base_of(&assignment.right).cloned();
        // A constant, a parameter or the clock knows nothing of the other copy.
        let names = idents(assignment.right.to_token_stream());
        let is_unrelated = self.variables.iter().all(|(name, _)| !names.contains(name))
            && (!names.contains(&self.context) || names.first() == Some(&self.context));
        if let Some(target) = self.base_of(&assignment.left)
            && !is_unrelated
            && source.as_ref() != Some(target)
        {
            target.1 = None;
        }
    }

    fn visit_expr_method_call_mut(&mut self, call: &mut ExprMethodCall) {
        visit_mut::visit_expr_method_call_mut(self, call);
        if let Some(table) = receiving_table(call, "set try_set", &self.context)
            && let Some(&mut (_, Some(number))) = call.args.last().and_then(|value| self.base_of(value))
            && self.reads[number].table == table
        {
            let rivals = &self.reads[number].rivals;
            if !rivals.is_empty() && !rivals.contains(&number) {
                self.sites.extend(rivals.iter().chain([&number]).map(|&read| (self.reads[read].site, read)));
                self.sites.push((call, number));
            }
            self.reads
                .iter_mut()
                .filter(|read| read.table == table)
                .for_each(|read| read.rivals.push(number));
        }
    }
}

struct Rewrite<'a> {
    sites: &'a [(Site, usize)],
    copies: &'a Ident,
}

impl VisitMut for Rewrite<'_> {
    fn visit_expr_method_call_mut(&mut self, call: &mut ExprMethodCall) {
        visit_mut::visit_expr_method_call_mut(self, call);
        if let Some((_, number)) = self.sites.iter().find(|(site, _)| std::ptr::eq(*site, call)) {
            let (copies, table) = (self.copies, &call.receiver);
            *call.receiver = parse_quote!(#copies.track(#number, &#table));
        }
    }
}
