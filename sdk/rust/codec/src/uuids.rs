//! UUIDs, as the type of the crate uuid.

use uuid::Uuid;
use uuid::fmt::Hyphenated;

use crate::sortable::Everyday;
use crate::{Error, Reader, Shape, Type};

impl Type for Uuid {
    const SHAPE: Shape = Shape::Primitive("uuid");

    fn write(&self, to: &mut Vec<u8>) {
        let mut json = [b'"'; Hyphenated::LENGTH + 2];
        self.hyphenated().encode_lower(&mut json[1..]);
        to.extend_from_slice(&json);
    }

    fn read(reader: &mut Reader) -> Result<Uuid, Error> {
        let parse = |text: &str| Uuid::try_parse(text).ok().filter(|_| text.len() == Hyphenated::LENGTH);
        reader.converted(&"uuid, as 8-4-4-4-12 hexadecimal digits", parse)
    }

    fn write_sortable(&self, to: &mut Vec<u8>) {
        to.extend_from_slice(self.as_bytes());
    }
}

impl Everyday for Uuid {
    fn read_sortable(bytes: &mut &[u8]) -> Option<Uuid> {
        Uuid::from_slice(bytes.split_off(..16)?).ok()
    }
}
