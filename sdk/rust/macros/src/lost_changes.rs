//! Finds a row that a function reads, changes and never stores.
//!
//! A row is an owned value, whose drop the library cannot see. So this check reads the function's source,
//! from top to bottom and without types. A row that is passed on in any way counts as stored.

use proc_macro2::{Span, TokenStream, TokenTree};
use quote::ToTokens;
use syn::spanned::Spanned;
use syn::visit_mut::{self, VisitMut};
use syn::{BinOp, Error, Expr, ExprMethodCall, FnArg, Ident, Item, ItemFn, Pat, Stmt, parse_quote};

/// Methods of options, results and iterators that hand a row on.
const ADAPTERS: &str = "unwrap expect unwrap_or unwrap_or_else unwrap_or_default ok_or ok_or_else \
    map_err filter find next last rev take skip start after end prefix collect into_iter";
/// Methods of standard collections and strings that change their contents.
const MUTATORS: &str = "push push_str insert extend extend_from_slice append remove swap_remove pop clear \
    retain truncate entry";
/// Methods that return a part of a value, in order to change it.
const ACCESSORS: &str = "get_mut first_mut last_mut as_mut unwrap expect";
/// Methods that only inspect a value.
const INSPECTORS: &str = "len is_empty contains contains_key";
/// Standard methods with which a function prepares its copy for reading, without endings like `_by_key`.
const PREPARERS: &str = "sort select_nth dedup reverse take drain split_off";

fn is_among(method: &Ident, methods: &str) -> bool {
    methods.split(' ').any(|name| method == name)
}

/// The name of a function's parameter of type `&Context`.
pub fn context_of(function: &ItemFn) -> Option<Ident> {
    function.sig.inputs.iter().find_map(|input| {
        let FnArg::Typed(input) = input else { return None };
        let Pat::Ident(pattern) = &*input.pat else { return None };
        idents(input.ty.to_token_stream()).iter().any(|part| part == "Context").then(|| pattern.ident.clone())
    })
}

/// The `TABLE` of `TABLE.method(ctx, ..)`, or of `by!(TABLE, ..).equal(..).method(ctx, ..)`.
pub fn receiving_table(call: &ExprMethodCall, methods: &str, context: &Ident) -> Option<String> {
    let Expr::Path(first) = call.args.first()? else { return None };
    let name = match &*call.receiver {
        Expr::Path(table) => table.path.segments.last()?.ident.to_string(),
        lookup => table_of_lookup(lookup)?,
    };
    (is_among(&call.method, methods) && first.path.is_ident(context)).then_some(name)
}

/// The `TABLE` of an expression that begins with `by!(TABLE, ..)`.
pub fn table_of_lookup(lookup: &Expr) -> Option<String> {
    match lookup {
        Expr::MethodCall(call) => table_of_lookup(&call.receiver),
        Expr::Macro(syn::ExprMacro { mac, .. }) if mac.path.segments.last()?.ident == "by" => {
            let table = mac.tokens.clone().into_iter().take_while(|token| token.to_string() != ",");
            idents(table.collect()).last().map(Ident::to_string)
        }
        _ => None,
    }
}

/// Checks a function with this context. With `answers`, its result goes to a client, so returning a row does
/// not pass it on.
pub fn check(function: &mut ItemFn, context: Ident, answers: bool) -> Vec<Error> {
    let keeps_rows = answers || !can_hand_out(&function.sig);
    let uses = idents(function.block.to_token_stream()).iter().filter(|name| **name == context).count();
    let stores_nothing = keeps_rows && uses == 1;
    let mut search = Search {
        context,
        answers,
        stores_nothing,
        variables: Vec::new(),
        lost: Vec::new(),
        suspects: Vec::new(),
    };
    search.scoped(|search| {
        let Some((last, others)) = function.block.stmts.split_last_mut() else { return };
        others.iter_mut().for_each(|statement| search.visit_stmt_mut(statement));
        match last {
            Stmt::Expr(result, None) => {
                search.visit_result(result);
                if keeps_rows {
                    search.freeze_temporary(result);
                }
            }
            statement => search.visit_stmt_mut(statement),
        }
    });
    let error = |table: String, span: Span, hint: &str| {
        let message = format!(
            "this changes a copy of a row of `{table}`, which is never stored: call `{table}.set(..)` with \
             it afterwards, or wrap the read in `statehouse_guest::typed::scratch(..)` if the table should \
             not change{hint}"
        );
        Error::new(span, message)
    };
    let Search { lost, mut suspects, .. } = search;
    suspects.retain(|suspect| keeps_rows && lost.iter().all(|(table, _)| *table != suspect.table));
    suspects.dedup_by(|later, earlier| later.variable == earlier.variable);
    let hint = ". If nothing changes the copy, remove its `mut`";
    let suspects = suspects.into_iter().map(|suspect| error(suspect.table, suspect.span, hint));
    lost.into_iter().map(|(table, span)| error(table, span, "")).chain(suspects).collect()
}

/// Whether a function can give its caller a value to store.
fn can_hand_out(signature: &syn::Signature) -> bool {
    let result = signature.output.to_token_stream().to_string().replace(' ', "");
    let has_result = !result.is_empty() && !result.starts_with("->Result<()");
    has_result || idents(signature.inputs.to_token_stream()).iter().any(|part| part == "mut")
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
    /// Whether it has many rows.
    is_list: bool,
    /// Whether its value comes from a read of its own, and so from no other variable.
    is_own_read: bool,
}

/// A change whose outcome may reach the table through other variables. It is lost if no later call can
/// store it.
struct Suspect {
    variable: Ident,
    table: String,
    span: Span,
}

struct Search {
    context: Ident,
    answers: bool,
    /// Whether its only use of the context is one read, and its caller gets nothing to store.
    stores_nothing: bool,
    /// The variables in scope, with the innermost last.
    variables: Vec<Variable>,
    lost: Vec<(String, Span)>,
    suspects: Vec<Suspect>,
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

    /// The table from which an expression takes a row. A whole list of rows counts only `in_loop`.
    fn source(&mut self, expression: &Expr, in_loop: bool) -> Option<String> {
        match expression {
            Expr::Try(tried) => self.source(&tried.expr, in_loop),
            Expr::Match(choice) if choice.arms.iter().any(unwraps) => self.source(&choice.expr, in_loop),
            Expr::Paren(inner) => self.source(&inner.expr, in_loop),
            Expr::MethodCall(call) if is_among(&call.method, ADAPTERS) => {
                self.source(&call.receiver, in_loop || is_among(&call.method, "find next last"))
            }
            Expr::MethodCall(call) => {
                receiving_table(call, if in_loop { "iter page" } else { "get" }, &self.context)
            }
            _ => self.variable(expression).filter(|variable| in_loop || !variable.is_list)?.table.clone(),
        }
    }

    /// Notes a change of a place, such as `account.tags[0]`.
    fn change(&mut self, place: &Expr) {
        let root = root_of(place);
        match self.variable(root) {
            // Adding to a list or shortening it changes no row.
            Some(list) if list.is_list && matches!(place, Expr::Path(_)) => list.awaits_change = false,
            Some(list) if list.is_list => self.suspect(place),
            Some(variable) => variable.change = Some(place.span()),
            None => {
                let table = self.source(root, false);
                self.lost.extend(table.map(|table| (table, place.span())));
            }
        }
    }

    fn suspect(&mut self, place: &Expr) {
        if let Some(Variable { name, table: Some(table), .. }) = self.variable(root_of(place)) {
            let suspect = Suspect { variable: name.clone(), table: table.clone(), span: place.span() };
            self.suspects.push(suspect);
        }
    }

    /// Forgets the suspects among the arguments of a call, which may reach the context through a struct.
    fn hand_over(&mut self, arguments: &impl ToTokens) {
        let names = idents(arguments.to_token_stream());
        self.suspects.retain(|suspect| !names.contains(&suspect.variable));
        let passed = self.variables.iter_mut().filter(|variable| names.contains(&variable.name));
        passed.for_each(|variable| variable.awaits_change = false);
    }

    /// Takes a call of an unknown method for the change that a row is `mut` for.
    fn note_method(&mut self, call: &ExprMethodCall) {
        let is_of_row = self.variable(root_of(&call.receiver)).is_some_and(|row| row.table.is_some());
        if !is_of_row && !self.is_context(&call.receiver) && !is_among(&call.method, ADAPTERS) {
            self.hand_over(&call.args);
        }
        let Some(variable) = self.variable(root_of(&call.receiver)) else { return };
        let is_of_list = variable.is_list && matches!(*call.receiver, Expr::Path(_));
        if prepares(&call.method) || is_of_list && !call.method.to_string().ends_with("_mut") {
            variable.awaits_change = false;
            let name = variable.name.clone();
            self.suspects.retain(|suspect| suspect.variable != name || !prepares(&call.method));
        } else if variable.awaits_change {
            self.suspect(&call.receiver);
        }
    }

    /// Forgets the suspects that a method with the context among its arguments may store.
    fn note_write(&mut self, call: &ExprMethodCall) {
        if receiving_table(call, "get contains iter page", &self.context).is_some() {
            return;
        }
        let value =
            call.args.last().map(|last| if let Expr::Reference(to) = last { &*to.expr } else { last });
        let stored = value.and_then(|value| self.variable(value)).filter(|row| row.is_own_read);
        let stored = stored.filter(|_| is_among(&call.method, "set try_set")).map(|row| row.name.clone());
        self.suspects.retain(|suspect| stored.as_ref().is_some_and(|stored| *stored != suspect.variable));
    }

    /// Gives the row in `TABLE.get(..)?.method()` an immutable variable, so that the compiler refuses the
    /// method if it takes `&mut self`. The variable's name is the only part of that message that is ours.
    fn freeze_temporary(&mut self, whole: &mut Expr) {
        let Some(call) = own_call(whole) else { return };
        let is_standard =
            prepares(&call.method) || [MUTATORS, ACCESSORS].iter().any(|each| is_among(&call.method, each));
        let may_store = call.args.iter().any(|argument| self.is_context(argument));
        if !is_standard && !may_store && self.is_read(&call.receiver) {
            let copy = Ident::new("copy_of_a_row_that_is_never_stored", call.receiver.span());
            let row = std::mem::replace(&mut *call.receiver, parse_quote!(#copy));
            *whole = parse_quote!(match (#row,) { (#copy,) => #whole });
        }
    }

    /// Whether an expression itself reads a row from a table.
    fn is_read(&mut self, expression: &Expr) -> bool {
        let variables = std::mem::take(&mut self.variables);
        let table = self.source(expression, false);
        self.variables = variables;
        table.is_some()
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
        if let Some(variable) = self.variable(place) {
            (variable.awaits_change, variable.is_own_read) = (false, false);
            let name = variable.name.clone();
            self.suspects.retain(|suspect| suspect.variable != name);
        } else {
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
        match statement {
            Stmt::Expr(expression, end) if end.is_some() || self.stores_nothing => {
                self.freeze_temporary(expression)
            }
            Stmt::Local(syn::Local { init: Some(init), .. })
                if self.stores_nothing && init.diverge.is_none() =>
            {
                self.freeze_temporary(&mut init.expr);
            }
            _ => {}
        }
    }

    fn visit_pat_ident_mut(&mut self, pattern: &mut syn::PatIdent) {
        let (name, awaits_change) = (pattern.ident.clone(), pattern.mutability.is_some());
        self.variables.push(Variable {
            name,
            table: None,
            change: None,
            awaits_change,
            is_list: false,
            is_own_read: false,
        });
    }

    fn visit_macro_mut(&mut self, invocation: &mut syn::Macro) {
        let name = invocation.path.get_ident();
        if !name.is_some_and(|name| is_among(name, "assert assert_eq by debug_assert format")) {
            self.pass_on(&invocation.tokens);
            if idents(invocation.tokens.clone()).contains(&self.context) {
                self.suspects.clear();
            }
        }
    }

    fn visit_local_mut(&mut self, local: &mut syn::Local) {
        let Some(init) = &mut local.init else { return self.bind(&mut local.pat, None) };
        self.visit_local_init_mut(init);
        let (row, rows) = (self.source(&init.expr, false), self.source(&init.expr, true));
        let (outer, is_own_read) = (self.variables.len(), self.is_read(&init.expr));
        let pattern = match &mut local.pat {
            // A page of an index is `(rows, cursor)`.
            Pat::Tuple(page) if row.is_none() && rows.is_some() && page.elems.len() == 2 => {
                self.bind(&mut page.elems[1], None);
                &mut page.elems[0]
            }
            pattern => pattern,
        };
        self.bind(pattern, row.as_deref().or(rows.as_deref()));
        if let Some(variable) = self.variables[outer..].last_mut() {
            (variable.is_list, variable.is_own_read) = (row.is_none() && rows.is_some(), is_own_read);
        }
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
        if let Expr::Reference(rows) = &*each.expr
            && rows.mutability.is_some()
        {
            self.suspect(&rows.expr);
        }
        let table = self.source(&each.expr, true);
        self.scoped(|search| {
            search.bind(&mut each.pat, table.as_deref());
            search.visit_block_mut(&mut each.body);
            if let Some(Stmt::Expr(last, None)) = each.body.stmts.last_mut() {
                search.freeze_temporary(last);
            }
        });
    }

    fn visit_expr_call_mut(&mut self, call: &mut syn::ExprCall) {
        visit_mut::visit_expr_call_mut(self, call);
        if call.args.iter().any(|argument| self.is_context(argument)) {
            self.pass_on(&call.args);
            self.suspects.clear();
        } else if self.variable(&call.func).is_some() {
            // A closure may have captured the context.
            self.suspects.clear();
        } else if call.args.len() > 1 {
            self.hand_over(&call.args);
        }
    }

    fn visit_expr_method_call_mut(&mut self, call: &mut ExprMethodCall) {
        call.args.iter_mut().for_each(|argument| self.visit_expr_mut(argument));
        if let Some(table) = receiving_table(call, "delete", &self.context) {
            let rows = self.variables.iter_mut().filter(|variable| variable.table.as_ref() == Some(&table));
            rows.for_each(|row| row.table = None);
            self.suspects.retain(|suspect| suspect.table != table);
        } else if call.args.iter().any(|argument| self.is_context(argument)) {
            self.pass_on(call);
            self.note_write(call);
        } else if is_among(&call.method, MUTATORS) {
            self.visit_read(&mut call.receiver);
            self.change(&call.receiver);
        } else if is_among(&call.method, INSPECTORS) {
            self.visit_read(&mut call.receiver);
        } else {
            self.visit_expr_mut(&mut call.receiver);
            self.note_method(call);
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

fn prepares(method: &Ident) -> bool {
    let name = method.to_string();
    let name = name.split("_unstable").next().and_then(|name| name.split("_by").next());
    PREPARERS.split(' ').any(|preparer| name == Some(preparer))
}

/// The `account` of a place like `account.tags[0]`.
pub fn root_of(place: &Expr) -> &Expr {
    match place {
        Expr::Field(field) => root_of(&field.base),
        Expr::Index(index) => root_of(&index.expr),
        Expr::Unary(unary) => root_of(&unary.expr),
        Expr::MethodCall(call) if is_among(&call.method, ACCESSORS) => root_of(&call.receiver),
        _ => place,
    }
}

/// The call of `method` in an expression like `row.method().map_err(..)?`.
pub fn own_call(expression: &mut Expr) -> Option<&mut ExprMethodCall> {
    match expression {
        Expr::Try(tried) => own_call(&mut tried.expr),
        Expr::MethodCall(call) => {
            if is_among(&call.method, ADAPTERS) {
                own_call(&mut call.receiver)
            } else {
                Some(call)
            }
        }
        _ => None,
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
