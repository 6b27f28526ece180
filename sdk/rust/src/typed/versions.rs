//! Reads and writes the rows of tables with versions. A row of a version N above 1 is `vN:` and its JSON.
//!
//! The code of `#[table]` calls the public items. They are not a stable interface.

use std::cell::Cell;
use std::fmt::Display;

use statehouse_codec::schema::Schema;
use statehouse_codec::{Mode, Type, decode, words};

/// Reads a row of any version up to its table's, or returns the reason why it cannot.
pub type Reader<V> = fn(StoredRow<'_>) -> Result<V, String>;

/// The value of a row in the store.
#[derive(Clone, Copy)]
pub struct StoredRow<'a> {
    pub(super) version: u32,
    pub(super) json: &'a [u8],
    /// If it is set, reading only reports the type of this version.
    probe: Option<&'a Cell<Option<Schema>>>,
}

/// The type of a version, which only the table's functions name.
pub(super) fn schema_of<V>(reader: Reader<V>, version: u32) -> Schema {
    let probe = Cell::new(None);
    _ = reader(StoredRow { version, json: &[], probe: Some(&probe) });
    probe.get().expect("a reader begins with the row's own version")
}

impl<'a> StoredRow<'a> {
    /// Splits a value into its version and its JSON. Fails if the version is above `version_max`.
    pub(super) fn parse(stored: &'a [u8], version_max: u32) -> Result<StoredRow<'a>, String> {
        let Some(rest) = stored.strip_prefix(b"v") else {
            return Ok(StoredRow { version: 1, json: stored, probe: None });
        };
        let parsed = words::decimal(rest).and_then(|(version, len)| {
            let version = u32::try_from(version).ok().filter(|version| *version > 1 && rest[0] != b'0')?;
            Some(StoredRow { version, json: rest[len..].strip_prefix(b":")?, probe: None })
        });
        match parsed {
            Some(StoredRow { version, .. }) if version > version_max => Err(format!(
                "the row has version {version}, but this module knows only versions up to {version_max}: \
                 upgrade the machine again, or return to the former rows with `statehouse machine rollback \
                 --state`"
            )),
            Some(row) => Ok(row),
            None => Err("the row begins with neither JSON nor a version such as `v2:`".into()),
        }
    }

    /// Reads the JSON as the type of the row's own version.
    pub fn read<V: Type>(self) -> Result<V, String> {
        if let Some(probe) = self.probe {
            probe.set(Some(Schema::of::<V>()));
            return Err(String::new());
        }
        decode(self.json, Mode::Lenient).map_err(|error| format!("version {}: {error}", self.version))
    }

    /// Returns the row as the type of `version`. `former` returns it as the type of the version before.
    pub fn read_or_convert<Old, New: Type, R: Converted<New>>(
        self,
        version: u32,
        convert: impl FnOnce(Old) -> R,
        former: impl FnOnce() -> Result<Old, String>,
    ) -> Result<New, String> {
        if self.version == version {
            return self.read();
        }
        let converted = convert(former()?).into_row();
        converted.map_err(|reason| format!("from version {} to {version}: {reason}", version - 1))
    }
}

/// The result of a function that converts a row to the type `V`.
pub trait Converted<V> {
    fn into_row(self) -> Result<V, String>;
}

impl<V> Converted<V> for V {
    fn into_row(self) -> Result<V, String> {
        Ok(self)
    }
}

impl<V, E: Display> Converted<V> for Result<V, E> {
    fn into_row(self) -> Result<V, String> {
        self.map_err(|error| error.to_string())
    }
}

/// Appends the stored form of a value.
#[inline]
pub(super) fn write_row(version: u32, value: &impl Type, to: &mut Vec<u8>) {
    if version > 1 {
        words::append_decimal(b"v", version.into(), b":", to);
    }
    value.write(to);
}
