//! Checks JSON against types, and writes its canonical form, which `docs/encoding.md` defines.
//!
//! The types direct the reading, so their depth bounds the recursion and no tree of values is built.

use std::borrow::Cow;
use std::ops::Range;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::de::IgnoredAny;

use super::everyday::{self, DECIMAL_DIGITS_MAX};
use super::form::{JsonField, JsonForm, JsonType};
use super::scan::{Scanner, check_nesting, is_number};
use super::{Case, Field, Function, Interface, QUOTED_BYTES_MAX, Type, list, quote, shorten};
use crate::json::below;

/// The floats that are written as strings.
const NON_FINITE: [&str; 3] = ["NaN", "Infinity", "-Infinity"];

impl Interface {
    /// Hashes the function and the arguments of a command, in a form that no compatible upgrade changes.
    /// `None` if the bytes are no valid call. Machines store the result, so the form must stay as it is.
    pub fn fingerprint(&self, command: &[u8]) -> Option<blake3::Hash> {
        let input = Scanner::new(std::str::from_utf8(command).ok()?);
        let output = String::with_capacity(command.len());
        let mut encoder = Encoder { input, output, is_for_fingerprint: true, default_bytes_left: 0 };
        encoder.input.peek().filter(|first| *first == b'{')?;
        let name = encoder.next_key(0).ok()??;
        let function = self.commands.iter().find(|function| function.name == name)?;
        encoder.input.peek().filter(|first| *first == b'{')?;
        encoder.fields(&function.parameters, "argument").ok()?;
        let is_whole = encoder.input.eat(b'}') && encoder.input.peek().is_none();
        is_whole.then(|| blake3::hash(&function.call(&encoder.output)))
    }
}

impl Function {
    /// Checks an object of arguments, and returns the bytes of the call: `{"NAME":{ARGUMENTS}}`. Empty input
    /// means `{}`.
    pub fn encode_arguments(&self, json: &[u8]) -> Result<Vec<u8>, String> {
        self.canonical_arguments(json).map(|arguments| self.call(&arguments))
    }

    /// Checks an object of arguments, and returns its canonical form: the input of a hook.
    pub fn canonical_arguments(&self, json: &[u8]) -> Result<String, String> {
        let text = match std::str::from_utf8(json) {
            Ok(text) if !text.bytes().take(2).any(|byte| byte == 0) => text.trim_start_matches('\u{feff}'),
            _ => {
                return Err(
                    "the arguments must be JSON in UTF-8, but are binary or in another encoding".into()
                );
            }
        };
        let text = if text.trim_ascii().is_empty() { "{}" } else { text };
        transcode(text, |encoder| {
            if encoder.input.peek() != Some(b'{') {
                let (names, found) = (names(&self.parameters), encoder.input.found());
                return Err(format!("expected an object of arguments ({names}), found {found}").into());
            }
            encoder.fields(&self.parameters, "argument")
        })
        .map_err(Mismatch::into_message)
    }

    /// Like [`encode_arguments`](Self::encode_arguments), for pairs of a name and a word, as in a query
    /// string. A value that is a string in JSON has no quotes; all else is JSON.
    pub fn encode_words<N: AsRef<str>, W: AsRef<str>>(
        &self,
        words: impl IntoIterator<Item = (N, W)>,
    ) -> Result<Vec<u8>, String> {
        self.canonical_words(words).map(|arguments| self.call(&arguments))
    }

    fn canonical_words<N: AsRef<str>, W: AsRef<str>>(
        &self,
        words: impl IntoIterator<Item = (N, W)>,
    ) -> Result<String, String> {
        let mut object = String::from("{");
        for (name, word) in words {
            let name = name.as_ref();
            let index = find_field(&self.parameters, name, "argument")?;
            let ty = &self.parameters[index].ty;
            let value = transcode(&word_as_json(ty, word.as_ref()), |encoder| encoder.value(ty));
            let value = value.map_err(|mismatch| mismatch.inside(name).into_message())?;
            object.push_str(&format!("{}\"{name}\":{value}", if object.len() > 1 { "," } else { "" }));
        }
        object.push('}');
        self.canonical_arguments(object.as_bytes())
    }

    /// Like [`encode_words`](Self::encode_words), for a command line. A word is `NAME=VALUE` if `NAME` is a
    /// parameter. The other words fill the remaining parameters in order.
    pub fn encode_command_line(&self, words: &[impl AsRef<str>]) -> Result<Vec<u8>, String> {
        self.canonical_command_line(words).map(|arguments| self.call(&arguments))
    }

    /// Checks the words of a command line, and returns the canonical object of arguments.
    pub fn canonical_command_line(&self, words: &[impl AsRef<str>]) -> Result<String, String> {
        let (mut pairs, mut positional) = (Vec::new(), Vec::new());
        for word in words.iter().map(AsRef::as_ref) {
            match word.split_once('=') {
                Some(pair) if self.parameters.iter().any(|parameter| parameter.name == pair.0) => {
                    pairs.push(pair)
                }
                _ => positional.push(word),
            }
        }
        let is_named = |parameter: &&Field| pairs.iter().any(|(name, _)| *name == parameter.name);
        let remaining: Vec<&Field> =
            self.parameters.iter().filter(|parameter| !is_named(parameter)).collect();
        if let Some(name) = positional.iter().find_map(|word| misspelt_name(word)) {
            let remedy = match self.parameters.iter().find(|it| folded(&it.name) == folded(name)) {
                Some(meant) => format!("write `{}`", meant.name),
                None => format!("the parameters are {}", names(&self.parameters)),
            };
            return Err(format!(
                "unknown argument {}: {remedy}. If the whole word is a value, put NAME= before it",
                quote(name)
            ));
        }
        if let Some(extra) = positional.get(remaining.len()) {
            let names = names(&self.parameters);
            return Err(format!("too many arguments: {} is left over (parameters: {names})", quote(extra)));
        }
        pairs.extend(remaining.iter().map(|parameter| parameter.name.as_str()).zip(positional));
        self.canonical_words(pairs)
    }

    /// Finds a parameter. The error lists those that exist.
    pub fn parameter(&self, name: &str) -> Result<&Field, String> {
        find_field(&self.parameters, name, "argument").map(|index| &self.parameters[index])
    }

    fn call(&self, arguments: &str) -> Vec<u8> {
        ["{\"", &self.name, "\":", arguments, "}"].concat().into_bytes()
    }
}

/// Returns the name in a word that looks like `NAME=VALUE`. The padding of base64 does not count.
fn misspelt_name(word: &str) -> Option<&str> {
    let (name, _) = word.trim_end_matches('=').split_once('=')?;
    let is_of_name = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    (!name.is_empty() && name.bytes().all(is_of_name)).then_some(name)
}

/// A name without the case and the separators in which languages differ.
fn folded(name: &str) -> String {
    name.replace(['-', '_'], "").to_ascii_lowercase()
}

/// Adds the quotes that a word of the type `ty` leaves out.
pub(crate) fn word_as_json<'a>(ty: &impl JsonType, word: &'a str) -> Cow<'a, str> {
    let is_bare = match ty.form() {
        JsonForm::Option(inner) => return word_as_json(inner, word),
        JsonForm::Scalar(Type::String | Type::Char | Type::Bytes) => true,
        JsonForm::Scalar(Type::F32 | Type::F64) => NON_FINITE.contains(&word),
        JsonForm::Scalar(Type::Timestamp | Type::Date | Type::Decimal | Type::Uuid) => !word.starts_with('"'),
        JsonForm::Cases(_) => !word.trim_start().starts_with(['{', '"']),
        _ => false,
    };
    if is_bare { Cow::Owned(json_string(word)) } else { Cow::Borrowed(word) }
}

/// The same for a type of an interface. The result is not checked.
pub fn word_to_json<'a>(ty: &Type, word: &'a str) -> Cow<'a, str> {
    word_as_json(ty, word)
}

/// Checks a value, and returns its canonical form, with at most `default_bytes_max` of defaults filled in.
pub(crate) fn canonical_value(
    ty: &impl JsonType,
    json: &str,
    default_bytes_max: usize,
) -> Result<String, String> {
    let canonical = transcode(json, |encoder| {
        encoder.default_bytes_left = default_bytes_max;
        encoder.value(ty)
    });
    canonical.map_err(Mismatch::into_message)
}

/// Splits an object into its names and the unchecked texts of their values. Refuses a repeated name.
pub fn json_members(json: &str) -> Result<Vec<(Cow<'_, str>, &str)>, String> {
    let mut members = Vec::new();
    let split = transcode(json, |encoder| {
        encoder.check_next(b'{', "an object")?;
        while let Some(name) = encoder.next_key(members.len())? {
            members.push((name, encoder.raw_value()?));
        }
        Ok(())
    });
    split.map_err(Mismatch::into_message)?;
    match repeated_key(&members) {
        Some(name) => Err(format!("duplicate member {}", quote(name))),
        None => Ok(members),
    }
}

/// Splits an array into the unchecked texts of its elements.
pub fn json_elements(json: &str) -> Result<Vec<&str>, String> {
    let mut elements = Vec::new();
    let split = transcode(json, |encoder| {
        encoder.check_next(b'[', "an array")?;
        while encoder.has_next(elements.len(), b']')? {
            elements.push(encoder.raw_value()?);
        }
        Ok(())
    });
    split.map(|_| elements).map_err(Mismatch::into_message)
}

fn repeated_key<'a, V>(entries: &'a [(Cow<'_, str>, V)]) -> Option<&'a str> {
    let mut keys: Vec<&str> = entries.iter().map(|(key, _)| &**key).collect();
    keys.sort_unstable();
    keys.windows(2).find(|pair| pair[0] == pair[1]).map(|pair| pair[0])
}

/// Runs `read`, which must consume all of `text`, and returns what it wrote.
fn transcode<'a>(text: &'a str, read: impl FnOnce(&mut Encoder<'a>) -> Checked) -> Result<String, Mismatch> {
    let mut encoder = Encoder {
        input: Scanner::new(text),
        output: String::with_capacity(text.len()),
        is_for_fingerprint: false,
        default_bytes_left: 0,
    };
    if let Err(mismatch) = read(&mut encoder) {
        // No type is as deep as the limit, so only refused texts can exceed it.
        check_nesting(text)?;
        return Err(mismatch);
    }
    match encoder.input.peek() {
        None => Ok(encoder.output),
        Some(_) => Err(encoder.syntax_error("the end of the text")),
    }
}

/// A value that does not fit its type.
pub(crate) struct Mismatch {
    /// Such as `items[1].name`.
    path: String,
    message: String,
}

type Checked = Result<(), Mismatch>;

impl From<String> for Mismatch {
    fn from(message: String) -> Mismatch {
        Mismatch { path: String::new(), message }
    }
}

impl Mismatch {
    /// Prepends a step to the path.
    pub(crate) fn inside(self, step: &str) -> Mismatch {
        let path = if self.path.is_empty() { step.to_owned() } else { below(step, &self.path) };
        Mismatch { path, ..self }
    }

    pub(crate) fn into_message(self) -> String {
        if self.path.is_empty() { self.message } else { format!("{}: {}", self.path, self.message) }
    }
}

/// Reads values and writes their canonical form.
struct Encoder<'a> {
    input: Scanner<'a>,
    output: String,
    /// Whether fields and flags are sorted by name, and integers of all widths look alike.
    is_for_fingerprint: bool,
    /// A field whose default is longer than this counts as missing.
    default_bytes_left: usize,
}

impl<'a> Encoder<'a> {
    fn value(&mut self, ty: &impl JsonType) -> Checked {
        let start = self.input;
        let fits = match (ty.form(), self.input.peek()) {
            (JsonForm::Option(_), _) if self.input.eat_null() => self.write("null"),
            (JsonForm::Option(inner), _) => return self.value(inner),
            (JsonForm::Any, _) => return self.any(),
            (JsonForm::List(item), Some(b'[')) => self.array(|_| Some(item))?.is_some(),
            (JsonForm::Set(item), Some(b'[')) => return self.set(item),
            (JsonForm::Tuple(types), Some(b'[')) => self.array(|at| types.get(at))? == Some(types.len()),
            (JsonForm::Map(key, value), Some(b'{')) => return self.map(key, value),
            (JsonForm::Result(ok, err), Some(b'{')) => self.result(ok, err)?,
            (JsonForm::Record(fields), Some(b'{')) => return self.fields(fields, "field"),
            (JsonForm::Flags(flags), Some(b'[')) => return self.flags(flags),
            (JsonForm::Cases(cases), _) => self.case(ty, cases)?,
            (JsonForm::Scalar(ty), _) => match self.input.string()? {
                Some(text) => self.quoted(ty, &text),
                None => self.unquoted(ty),
            },
            _ => false,
        };
        if fits { Ok(()) } else { Err(format!("expected {}, found {}", expected(ty), start.found()).into()) }
    }

    /// Writes `text`. Returns `true`, for callers that report whether a value fits.
    fn write(&mut self, text: &str) -> bool {
        self.output.push_str(text);
        true
    }

    /// Writes a value that was given as a string, if it fits.
    fn quoted(&mut self, ty: &Type, text: &str) -> bool {
        match ty {
            Type::U64 | Type::S64 if self.is_for_fingerprint => self.output.push_str(text),
            Type::Timestamp | Type::Date | Type::Decimal | Type::Uuid => {
                return everyday::canonical(ty, text).is_some_and(|text| self.write(&json_string(&text)));
            }
            _ => write_string(&mut self.output, text),
        }
        match ty {
            Type::String => true,
            Type::Char => text.chars().take(2).count() == 1,
            Type::Bytes => STANDARD.decode(text).is_ok(),
            Type::U64 | Type::S64 => is_integer_of(ty, text),
            Type::F32 | Type::F64 => NON_FINITE.contains(&text),
            _ => false,
        }
    }

    /// Reads and writes a number or a boolean, if it fits.
    fn unquoted(&mut self, ty: &Type) -> bool {
        let word = self.input.word();
        match ty {
            Type::Bool => matches!(word, "true" | "false") && self.write(word),
            Type::U64 | Type::S64 | Type::Decimal => self.quoted(ty, word),
            Type::F32 | Type::F64 => canonical_float(ty, word).is_some_and(|text| self.write(&text)),
            _ => is_integer_of(ty, word) && self.write(word),
        }
    }

    /// Reads an array, and returns its length; `None` if `type_at` has no type for an element.
    fn array<'t, T: JsonType + 't>(
        &mut self,
        type_at: impl Fn(usize) -> Option<&'t T>,
    ) -> Result<Option<usize>, Mismatch> {
        self.output.push('[');
        let mut length = 0;
        while self.has_next(length, b']')? {
            let Some(ty) = type_at(length) else { return Ok(None) };
            if length > 0 {
                self.output.push(',');
            }
            self.value(ty).map_err(|mismatch| mismatch.inside(&format!("[{length}]")))?;
            length += 1;
        }
        self.output.push(']');
        Ok(Some(length))
    }

    fn set(&mut self, item: &impl JsonType) -> Checked {
        let start = self.output.len();
        self.array(|_| Some(item))?;
        let written = self.output.split_off(start);
        let mut elements = json_elements(&written)?;
        elements.sort_unstable();
        elements.dedup();
        self.output.extend(["[", &elements.join(","), "]"]);
        Ok(())
    }

    /// Copies any valid JSON onto one line.
    fn any(&mut self) -> Checked {
        let json = self.raw_value()?;
        check_nesting(json)?;
        serde_json::from_str::<IgnoredAny>(json).map_err(|why| format!("invalid JSON: {why}"))?;
        self.output.extend(json.split(['\n', '\r']));
        Ok(())
    }

    /// Reads a record or the arguments of a function. `noun` is the word for one member.
    fn fields<F: JsonField>(&mut self, fields: &[F], noun: &str) -> Checked {
        let start = self.output.len();
        let mut values: Vec<(&F, Option<Range<usize>>)> = fields.iter().map(|field| (field, None)).collect();
        let mut count = 0;
        while let Some(name) = self.next_key(count)? {
            let index = find_field(fields, &name, noun)?;
            if values[index].1.is_some() {
                return Err(format!("duplicate {noun} `{name}`").into());
            }
            let value_start = self.output.len() - start;
            self.value(fields[index].ty()).map_err(|mismatch| mismatch.inside(&name))?;
            values[index].1 = Some(value_start..self.output.len() - start);
            count += 1;
        }
        let written = self.output.split_off(start);
        self.output.push('{');
        if self.is_for_fingerprint {
            values.sort_unstable_by(|a, b| a.0.name().cmp(b.0.name()));
        }
        for (field, range) in values {
            let (name, ty) = (field.name(), field.ty());
            match (range.map(|range| &written[range]), field.default_json(), ty.form()) {
                (None | Some("null"), None, JsonForm::Option(_)) | (None, None, JsonForm::Any) => {}
                (Some(value), ..) => self.write_entry(start, name, value),
                (None, Some(default), _) if name.len() + default.len() <= self.default_bytes_left => {
                    self.default_bytes_left -= name.len() + default.len();
                    self.write_entry(start, name, default);
                }
                (None, ..) => return Err(format!("missing {noun} `{name}` of type {}", type_name(ty)).into()),
            }
        }
        self.output.push('}');
        Ok(())
    }

    fn map<T: JsonType>(&mut self, key_type: &Type, value_type: &T) -> Checked {
        let start = self.output.len();
        let mut entries: Vec<(Cow<str>, Range<usize>)> = Vec::new();
        let shown = |key: &str| format!("{:?}", &key[..key.floor_char_boundary(QUOTED_BYTES_MAX)]);
        while let Some(key) = self.next_key(entries.len())? {
            if *key_type != Type::String && !is_integer_of(key_type, &key) {
                return Err(
                    format!("expected a key of type {}, found {}", expected(key_type), shown(&key)).into()
                );
            }
            let value_start = self.output.len() - start;
            self.value(value_type).map_err(|mismatch| mismatch.inside(&format!("[{}]", shown(&key))))?;
            entries.push((key, value_start..self.output.len() - start));
        }
        if !T::KEEPS_ORDER {
            entries.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        }
        if let Some(key) = repeated_key(&entries) {
            return Err(format!("duplicate key {}", shown(key)).into());
        }
        let written = self.output.split_off(start);
        self.output.push('{');
        for (key, range) in entries {
            self.write_entry(start, &key, &written[range]);
        }
        self.output.push('}');
        Ok(())
    }

    /// Adds an entry to the object whose opening brace is at `start`.
    fn write_entry(&mut self, start: usize, key: &str, value: &str) {
        if self.output.len() > start + 1 {
            self.output.push(',');
        }
        write_string(&mut self.output, key);
        self.output.extend([":", value]);
    }

    fn flags<T>(&mut self, flags: &[Case<T>]) -> Checked {
        let (mut are_set, mut count) = (vec![false; flags.len()], 0);
        while self.has_next(count, b']')? {
            let found = self.input;
            let name = self.input.string()?;
            let Some(index) = flags.iter().position(|flag| Some(flag.name.as_str()) == name.as_deref())
            else {
                return Err(
                    format!("expected a flag ({}), found {}", case_names(flags), found.found()).into()
                );
            };
            if std::mem::replace(&mut are_set[index], true) {
                return Err(format!("duplicate flag `{}`", flags[index].name).into());
            }
            count += 1;
        }
        let set = flags.iter().zip(are_set).filter(|(_, is_set)| *is_set);
        let mut set: Vec<String> = set.map(|(flag, _)| json_string(&flag.name)).collect();
        if self.is_for_fingerprint {
            set.sort_unstable();
        }
        self.output.extend(["[", &set.join(","), "]"]);
        Ok(())
    }

    /// Reads a case of the variant or enum `ty`. Returns whether it has the form of one.
    fn case<T: JsonType>(&mut self, ty: &T, cases: &[Case<T>]) -> Result<bool, Mismatch> {
        let has_value = self.input.peek() == Some(b'{');
        let name = if has_value { self.next_key(0)? } else { self.input.string()? };
        let Some(name) = name else { return Ok(false) };
        let Some(case) = cases.iter().find(|case| case.name == name) else {
            let (name, ty) = (quote(&name), ty.name());
            return Err(format!("unknown case {name} of {ty} (cases: {})", case_names(cases)).into());
        };
        match (&case.ty, has_value) {
            (Some(value), true) => self.only_entry(&name, Some(value)),
            (None, false) => Ok(self.write(&json_string(&name))),
            (Some(value), false) => {
                let (ty, value) = (ty.name(), type_name(value));
                Err(format!("the case `{name}` of {ty} needs a value: write {{\"{name}\":<{value}>}}").into())
            }
            (None, true) => {
                Err(format!("the case `{name}` of {} has no value: write \"{name}\"", ty.name()).into())
            }
        }
    }

    /// Reads an inner result. Returns whether it has the form of one.
    fn result<T: JsonType>(&mut self, ok: Option<&T>, err: Option<&T>) -> Result<bool, Mismatch> {
        match self.next_key(0)?.as_deref() {
            Some("ok") => self.only_entry("ok", ok),
            Some("err") => self.only_entry("err", err),
            _ => Ok(false),
        }
    }

    /// Reads the value of the key `name`, `null` if it has no type. Returns whether the object ends there.
    fn only_entry(&mut self, name: &str, ty: Option<&impl JsonType>) -> Result<bool, Mismatch> {
        self.output.push('{');
        write_string(&mut self.output, name);
        self.output.push(':');
        match ty {
            Some(ty) => self.value(ty).map_err(|mismatch| mismatch.inside(name))?,
            None if self.input.eat_null() => self.output.push_str("null"),
            None => {
                return Err(
                    Mismatch::from(format!("expected null, found {}", self.input.found())).inside(name)
                );
            }
        }
        self.output.push('}');
        Ok(!self.has_next(1, b'}')?)
    }

    /// Moves to the next element of an array or object, of which `count` were read. With a `count` of 0, the
    /// opening bracket or brace must be next.
    fn has_next(&mut self, count: usize, closing: u8) -> Result<bool, Mismatch> {
        if count == 0 {
            self.input.eat(if closing == b']' { b'[' } else { b'{' });
        }
        if self.input.eat(closing) {
            Ok(false)
        } else if count == 0 || self.input.eat(b',') {
            Ok(true)
        } else {
            Err(self.syntax_error(&format!("`,` or `{}`", char::from(closing))))
        }
    }

    /// Reads the next key of an object, and its colon.
    fn next_key(&mut self, count: usize) -> Result<Option<Cow<'a, str>>, Mismatch> {
        if !self.has_next(count, b'}')? {
            return Ok(None);
        }
        let key = self.input.string()?.ok_or_else(|| self.syntax_error("a name in double quotes"))?;
        if self.input.eat(b':') { Ok(Some(key)) } else { Err(self.syntax_error("`:`")) }
    }

    fn check_next(&mut self, mark: u8, expected: &str) -> Checked {
        if self.input.peek() != Some(mark) {
            return Err(format!("expected {expected}, found {}", self.input.found()).into());
        }
        Ok(())
    }

    fn raw_value(&mut self) -> Result<&'a str, Mismatch> {
        self.input.raw_value().ok_or_else(|| self.syntax_error("a value"))
    }

    fn syntax_error(&self, expected: &str) -> Mismatch {
        format!("invalid JSON: expected {expected}, found {}", self.input.found()).into()
    }
}

fn find_field(fields: &[impl JsonField], name: &str, noun: &str) -> Result<usize, String> {
    let renamed = || fields.iter().position(|field| field.former_names().iter().any(|former| former == name));
    let index = fields.iter().position(|field| field.name() == name).or_else(renamed);
    index.ok_or_else(|| format!("unknown {noun} {} ({noun}s: {})", quote(name), names(fields)))
}

fn names(fields: &[impl JsonField]) -> String {
    list(fields.iter().map(JsonField::name))
}

fn case_names<T>(cases: &[Case<T>]) -> String {
    list(cases.iter().map(|case| &case.name))
}

fn type_name(ty: &impl JsonType) -> String {
    shorten(&ty.name(), QUOTED_BYTES_MAX)
}

/// Describes a type and its JSON for a message.
fn expected(ty: &impl JsonType) -> String {
    let form = match ty.form() {
        JsonForm::Scalar(scalar) => expected_scalar(scalar),
        JsonForm::List(_) | JsonForm::Set(_) => Some("an array".into()),
        JsonForm::Tuple(types) => Some(format!("an array of length {}", types.len())),
        JsonForm::Map(..) => Some("an object".into()),
        JsonForm::Result(..) => Some("an object with either `ok` or `err`".into()),
        JsonForm::Record(fields) => Some(format!("an object; fields: {}", names(fields))),
        JsonForm::Flags(flags) => Some(format!("an array; flags: {}", case_names(flags))),
        JsonForm::Cases(cases) => Some(format!("one of {}", case_names(cases))),
        JsonForm::Option(_) | JsonForm::Any => None,
    };
    type_name(ty) + &form.map(|form| format!(" ({form})")).unwrap_or_default()
}

fn expected_scalar(ty: &Type) -> Option<String> {
    Some(match ty {
        Type::Bool => "true or false".into(),
        Type::F32 | Type::F64 => r#"a number in its range, "NaN", "Infinity" or "-Infinity""#.into(),
        Type::Char => "a string of one character".into(),
        Type::Bytes => "a string of base64 with padding".into(),
        Type::Timestamp => r#"such as "2027-01-31T10:00:00Z", or with an offset such as +01:00"#.into(),
        Type::Date => r#"year, month and day, such as "2027-01-31""#.into(),
        Type::Decimal => format!(r#"such as "-12.50", with at most {DECIMAL_DIGITS_MAX} digits"#),
        Type::Uuid => "hexadecimal digits in groups of 8-4-4-4-12".into(),
        _ => {
            ty.integer_range().map(|range| format!("an integer from {} to {}", range.start(), range.end()))?
        }
    })
}

/// Whether `text` is the canonical decimal form of a value of the integer type `ty`.
fn is_integer_of(ty: &Type, text: &str) -> bool {
    let is_canonical =
        text == "0" || text.strip_prefix('-').unwrap_or(text).starts_with(|c| matches!(c, '1'..='9'));
    is_canonical
        && ty.integer_range().zip(text.parse().ok()).is_some_and(|(range, value)| range.contains(&value))
}

/// Rounds a number to the float type `ty`, and formats it as ECMAScript does. `None` if it overflows.
fn canonical_float(ty: &Type, word: &str) -> Option<String> {
    if !is_number(word) {
        return None;
    }
    // Where two shortest forms are equally close, `serde_json` takes the even one, as ECMAScript does. The
    // standard library does not.
    let shortest = match ty {
        Type::F32 => serde_json::to_string(&word.parse::<f32>().ok().filter(|value| value.is_finite())?),
        _ => serde_json::to_string(&word.parse::<f64>().ok().filter(|value| value.is_finite())?),
    };
    let shortest = shortest.ok()?;
    let (sign, unsigned) = shortest.split_at(usize::from(shortest.starts_with('-')));
    let (mantissa, exponent) = unsigned.split_once('e').unwrap_or((unsigned, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let padded = [whole, fraction].concat();
    let digits = padded.trim_start_matches('0');
    // The value is 0.DIGITS times ten to this power.
    let point = digits.len() as i32 - fraction.len() as i32 + exponent.parse::<i32>().ok()?;
    let digits = digits.trim_end_matches('0');
    let places = point.unsigned_abs() as usize;
    Some(match point {
        _ if digits.is_empty() => if sign.is_empty() { "0" } else { "-0.0" }.into(),
        1..=21 if digits.len() <= places => format!("{sign}{digits:0<places$}"),
        1..=21 => format!("{sign}{}.{}", &digits[..places], &digits[places..]),
        -5..=0 => format!("{sign}0.{}{digits}", "0".repeat(places)),
        _ if digits.len() == 1 => format!("{sign}{digits}e{:+}", point - 1),
        _ => format!("{sign}{}.{}e{:+}", &digits[..1], &digits[1..], point - 1),
    })
}

/// Returns the canonical JSON of a string.
pub fn json_string(text: &str) -> String {
    let mut json = String::with_capacity(text.len() + 2);
    write_string(&mut json, text);
    json
}

/// Appends a string with the fewest escapes.
fn write_string(output: &mut String, text: &str) {
    if text.bytes().any(|byte| matches!(byte, b'"' | b'\\' | ..b' ')) {
        output.push_str(&serde_json::to_string(text).expect("every string has a JSON form"));
    } else {
        output.push('"');
        output.push_str(text);
        output.push('"');
    }
}
