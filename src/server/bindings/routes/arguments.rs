//! Collects the arguments of a route's function from the path, the query and the body.
//!
//! Promises: a word becomes exactly one value, whatever it contains; an argument that is given twice has
//! one value, or the request is refused. Only a form's checkbox may come with a hidden field.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

use super::style::{Restyler, is_misspelled, shown, styled};
use crate::access::v1::JsonStyle;
use crate::interface::{
    Field, Function, Type, json_elements, json_members, json_string, word_to_json, words,
};

/// Pairs of a name and a word. Only the words of known names must be UTF-8.
type Words = Vec<(String, Vec<u8>)>;

/// The arguments that were found so far, with their canonical names.
pub struct RouteArguments<'f> {
    function: &'f Function,
    restyler: Restyler,
    /// In the order of the parameters.
    values: Vec<Option<String>>,
    /// The parameters that the path has given.
    in_path: Vec<&'f str>,
}

/// The position of the parameter that has a name in the API.
pub(super) fn position_of(function: &Function, style: JsonStyle, name: &str) -> Option<usize> {
    function.parameters.iter().position(|parameter| styled(style.names(), &parameter.name) == name)
}

/// The same for a name in the application's file, which may also be that of the interface.
pub fn parameter_of<'f>(function: &'f Function, style: JsonStyle, name: &str) -> Result<&'f Field, String> {
    position_of(function, style, name)
        .map_or_else(|| function.parameter(name), |at| Ok(&function.parameters[at]))
}

impl<'f> RouteArguments<'f> {
    pub fn new(function: &'f Function, style: JsonStyle) -> RouteArguments<'f> {
        let values = vec![None; function.parameters.len()];
        RouteArguments {
            function,
            restyler: Restyler { style, is_inward: true },
            values,
            in_path: Vec::new(),
        }
    }

    pub fn add_path(&mut self, name: &str, word: &str) -> Result<(), String> {
        let parameter = parameter_of(self.function, self.restyler.style, name)?;
        let json = word_value(without_option(&parameter.ty), word).map_err(|why| format!("{name}: {why}"))?;
        self.in_path.push(&parameter.name);
        self.add(parameter, &json)
    }

    /// Adds the words of a query string. Links often carry further ones, such as `utm_source`. That of a GET
    /// `is_form`: a browser may have sent a form in it.
    pub fn add_query(&mut self, words: Words, is_form: bool) -> Result<(), String> {
        self.add_words(words, true, is_form)
    }

    pub fn add_form(&mut self, words: Words) -> Result<(), String> {
        // Any text reads as a form of unknown names, and must not be taken for unticked checkboxes.
        let has_known = words.iter().any(|(name, _)| self.position_of_word(name).is_some());
        let mut slots = self.function.parameters.iter().zip(&self.values);
        let has_unticked =
            slots.any(|(parameter, value)| value.is_none() && unticked(&parameter.ty).is_some());
        let ignores_unknown = self.restyler.style.ignores_unknown_fields && (has_known || !has_unticked);

        self.add_words(words, ignores_unknown, true)
    }

    fn position_of_word(&self, name: &str) -> Option<usize> {
        // PHP and Rails mark the elements of a list so.
        position_of(self.function, self.restyler.style, name.trim_end_matches("[]"))
    }

    fn add_words(&mut self, words: Words, ignores_unknown: bool, is_form: bool) -> Result<(), String> {
        let mut grouped = vec![Vec::new(); self.values.len()];
        for (name, word) in &words {
            match self.position_of_word(name) {
                Some(position) => {
                    let text = str::from_utf8(word).map_err(|_| format!("`{name}` is not UTF-8"))?;
                    grouped[position].push(text);
                }
                None if ignores_unknown && !is_misspelled(name, &self.function.parameters) => {}
                None => return Err(self.unknown(name)),
            }
        }

        for (parameter, words) in self.function.parameters.iter().zip(grouped) {
            let words = self.split_list(&parameter.ty, words);
            let value = words_value(&parameter.ty, &words, is_form)
                .map_err(|why| format!("{}: {why}", self.name_of(parameter)))?;
            value.map_or(Ok(()), |json| self.add(parameter, &json))?;
        }

        if is_form {
            for (parameter, value) in self.function.parameters.iter().zip(&mut self.values) {
                *value = value.take().or_else(|| unticked(&parameter.ty).map(str::to_owned));
            }
        }
        Ok(())
    }

    /// Separates the elements of a list at commas, if the API's style says so.
    fn split_list<'w>(&self, ty: &Type, words: Vec<&'w str>) -> Vec<&'w str> {
        if self.restyler.style.has_comma_lists && matches!(without_option(ty), Type::List(_)) {
            return words.into_iter().flat_map(|word| word.split_terminator(',')).collect();
        }
        words
    }

    /// Gives the parameter `name` the paths of the members of a JSON body that are `null`. A form has none.
    pub fn add_cleared(&mut self, name: &str, body: &[u8]) -> Result<(), String> {
        let parameter = parameter_of(self.function, self.restyler.style, name)?;
        let mut paths = Vec::new();
        find_nulls(&serde_json::from_str(json_text(body)?).unwrap_or_default(), "", &mut paths);
        let position = self.function.parameters.iter().position(|it| it.name == parameter.name);
        let slot = &mut self.values[position.expect("it is a parameter of the function")];
        // A form has given it the empty list.
        match slot.replace(Value::from(paths).to_string()).filter(|given| given != "[]") {
            Some(_) => Err(format!("the route sets `{name}` itself: to clear a member, send it as `null`")),
            None => Ok(()),
        }
    }

    /// Adds the members of an object.
    pub fn add_json(&mut self, body: &[u8]) -> Result<(), String> {
        let text = json_text(body)?;
        for (name, json) in if text.is_empty() { Vec::new() } else { json_members(text)? } {
            match position_of(self.function, self.restyler.style, &name) {
                Some(position) => self.add(&self.function.parameters[position], json)?,
                None if self.restyler.style.ignores_unknown_fields
                    && !is_misspelled(&name, &self.function.parameters) => {}
                None => return Err(self.unknown(&name)),
            }
        }
        Ok(())
    }

    /// Makes a whole body the argument of one parameter: unchanged for a string or bytes, and else as JSON.
    pub fn add_body(&mut self, name: &str, body: &[u8]) -> Result<(), String> {
        let parameter = parameter_of(self.function, self.restyler.style, name)?;
        let json = match (&parameter.ty, without_option(&parameter.ty)) {
            (Type::Option(_), _) if body.is_empty() => return Ok(()),
            (_, Type::Bytes) => json_string(&STANDARD.encode(body)),
            (_, Type::String) => json_string(str::from_utf8(body).map_err(|_| "the body is not UTF-8")?),
            _ => single_value(json_text(body)?).map_err(|why| format!("the body: {why}"))?,
        };
        self.add(parameter, &json)
    }

    fn add(&mut self, parameter: &Field, json: &str) -> Result<(), String> {
        let name = self.name_of(parameter);
        let value =
            self.restyler.value(&parameter.ty, json).map_err(|why| why.inside(&name).into_message())?;
        let position = self.function.parameters.iter().position(|it| it.name == parameter.name);
        let slot = &mut self.values[position.expect("it is a parameter of the function")];
        match slot {
            // A body that repeats a whole resource may lack the id that the path has.
            Some(_) if value == "null" && self.in_path.contains(&parameter.name.as_str()) => {}
            Some(first) if canonical(parameter, first)? != canonical(parameter, &value)? => {
                return Err(format!("`{name}` has two different values: give it once"));
            }
            _ => *slot = Some(value),
        }
        Ok(())
    }

    /// Checks the arguments, and returns the machine's input.
    pub fn encode(&self) -> Result<Vec<u8>, String> {
        let mut members = Vec::new();
        for (parameter @ Field { name, ty, .. }, value) in self.function.parameters.iter().zip(&self.values) {
            match value {
                Some(value) => members.push(format!("\"{name}\":{value}")),
                None if matches!(ty, Type::Option(_)) => {}
                None => return Err(format!("missing argument `{}` of type {ty}", self.name_of(parameter))),
            }
        }
        let encoded = self.function.encode_arguments(format!("{{{}}}", members.join(",")).as_bytes());
        // The message begins with the canonical path of the value.
        encoded.map_err(|why| match why.split_once(": ").filter(|(path, _)| !path.contains([' ', '"'])) {
            Some((path, rest)) => {
                let steps = path.split('.').map(|step| styled(self.restyler.style.names(), step));
                format!("{}: {rest}", Vec::from_iter(steps).join("."))
            }
            None => why,
        })
    }

    fn name_of(&self, parameter: &Field) -> String {
        styled(self.restyler.style.names(), &parameter.name)
    }

    fn unknown(&self, name: &str) -> String {
        let names = self.function.parameters.iter().map(|it| &it.name);
        self.restyler.unknown("argument", name, self.restyler.style.names(), names).into_message()
    }
}

/// Adds the paths of the members that are `null`, also within nested objects.
fn find_nulls(json: &Value, prefix: &str, paths: &mut Vec<String>) {
    for (name, value) in json.as_object().into_iter().flatten() {
        match value {
            Value::Null => paths.push(format!("{prefix}{name}")),
            _ => find_nulls(value, &format!("{prefix}{name}."), paths),
        }
    }
}

pub(super) fn without_option(ty: &Type) -> &Type {
    if let Type::Option(inner) = ty { inner } else { ty }
}

fn json_text(body: &[u8]) -> Result<&str, String> {
    let text = str::from_utf8(body).ok().filter(|text| !text.bytes().take(2).any(|byte| byte == 0));
    let text = text.ok_or("the body must be JSON in UTF-8, but is binary or in another encoding")?;
    Ok(text.trim_start_matches('\u{feff}').trim_ascii())
}

fn canonical(parameter: &Field, json: &str) -> Result<String, String> {
    let alone = Function {
        name: String::new(),
        docs: String::new(),
        parameters: vec![parameter.clone()],
        answer: None,
        error: None,
        is_fallible: false,
    };
    alone.canonical_arguments(format!("{{\"{}\":{json}}}", parameter.name).as_bytes())
}

/// The value that a form means by leaving a field out: a checkbox that is not ticked, or an empty list.
fn unticked(ty: &Type) -> Option<&'static str> {
    match ty {
        Type::List(_) => Some("[]"),
        Type::Bool => Some("false"),
        _ => None,
    }
}

/// The JSON for all words of one name. Each is an element if the type is a list.
fn words_value(ty: &Type, words: &[&str], is_form: bool) -> Result<Option<String>, String> {
    let inner = without_option(ty);
    Ok(Some(match (inner, words) {
        (_, []) => return Ok(None),
        // A form sends its empty fields too.
        (_, [""]) if matches!(ty, Type::Option(_)) && *inner != Type::String => return Ok(None),
        (Type::List(item), _) => {
            let elements = words.iter().map(|word| word_value(item, word));
            format!("[{}]", elements.collect::<Result<Vec<_>, _>>()?.join(","))
        }
        (_, [word]) => word_value(inner, word)?,
        // Rails and ASP.NET send a hidden "false" beside a ticked checkbox, one before and one after it.
        (Type::Bool, [first, second]) if is_form => {
            let values = [word_value(inner, first)?, word_value(inner, second)?];
            match values.each_ref().map(String::as_str) {
                [first, second] if first == second => first.into(),
                ["true", "false"] | ["false", "true"] => "true".into(),
                _ => return Err(format!("expected bool, found {} and {}", shown(first), shown(second))),
            }
        }
        _ => return Err(format!("it takes one value, and has {}", words.len())),
    }))
}

fn word_value(ty: &Type, word: &str) -> Result<String, String> {
    let rewritten = match (ty, word.rsplit_once(' ')) {
        // The `+` of an offset arrives as a space unless it was escaped.
        (Type::Timestamp, Some((time, offset))) if time.contains(':') => {
            words::rewrite(ty, &format!("{time}+{offset}"))
        }
        _ => words::rewrite(ty, word),
    };

    single_value(&word_to_json(ty, rewritten.as_deref().unwrap_or(word)))
        .ok()
        .filter(|json| json != "null")
        .ok_or_else(|| format!("expected {ty}, found {}", shown(word)))
}

/// Checks that a text cannot add members to the object that it becomes a part of.
fn single_value(json: &str) -> Result<String, String> {
    match json_elements(&format!("[{json}]"))?[..] {
        [value] => Ok(value.to_owned()),
        _ => Err("expected one value of JSON".into()),
    }
}
