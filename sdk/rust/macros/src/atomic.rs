//! Rewrites a machine's functions, so that an error also undoes a function that another one has called.

use proc_macro2::Span;
use syn::visit_mut::{self, VisitMut};
use syn::{Expr, FnArg, Ident, Item, ItemFn, Pat, PatIdent, parse_quote};

use crate::machine::{result_type, runtime};

/// Wraps the body of a function whose first parameter is the context. `wrapped` names all such functions.
pub fn wrap(function: &mut ItemFn, wrapped: &[Ident]) {
    let mut callees = Callees(wrapped.to_vec());
    callees.visit_item_fn_mut(function);
    Propagation(&callees.0).visit_block_mut(&mut function.block);

    let (runtime, name, result) = (runtime(), function.sig.ident.to_string(), result_type(&function.sig));
    let Some(FnArg::Typed(first)) = function.sig.inputs.first_mut() else { return };
    let context = match &*first.pat {
        Pat::Ident(pattern) => pattern.ident.clone(),
        _ => {
            let context = Ident::new("context", Span::mixed_site());
            *first.pat = parse_quote!(#context);
            context
        }
    };
    let body = &function.block;
    *function.block =
        parse_quote!({ #runtime::atomic(#context, #name, #[inline(always)] || -> #result #body) });
}

/// The wrapped functions whose names nothing in a body can hide.
struct Callees(Vec<Ident>);

impl VisitMut for Callees {
    fn visit_pat_ident_mut(&mut self, pattern: &mut PatIdent) {
        self.0.retain(|callee| *callee != pattern.ident);
        visit_mut::visit_pat_ident_mut(self, pattern);
    }

    fn visit_item_mut(&mut self, _: &mut Item) {
        self.0.clear();
    }
}

/// Marks calls like `deposit(ctx, name, 5)?`. They need no savepoint, because their caller fails with them.
struct Propagation<'a>(&'a [Ident]);

impl VisitMut for Propagation<'_> {
    fn visit_expr_mut(&mut self, expression: &mut Expr) {
        if matches!(expression, Expr::Closure(_) | Expr::Async(_) | Expr::TryBlock(_)) {
            return;
        }
        visit_mut::visit_expr_mut(self, expression);
        if let Expr::Try(tried) = expression
            && let Expr::Call(call) = &mut *tried.expr
            && let Expr::Path(callee) = &*call.func
            && self.0.iter().any(|name| callee.path.is_ident(name))
            && call.args.iter().all(is_plain)
            && let Some(context @ Expr::Path(_)) = call.args.first_mut()
        {
            let runtime = runtime();
            *context = parse_quote!(#runtime::propagating(#context));
        }
    }
}

/// Whether an argument neither calls a function nor leaves the caller, so that the mark reaches its callee.
fn is_plain(argument: &Expr) -> bool {
    match argument {
        Expr::Path(_) | Expr::Lit(_) => true,
        Expr::Reference(reference) => is_plain(&reference.expr),
        Expr::Field(field) => is_plain(&field.base),
        _ => false,
    }
}
