//! Describes the types of rows and tasks, with the former names and defaults that WIT cannot express.

use crate::{Kind, Member, Object, Shape, Type, write};

/// Deeper types are described as `any`.
const DEPTH_MAX: u32 = 32;

/// Additions to one part of a [`Shape`]: a field, a case, an element, or a side of a map or result.
#[derive(Clone, Copy)]
pub struct Detail {
    /// A field's name in Rust.
    pub ident: &'static str,
    /// A field's former names, oldest first.
    pub formerly: &'static [&'static str],
    /// Appends the JSON of a field's default.
    pub default: Option<fn(&mut Vec<u8>)>,
    /// The details of the part's own type.
    pub details: &'static [Detail],
}

impl Detail {
    /// For a part that is no field.
    pub const fn of(details: &'static [Detail]) -> Detail {
        Detail { ident: "", formerly: &[], default: None, details }
    }
}

/// A type with its details, which types without the derive lack.
#[derive(Clone, Copy)]
pub struct Schema {
    pub shape: Shape,
    pub details: &'static [Detail],
}

impl Schema {
    pub const fn of<T: Type>() -> Schema {
        Schema { shape: T::SHAPE, details: T::DETAILS }
    }

    /// Appends the type as the description of tables has it.
    pub fn write(&self, to: &mut Vec<u8>) {
        Writer { to, depth: 0 }.shape(&self.shape, self.details);
    }
}

/// Appends the parameters of a task.
pub fn write_parameters(members: &[Member], details: &[Detail], to: &mut Vec<u8>) {
    Writer { to, depth: 1 }.members(members, details);
}

/// Appends an array of strings.
#[inline(never)]
pub fn write_names(names: &mut dyn Iterator<Item = &str>, to: &mut Vec<u8>) {
    write::array(names, to, write::string);
}

/// [`Object::key`] for rare uses, with less code.
#[inline(never)]
pub fn key<'a>(object: &'a mut Object, name: &str) -> &'a mut Vec<u8> {
    object.key(name)
}

struct Writer<'a> {
    to: &'a mut Vec<u8>,
    depth: u32,
}

impl Writer<'_> {
    #[inline(never)]
    fn push(&mut self, text: &str) -> &mut Self {
        self.to.extend_from_slice(text.as_bytes());
        self
    }

    fn separate(&mut self, index: usize) -> &mut Self {
        self.push(if index > 0 { "," } else { "" })
    }

    #[inline(never)]
    fn part(&mut self, shape: &Shape, details: &[Detail], index: usize) -> &mut Self {
        self.depth += 1;
        self.shape(shape, details.get(index).map_or(&[], |detail| detail.details));
        self.depth -= 1;
        self
    }

    fn shape(&mut self, shape: &Shape, details: &[Detail]) -> &mut Self {
        match *shape {
            Shape::Primitive(name) => self.push("\"").push(name).push("\""),
            Shape::List(Shape::Primitive("u8")) => self.push("\"bytes\""),
            Shape::Unit => self.push("\"any\""),
            _ if self.depth + 1 >= DEPTH_MAX => self.push("\"any\""),
            Shape::List(element) => self.push("{\"list\":").part(element, details, 0).push("}"),
            Shape::Option(value) => self.push("{\"option\":").part(value, details, 0).push("}"),
            Shape::Map(key, value) => {
                self.push("{\"map\":[").part(key, details, 0).push(",").part(value, details, 1).push("]}")
            }
            Shape::Tuple(elements) => {
                self.push("{\"tuple\":[");
                for (index, element) in elements.iter().enumerate() {
                    self.separate(index).part(element, details, index);
                }
                self.push("]}")
            }
            Shape::Result(ok, err) => {
                self.push("{\"result\":{");
                let sides = [(0, "\"ok\":", ok), (1, "\"err\":", err)].into_iter();
                for (count, (index, key, side)) in sides.filter(|side| *side.2 != Shape::Unit).enumerate() {
                    self.separate(count).push(key).part(side, details, index);
                }
                self.push("}}")
            }
            Shape::Named(definition) => {
                self.push("{\"").push(definition.kind.keyword()).push("\":");
                match definition.kind {
                    Kind::Record | Kind::Variant => self.members(definition.members, details),
                    Kind::Enum | Kind::Flags => {
                        write_names(&mut definition.members.iter().map(|member| member.name), self.to);
                    }
                }
                self.push("}")
            }
        }
    }

    fn members(&mut self, members: &[Member], details: &[Detail]) {
        self.push("[");
        for (index, member) in members.iter().enumerate() {
            self.separate(index).push("{\"name\":\"").push(member.name).push("\"");
            if member.shape != Shape::Unit {
                self.push(",\"type\":").part(&member.shape, details, index);
            }
            let Detail { formerly, default, .. } = details.get(index).copied().unwrap_or(Detail::of(&[]));
            if !formerly.is_empty() {
                write_names(&mut formerly.iter().copied(), self.push(",\"formerly\":").to);
            }
            if let Some(write_default) = default {
                write_default(self.push(",\"default\":").to);
            }
            self.push("}");
        }
        self.push("]");
    }
}
