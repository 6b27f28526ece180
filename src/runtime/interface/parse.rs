//! Reads an interface from WIT, and refuses whatever has no JSON form or exceeds a limit.
//!
//! Uses only the first stage of `wit_parser`. Its second stage links packages, which an interface does not
//! need, and walks shared types without a limit.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use wit_parser::{self as wit, Span, TypeDefKind, TypeId, UnresolvedPackage};

use super::{Case, Definition, DefinitionKind, Field, Function, Interface, Type, everyday, quote, shorten};

/// Maximum size of an interface's text, both as given and as stored in a component.
pub(super) const TEXT_BYTES_MAX: usize = 256 << 10;

/// Maximum length of a name.
const NAME_BYTES_MAX: usize = 100;

/// Maximum number of named types, of commands, of queries, and of the members of one type or function.
const COUNT_MAX: usize = 1_000;

/// Maximum number of flags in one type, as in the component model.
const FLAGS_MAX: usize = 32;

/// Maximum nesting of types, counted through named types.
const DEPTH_MAX: usize = 32;

/// Maximum number of types in an interface if every use of a named type counts with all its parts. Thirty
/// records that each contain the next twice would otherwise describe values with a billion fields.
const EXPANDED_MAX: usize = 1_000_000;

/// Maximum length of a message of the parser, which may quote the text.
const MESSAGE_BYTES_MAX: usize = 400;

const INTERFACES: [&str; 5] = ["types", "commands", "queries", "hooks", "events"];

impl Interface {
    /// Parses and checks WIT. The error names the first fault, and its line if it has one.
    pub fn parse(text: &str) -> Result<Interface, String> {
        if text.len() > TEXT_BYTES_MAX {
            return Err(format!(
                "the interface has {} bytes, the limit is {TEXT_BYTES_MAX}: shorten its comments, or split \
                 the machine",
                text.len()
            ));
        }
        read(text).map_err(|Flaw { offset, message }| match offset {
            Some(offset) => {
                let line = 1 + text.bytes().take(offset).filter(|byte| *byte == b'\n').count();
                format!("line {line}: {message}")
            }
            None => message,
        })
    }
}

/// A reason to refuse an interface.
struct Flaw {
    /// The position in the text.
    offset: Option<usize>,
    message: String,
}

fn flaw(span: Span, message: impl Into<String>) -> Flaw {
    Flaw { offset: span.is_known().then(|| span.start() as usize), message: message.into() }
}

fn read(text: &str) -> Result<Interface, Flaw> {
    let screened = screen(text)?;
    let parse = || {
        let mut sources = wit::SourceMap::default();
        sources.push_str("interface.wit", screened);
        sources.parse().map_err(|(_, error)| syntax_error(&error))
    };
    let group = std::panic::catch_unwind(parse)
        .unwrap_or_else(|_| Err(flaw(Span::default(), "the parser of WIT failed on this text")))?;
    let package = &group.main;
    let other = group.nested.first().map(|nested| &nested.name).or(package.foreign_deps.keys().next());
    if let Some(other) = other {
        let name = quote(&other.to_string());
        let message = format!("an interface is one package: copy the types of {name} into `interface types`");
        return Err(flaw(Span::default(), message));
    }
    if let Some((_, world)) = package.worlds.iter().next() {
        let message =
            format!("the world {} is no part of a machine's interface: remove it", quote(&world.name));
        return Err(flaw(world.span, message));
    }
    let interface = Converter::new(package).interface()?;
    let aliases = interface.aliases();
    if let Some(clash) = interface.types.iter().find(|ty| aliases.contains(&&*ty.name.to_lowercase())) {
        return Err(flaw(Span::default(), format!("two types are called `{}`: rename one", clash.name)));
    }
    if interface.to_stored_wit().len() > TEXT_BYTES_MAX {
        return Err(flaw(Span::default(), too_long_when_stored()));
    }
    Ok(interface)
}

fn syntax_error(error: &wit::ParseError) -> Flaw {
    let mut message = shorten(&error.to_string().replace('\n', "; "), MESSAGE_BYTES_MAX);
    if message.contains("found keyword") {
        message.push_str(" (write `%` before a keyword to use it as a name)");
    } else if message.contains("depends on itself") {
        message.push_str(" (WIT has no recursive types: refer to the inner value by a key)");
    } else if message.contains("invalid map key type") {
        message = "the keys of a map must be `string` or an integer type, such as `u64`".into();
    } else if message.contains("no `package` header") {
        message =
            "the interface has no package: begin it with a line such as `package local:machine;`".into();
    }
    flaw(error.kind().span(), message)
}

fn too_long_when_stored() -> String {
    format!(
        "the interface has more than {TEXT_BYTES_MAX} bytes, the limit, once it is formatted and its aliases \
         are replaced: use records instead of large aliases, or shorten its comments"
    )
}

/// Refuses the constructs that cost `wit_parser` quadratic time or memory. Returns the text with blanks for
/// its `/* */` comments, which the parser would garble into documentation, or panic on if they are empty.
fn screen(text: &str) -> Result<String, Flaw> {
    let is_word = |c: char| c.is_alphanumeric() || "%-_".contains(c);
    let (mut screened, mut parameters) = (String::with_capacity(text.len()), None);
    while let Some(first) = text[screened.len()..].chars().next() {
        let (offset, rest) = (screened.len(), &text[screened.len()..]);
        let refuse = |message: String| Err(Flaw { offset: Some(offset), message });
        let length = match first {
            '/' if rest.starts_with("//") => rest.find('\n').unwrap_or(rest.len()),
            '/' if rest.starts_with("/*") => match block_comment_length(rest) {
                Some(length) => length,
                None => return refuse("this comment has no end".into()),
            },
            _ if is_word(first) => rest.find(|c| !is_word(c)).unwrap_or(rest.len()),
            _ => first.len_utf8(),
        };
        let token = &rest[..length];
        match token {
            "resource" | "own" | "borrow" => {
                return refuse(format!(
                    "`{token}`: resources cannot be written to the log; pass an id, or write `%{token}` if \
                     this is a name"
                ));
            }
            "@" if !rest[1..].starts_with(|c: char| c.is_ascii_digit()) => {
                return refuse("attributes such as `@since` are not supported: remove this one".into());
            }
            "(" => parameters = Some(0),
            ")" => parameters = None,
            ":" => parameters = parameters.map(|count| count + 1),
            _ => {}
        }
        if parameters.is_some_and(|count| count > COUNT_MAX) {
            return refuse(format!("a function has more than {COUNT_MAX} parameters, the limit"));
        }
        if token == "/**/" || (token.starts_with("/*") && !token.starts_with("/**")) {
            screened.extend(std::iter::repeat_n(' ', length));
        } else {
            screened.push_str(token);
        }
    }
    Ok(screened)
}

/// Returns the length of the comment at the start of `text`. Such comments nest.
fn block_comment_length(text: &str) -> Option<usize> {
    let (mut depth, mut length) = (1, 2);
    while depth > 0 {
        match text.as_bytes().get(length..length + 2)? {
            b"/*" => (depth, length) = (depth + 1, length + 2),
            b"*/" => (depth, length) = (depth - 1, length + 2),
            _ => length += 1,
        }
    }
    Some(length)
}

/// The size of a type, including the named types in it.
#[derive(Clone, Copy)]
struct Extent {
    depth: usize,
    parts: usize,
}

/// Converts a parsed package into the model.
struct Converter<'a> {
    package: &'a UnresolvedPackage,
    /// The final target of each alias, except those of the everyday types.
    targets: HashMap<TypeId, wit::Type>,
    definitions: HashMap<TypeId, (Arc<Definition>, Extent)>,
    /// A lower bound for the length of the types converted so far, as WIT. Aliases can multiply it.
    text_bytes: usize,
    /// The number of types converted so far, with all parts of named types.
    parts: usize,
    /// The greatest depth reached in the current definition.
    depth: usize,
}

impl<'a> Converter<'a> {
    fn new(package: &'a UnresolvedPackage) -> Converter<'a> {
        let (targets, definitions) = (HashMap::new(), HashMap::new());
        Converter { package, targets, definitions, text_bytes: 0, parts: 0, depth: 0 }
    }

    fn interface(mut self) -> Result<Interface, Flaw> {
        let package = self.package.name.to_string();
        check_name(&package, Span::default())?;
        let types = self.named_types()?;
        let mut interface =
            Interface { package, docs: docs(&self.package.docs), types, ..Interface::default() };
        let mut callable = HashSet::new();
        for (_, source) in self.package.interfaces.iter() {
            let name = source.name.as_deref().unwrap_or_default();
            if !INTERFACES.contains(&name) {
                let message = format!("unknown interface {}: use {}", quote(name), INTERFACES.join(", "));
                return Err(flaw(source.span, message));
            }
            check_members(
                name,
                "functions",
                source.span,
                source.functions.values().map(|f| (&f.name, f.span)),
            )?;
            for function in source.functions.values() {
                if name != "hooks" && !callable.insert(function.name.to_ascii_lowercase()) {
                    let message = format!("`{}` is both a command and a query: rename one", function.name);
                    return Err(flaw(function.span, message));
                }
                let converted = self.function(function)?;
                place(&mut interface, name, converted).map_err(|message| flaw(function.span, message))?;
            }
            if name == "events" {
                interface.event = Some(self.event(source)?);
            }
        }
        // Gives the types the order that they have after printing and parsing.
        if interface.has_separate_event() {
            interface.types.sort_by_key(|definition| definition.name == "event");
        }
        Ok(interface)
    }

    /// Converts all named types. The parser lists each type after those that it refers to.
    fn named_types(&mut self) -> Result<Vec<Arc<Definition>>, Flaw> {
        let (mut types, mut names) = (Vec::new(), HashSet::new());
        for (id, source) in self.package.types.iter() {
            if let TypeDefKind::Type(target) = source.kind
                && everyday_type(source).is_none()
            {
                self.targets.insert(id, self.target(target));
            }
            let Some(name) = &source.name else { continue };
            let parts_before = self.parts;
            self.depth = 1;
            let Some(kind) = self.members(name, source)? else { continue };
            check_name(name, source.span)?;
            if !names.insert(name.to_ascii_lowercase()) {
                let message = format!("two types are called `{name}`: rename one, or share it with `use`");
                return Err(flaw(source.span, message));
            }
            if types.len() == COUNT_MAX {
                return Err(flaw(source.span, format!("there are more than {COUNT_MAX} types, the limit")));
            }
            let definition = Arc::new(Definition { name: name.clone(), docs: docs(&source.docs), kind });
            let extent = Extent { depth: self.depth, parts: self.parts - parts_before };
            self.definitions.insert(id, (definition.clone(), extent));
            types.push(definition);
        }
        Ok(types)
    }

    /// Converts the members of a record, variant, enum or flags. `None` for an alias.
    fn members(&mut self, name: &str, source: &wit::TypeDef) -> Result<Option<DefinitionKind>, Flaw> {
        let case = |name: &String, text: &wit::Docs, ty| Case { name: name.clone(), docs: docs(text), ty };
        let mut member_type = |ty: wit::Type, member: &str, span: Span| {
            self.convert(ty, 2)
                .map_err(|why| flaw(span, format!("{}: {why}", quote(&format!("{name}.{member}")))))
        };
        Ok(Some(match &source.kind {
            TypeDefKind::Record(wit::Record { fields }) => {
                check_members(name, "fields", source.span, fields.iter().map(|f| (&f.name, f.span)))?;
                let convert = |field: &wit::Field| {
                    let ty = member_type(field.ty, &field.name, field.span)?;
                    Ok(Field { name: field.name.clone(), docs: docs(&field.docs), ty })
                };
                DefinitionKind::Record(fields.iter().map(convert).collect::<Result<_, Flaw>>()?)
            }
            TypeDefKind::Variant(wit::Variant { cases }) => {
                check_members(name, "cases", source.span, cases.iter().map(|c| (&c.name, c.span)))?;
                let convert = |source: &wit::Case| {
                    let ty = source.ty.map(|ty| member_type(ty, &source.name, source.span)).transpose()?;
                    Ok(case(&source.name, &source.docs, ty))
                };
                DefinitionKind::Variant(cases.iter().map(convert).collect::<Result<_, Flaw>>()?)
            }
            TypeDefKind::Enum(wit::Enum { cases }) => {
                check_members(name, "cases", source.span, cases.iter().map(|c| (&c.name, c.span)))?;
                DefinitionKind::Enum(cases.iter().map(|c| case(&c.name, &c.docs, None)).collect())
            }
            TypeDefKind::Flags(wit::Flags { flags }) => {
                if !(1..=FLAGS_MAX).contains(&flags.len()) {
                    let message =
                        format!("{} has {} flags, but must have 1 to {FLAGS_MAX}", quote(name), flags.len());
                    return Err(flaw(source.span, message));
                }
                check_members(name, "flags", source.span, flags.iter().map(|f| (&f.name, f.span)))?;
                DefinitionKind::Flags(flags.iter().map(|f| case(&f.name, &f.docs, None)).collect())
            }
            _ => return Ok(None),
        }))
    }

    fn function(&mut self, source: &wit::Function) -> Result<Function, Flaw> {
        let name = &source.name;
        if source.kind.is_async() {
            return Err(flaw(
                source.span,
                format!("`{name}` is `async`, but machines never wait: remove the word"),
            ));
        }
        check_members(name, "parameters", source.span, source.params.iter().map(|p| (&p.name, p.span)))?;
        let mut parameters = Vec::new();
        for wit::Param { name: parameter, ty, span } in &source.params {
            let refuse = |why| flaw(*span, format!("the parameter `{parameter}` of `{name}`: {why}"));
            let ty = self.convert(*ty, 1).map_err(refuse)?;
            parameters.push(Field { name: parameter.clone(), docs: String::new(), ty });
        }
        let result = source.result.map(|ty| self.convert(ty, 1)).transpose();
        let result = result.map_err(|why| flaw(source.span, format!("the result of `{name}`: {why}")))?;
        let (answer, error, is_fallible) = match result {
            Some(Type::Result(ok, err)) => (ok.map(|ok| *ok), err.map(|err| *err), true),
            other => (other, None, false),
        };
        Ok(Function { name: name.clone(), docs: docs(&source.docs), parameters, answer, error, is_fallible })
    }

    fn event(&self, source: &wit::Interface) -> Result<Arc<Definition>, Flaw> {
        if let Some(id) = source.types.get("event")
            && let wit::Type::Id(id) = self.target(wit::Type::Id(*id))
            && let Some((definition, _)) = self.definitions.get(&id)
            && definition.name == "event"
            && matches!(definition.kind, DefinitionKind::Variant(_) | DefinitionKind::Enum(_))
        {
            return Ok(definition.clone());
        }
        Err(flaw(source.span, "`interface events` must have a variant or enum called `event`"))
    }

    fn target(&self, ty: wit::Type) -> wit::Type {
        match ty {
            wit::Type::Id(id) => self.targets.get(&id).copied().unwrap_or(ty),
            _ => ty,
        }
    }

    /// Converts a type that is nested `depth` levels deep.
    fn convert(&mut self, ty: wit::Type, depth: usize) -> Result<Type, String> {
        self.count(Extent { depth, parts: 1 }, "u8,".len())?;
        Ok(match self.target(ty) {
            wit::Type::Bool => Type::Bool,
            wit::Type::U8 => Type::U8,
            wit::Type::U16 => Type::U16,
            wit::Type::U32 => Type::U32,
            wit::Type::U64 => Type::U64,
            wit::Type::S8 => Type::S8,
            wit::Type::S16 => Type::S16,
            wit::Type::S32 => Type::S32,
            wit::Type::S64 => Type::S64,
            wit::Type::F32 => Type::F32,
            wit::Type::F64 => Type::F64,
            wit::Type::Char => Type::Char,
            wit::Type::String => Type::String,
            wit::Type::ErrorContext => return Err("`error-context` has no JSON form: use a string".into()),
            wit::Type::Id(id) => match self.definitions.get(&id).cloned() {
                Some((definition, inner)) => {
                    let extent = Extent { depth: depth + inner.depth - 1, ..inner };
                    self.count(extent, definition.name.len() - 1)?;
                    Type::Named(definition)
                }
                None => match everyday_type(&self.package.types[id]) {
                    Some(ty) => ty.clone(),
                    None => self.convert_unnamed(&self.package.types[id].kind, depth)?,
                },
            },
        })
    }

    fn convert_unnamed(&mut self, kind: &TypeDefKind, depth: usize) -> Result<Type, String> {
        let mut inner = |ty: &wit::Type| self.convert(*ty, depth + 1);
        match kind {
            TypeDefKind::List(item) => Ok(match inner(item)? {
                Type::U8 => Type::Bytes,
                item => Type::List(Box::new(item)),
            }),
            TypeDefKind::Option(some) => match inner(some)? {
                Type::Option(_) => Err(
                    "`option<option<T>>` has no JSON form, since both kinds of none would be null: use a \
                         variant"
                        .into(),
                ),
                some => Ok(Type::Option(Box::new(some))),
            },
            TypeDefKind::Tuple(wit::Tuple { types }) if (1..=COUNT_MAX).contains(&types.len()) => {
                types.iter().map(inner).collect::<Result<_, _>>().map(Type::Tuple)
            }
            TypeDefKind::Tuple(wit::Tuple { types }) => {
                Err(format!("a tuple has {} elements, but must have 1 to {COUNT_MAX}", types.len()))
            }
            TypeDefKind::Map(key, value) => match inner(key)? {
                key if key == Type::String || key.integer_range().is_some() => {
                    Ok(Type::Map(Box::new(key), Box::new(inner(value)?)))
                }
                key => Err(format!("the keys of a map must be `string` or an integer type, not `{key}`")),
            },
            TypeDefKind::Result(wit::Result_ { ok, err }) => {
                let mut side = |ty: &Option<wit::Type>| ty.as_ref().map(&mut inner).transpose();
                Ok(Type::Result(side(ok)?.map(Box::new), side(err)?.map(Box::new)))
            }
            TypeDefKind::FixedLengthList(..) => {
                Err("lists of a fixed length are not supported: use `list<T>` or a tuple".into())
            }
            TypeDefKind::Stream(_) => {
                Err("a `stream` cannot be written to the log: use a list, or events".into())
            }
            other => Err(format!("a `{}` cannot be written to the log: use a plain value", other.as_str())),
        }
    }

    /// Counts a type towards the limits.
    fn count(&mut self, extent: Extent, text_bytes: usize) -> Result<(), String> {
        self.depth = self.depth.max(extent.depth);
        self.parts += extent.parts;
        self.text_bytes += text_bytes;
        if extent.depth > DEPTH_MAX {
            Err(format!("types are nested more than {DEPTH_MAX} levels deep, the limit: flatten them"))
        } else if self.parts > EXPANDED_MAX {
            Err(format!(
                "the interface has more than {EXPANDED_MAX} parts, the limit, if each use of a type counts \
                 with all its parts: use large types less often"
            ))
        } else if self.text_bytes > TEXT_BYTES_MAX {
            Err(too_long_when_stored())
        } else {
            Ok(())
        }
    }
}

/// Recognizes a declaration such as `type statehouse-date = string;`.
fn everyday_type(source: &wit::TypeDef) -> Option<&'static Type> {
    let (_, ty) = everyday::ALIASES.iter().find(|(name, _)| source.name.as_deref() == Some(*name))?;
    matches!(source.kind, TypeDefKind::Type(wit::Type::String)).then_some(ty)
}

/// Adds a function that is declared in the WIT interface `owner`.
fn place(interface: &mut Interface, owner: &str, function: Function) -> Result<(), String> {
    let name = function.name.clone();
    match (owner, name.as_str()) {
        ("commands", _) => interface.commands.push(function),
        ("queries", _) => interface.queries.push(function),
        ("hooks", "init" | "upgrade") if function.answer.is_some() => {
            return Err(format!("the hook `{name}` cannot answer: let it return nothing, or `result<_, E>`"));
        }
        ("hooks", "init") => interface.init = Some(function),
        ("hooks", "upgrade") => interface.upgrade = Some(function),
        ("hooks", _) => return Err(format!("unknown hook `{name}`: use init, upgrade")),
        _ => return Err(format!("move the function `{name}` from `{owner}` to `commands` or `queries`")),
    }
    Ok(())
}

fn check_name(name: &str, span: Span) -> Result<(), Flaw> {
    if name.len() > NAME_BYTES_MAX {
        let message =
            format!("the name {} has {} bytes, the limit is {NAME_BYTES_MAX}", quote(name), name.len());
        return Err(flaw(span, message));
    }
    Ok(())
}

/// Checks the number and the names of the members of `owner`. As in the component model, names must differ
/// in more than their case.
fn check_members<'a>(
    owner: &str,
    plural: &str,
    span: Span,
    members: impl ExactSizeIterator<Item = (&'a String, Span)>,
) -> Result<(), Flaw> {
    let owner = quote(owner);
    if members.len() > COUNT_MAX {
        return Err(flaw(span, format!("{owner} has {} {plural}, the limit is {COUNT_MAX}", members.len())));
    }
    let mut seen = HashSet::new();
    for (name, span) in members {
        check_name(name, span)?;
        if !seen.insert(name.to_ascii_lowercase()) {
            return Err(flaw(span, format!("{owner} has two {plural} called `{name}`: rename one")));
        }
    }
    Ok(())
}

/// Normalizes a comment, so that printing and parsing leave it unchanged and `\n` is its only line break in
/// any language.
fn docs(source: &wit::Docs) -> String {
    let text = source.contents.as_deref().unwrap_or_default().replace('\u{feff}', "");
    let lines: Vec<&str> = text.split(['\n', '\r', '\u{2028}', '\u{2029}']).map(str::trim_end).collect();
    let indentation = |line: &&str| line.len() - line.trim_ascii_start().len();
    let margin = lines.iter().filter(|line| !line.is_empty()).map(indentation).min().unwrap_or(0);
    let lines: Vec<&str> = lines.iter().map(|line| line.get(margin..).unwrap_or_default()).collect();
    lines.join("\n").trim_matches('\n').to_owned()
}
