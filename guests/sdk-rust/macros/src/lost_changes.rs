//! Finds a row that a function reads, changes and never stores.
//!
//! A row is an owned value, whose drop the library cannot see. So this check reads the function's source,
//! from top to bottom and without types. A row that is passed on in any way counts as stored.

use proc_macro2::{Span, TokenStream, TokenTree};
use quote::ToTokens;
use syn::spanned::Spanned;
use syn::visit_mut::{self, VisitMut};
use syn::{BinOp, Error, Expr, ExprMethodCall, FnArg, Ident, Item, ItemFn, Pat, Stmt};

/// Methods of options, results and iterators that hand a row on.
const ADAPTERS: &str = "unwrap expect unwrap_or unwrap_or_else unwrap_or_default ok_or ok_or_else map_err \
    filter find next last rev take skip start after end prefix collect into_iter";
/// Methods of standard collections and strings that change their contents.
const MUTATORS: &str = "push push_str insert extend extend_from_slice append remove swap_remove pop clear \
    retain truncate entry";
/// Methods that return a part of a value, in order to change it.
const ACCESSORS: &str = "get_mut first_mut last_mut as_mut unwrap expect";
/// Methods that only inspect a value.
const INSPECTORS: &str = "len is_empty contains contains_key";

fn is_among(method: &Ident, methods: &str) -> bool {
    methods.split(' ').any(|name| method == name)
}

/// Checks a function that has a parameter of type `&Context`. With `answers`, its result goes to a client,
/// so returning a row does not pass it on.
pub fn check(function: &mut ItemFn, answers: bool) -> Vec<Error> {
    let context = function.sig.inputs.iter().find_map(|input| {
        let FnArg::Typed(input) = input else { return None };
        let Pat::Ident(pattern) = &*input.pat else { return None };
        idents(input.ty.to_token_stream()).iter().any(|part| part == "Context").then(|| pattern.ident.clone())
    });
    let Some(context) = context else { return Vec::new() };
    let mut search = Search { context, answers, variables: Vec::new(), lost: Vec::new() };
    search.scoped(|search| {
        let Some((last, others)) = function.block.stmts.split_last_mut() else { return };
        others.iter_mut().for_each(|statement| search.visit_stmt_mut(statement));
        match last {
            Stmt::Expr(result, None) => search.visit_result(result),
            statement => search.visit_stmt_mut(statement),
        }
    });
    let error = |(table, span): (String, Span)| {
        let message = format!(
            "this changes a copy of a row of `{table}`, which is never stored: call `{table}.set(..)` with \
             it afterwards, or wrap the read in `statehouse_guest::typed::scratch(..)` if the table should \
             not change"
        );
        Error::new(span, message)
    };
    search.lost.into_iter().map(error).collect()
}

/// All identifiers among some tokens.
pub fn idents(tokens: TokenStream) -> Vec<Ident> {
    let of_token = |token| match token {
        TokenTree::Ident(ident) => vec![ident],
        TokenTree::Group(group) => idents(group.stream()),
        _ => Vec::new(),
    };
    tokens.into_iter().flat_map(of_token).collect()
}

struct Variable {
    name: Ident,
    /// The table from which its value was read, if any.
    table: Option<String>,
    /// The place of a change that has not been stored.
    change: Option<Span>,
    /// Whether it is `mut`, and no call has received it together with the context.
    awaits_change: bool,
}

struct Search {
    context: Ident,
    answers: bool,
    /// The variables in scope, with the innermost last.
    variables: Vec<Variable>,
    lost: Vec<(String, Span)>,
}

impl Search {
    fn scoped(&mut self, visit: impl FnOnce(&mut Search)) {
        let outer = self.variables.len();
        visit(self);
        self.lost.extend(self.variables.drain(outer..).filter_map(|ended| ended.table.zip(ended.change)));
    }

    fn bind(&mut self, pattern: &mut Pat, table: Option<&str>) {
        let outer = self.variables.len();
        self.visit_pat_mut(pattern);
        // In `(key, value)`, the row is the last variable.
        if let Some(row) = self.variables[outer..].last_mut() {
            row.table = table.filter(|_| !binds_by_reference(pattern)).map(str::to_owned);
        }
    }

    fn variable(&mut self, expression: &Expr) -> Option<&mut Variable> {
        let Expr::Path(path) = expression else { return None };
        self.variables.iter_mut().rfind(|variable| path.path.is_ident(&variable.name))
    }

    fn is_context(&self, argument: &Expr) -> bool {
        matches!(argument, Expr::Path(path) if path.path.is_ident(&self.context))
    }

    /// The `TABLE` of `TABLE.method(ctx, ..)`.
    fn receiving_table(&self, call: &ExprMethodCall, methods: &str) -> Option<String> {
        let Expr::Path(table) = &*call.receiver else { return None };
        let name = table.path.segments.last()?.ident.to_string();
        (is_among(&call.method, methods) && self.is_context(call.args.first()?)).then_some(name)
    }

    /// The table from which an expression takes a row. A whole list of rows counts only `in_loop`.
    fn source(&mut self, expression: &Expr, in_loop: bool) -> Option<String> {
        match expression {
            Expr::Try(tried) => self.source(&tried.expr, in_loop),
            Expr::Match(choice) if choice.arms.iter().any(unwraps) => self.source(&choice.expr, in_loop),
            Expr::Paren(inner) => self.source(&inner.expr, in_loop),
            Expr::MethodCall(call) if is_among(&call.method, ADAPTERS) => {
                self.source(&call.receiver, in_loop || is_among(&call.method, "find next last"))
            }
            Expr::MethodCall(call) => self.receiving_table(call, if in_loop { "iter page" } else { "get" }),
            _ => self.variable(expression)?.table.clone(),
        }
    }

    /// Notes a change of a place, such as `account.tags[0]`.
    fn change(&mut self, place: &Expr) {
        let mut root = place;
        loop {
            root = match root {
                Expr::Field(field) => &field.base,
                Expr::Index(index) => &index.expr,
                Expr::Unary(unary) => &unary.expr,
                Expr::MethodCall(call) if is_among(&call.method, ACCESSORS) => &call.receiver,
                _ => break,
            };
        }
        if let Some(variable) = self.variable(root) {
            variable.change = Some(place.span());
        } else if let Some(table) = self.source(root, false) {
            self.lost.push((table, place.span()));
        }
    }

    /// Takes each variable that is named among some tokens as stored.
    fn pass_on(&mut self, tokens: &impl ToTokens) {
        let names = idents(tokens.to_token_stream());
        for variable in self.variables.iter_mut().filter(|variable| names.contains(&variable.name)) {
            (variable.change, variable.awaits_change) = (None, false);
        }
    }

    /// Visits an expression whose value is only read.
    fn visit_read(&mut self, expression: &mut Expr) {
        if !matches!(expression, Expr::Path(_)) {
            self.visit_expr_mut(expression);
        }
    }

    fn visit_result(&mut self, result: &mut Expr) {
        let is_case = |function: &Expr| matches!(&*function.to_token_stream().to_string(), "Ok" | "Some");
        match result {
            Expr::Call(call) if self.answers && is_case(&call.func) => {
                call.args.iter_mut().for_each(|value| self.visit_result(value));
            }
            _ if self.answers => self.visit_read(result),
            _ => self.visit_expr_mut(result),
        }
    }

    fn visit_assignment(&mut self, place: &mut Expr, value: &mut Expr) {
        self.visit_expr_mut(value);
        // A new value for the whole variable is no change of a row.
        if !matches!(place, Expr::Path(_)) {
            self.visit_expr_mut(place);
            self.change(place);
        }
    }
}

impl VisitMut for Search {
    fn visit_item_mut(&mut self, _: &mut Item) {}

    fn visit_block_mut(&mut self, block: &mut syn::Block) {
        self.scoped(|search| visit_mut::visit_block_mut(search, block));
    }

    /// Takes a statement like `account.withdraw(5)?;` for the change that a row is `mut` for.
    fn visit_stmt_mut(&mut self, statement: &mut Stmt) {
        visit_mut::visit_stmt_mut(self, statement);
        if let Stmt::Expr(expression, Some(_)) = &*statement
            && let Expr::MethodCall(call) =
                if let Expr::Try(tried) = expression { &*tried.expr } else { expression }
            && self.variable(&call.receiver).is_some_and(|variable| variable.awaits_change)
        {
            self.change(&call.receiver);
        }
    }

    fn visit_pat_ident_mut(&mut self, pattern: &mut syn::PatIdent) {
        let (name, awaits_change) = (pattern.ident.clone(), pattern.mutability.is_some());
        self.variables.push(Variable { name, table: None, change: None, awaits_change });
    }

    fn visit_macro_mut(&mut self, invocation: &mut syn::Macro) {
        let name = invocation.path.get_ident();
        if !name.is_some_and(|name| is_among(name, "assert assert_eq debug_assert format")) {
            self.pass_on(&invocation.tokens);
        }
    }

    fn visit_local_mut(&mut self, local: &mut syn::Local) {
        let table = local.init.as_mut().and_then(|init| {
            self.visit_local_init_mut(init);
            self.source(&init.expr, false)
        });
        self.bind(&mut local.pat, table.as_deref());
    }

    fn visit_expr_let_mut(&mut self, test: &mut syn::ExprLet) {
        self.visit_expr_mut(&mut test.expr);
        let table = self.source(&test.expr, false);
        self.bind(&mut test.pat, table.as_deref());
    }

    fn visit_expr_match_mut(&mut self, choice: &mut syn::ExprMatch) {
        self.visit_expr_mut(&mut choice.expr);
        let table = self.source(&choice.expr, false);
        for arm in &mut choice.arms {
            self.scoped(|search| {
                search.bind(&mut arm.pat, table.as_deref());
                search.visit_expr_mut(&mut arm.body);
            });
        }
    }

    fn visit_expr_for_loop_mut(&mut self, each: &mut syn::ExprForLoop) {
        self.visit_expr_mut(&mut each.expr);
        let table = self.source(&each.expr, true);
        self.scoped(|search| {
            search.bind(&mut each.pat, table.as_deref());
            search.visit_block_mut(&mut each.body);
        });
    }

    fn visit_expr_call_mut(&mut self, call: &mut syn::ExprCall) {
        visit_mut::visit_expr_call_mut(self, call);
        if call.args.iter().any(|argument| self.is_context(argument)) {
            self.pass_on(&call.args);
        }
    }

    fn visit_expr_method_call_mut(&mut self, call: &mut ExprMethodCall) {
        call.args.iter_mut().for_each(|argument| self.visit_expr_mut(argument));
        if let Some(table) = self.receiving_table(call, "delete") {
            let rows = self.variables.iter_mut().filter(|variable| variable.table.as_ref() == Some(&table));
            rows.for_each(|row| row.table = None);
        } else if call.args.iter().any(|argument| self.is_context(argument)) {
            self.pass_on(call);
        } else if is_among(&call.method, MUTATORS) {
            self.visit_read(&mut call.receiver);
            self.change(&call.receiver);
        } else if is_among(&call.method, INSPECTORS) {
            self.visit_read(&mut call.receiver);
        } else {
            self.visit_expr_mut(&mut call.receiver);
        }
    }

    fn visit_expr_mut(&mut self, expression: &mut Expr) {
        match expression {
            Expr::Path(_) => self.variable(expression).into_iter().for_each(|passed| passed.change = None),
            Expr::Field(field) => self.visit_read(&mut field.base),
            Expr::Index(index) => {
                self.visit_read(&mut index.expr);
                self.visit_expr_mut(&mut index.index);
            }
            Expr::Assign(assignment) => self.visit_assignment(&mut assignment.left, &mut assignment.right),
            Expr::Binary(binary) if assigns(binary.op) => {
                self.visit_assignment(&mut binary.left, &mut binary.right)
            }
            Expr::If(_) | Expr::While(_) | Expr::Closure(_) => {
                self.scoped(|search| visit_mut::visit_expr_mut(search, expression));
            }
            _ => visit_mut::visit_expr_mut(self, expression),
        }
    }
}

/// Whether an arm is like `Some(row) => row`.
fn unwraps(arm: &syn::Arm) -> bool {
    let names = idents(arm.pat.to_token_stream());
    matches!((&names[..], &*arm.body), ([_, name], Expr::Path(body)) if body.path.is_ident(name))
}

/// Whether a pattern has `ref`. Its variables then change a value that has another name.
fn binds_by_reference(pattern: &Pat) -> bool {
    idents(pattern.to_token_stream()).iter().any(|part| part == "ref")
}

fn assigns(operator: BinOp) -> bool {
    let compares = matches!(operator, BinOp::Eq(_) | BinOp::Ne(_) | BinOp::Le(_) | BinOp::Ge(_));
    !compares && operator.to_token_stream().to_string().ends_with('=')
}
