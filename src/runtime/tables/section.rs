//! The custom section `statehouse:tables`, which holds a component's description as JSON.

use std::borrow::Cow;

use super::Description;
use crate::interface::section;

const NAME: &str = "statehouse:tables";

/// Reads the description of a component. `None` if it has none.
pub fn read(component: &[u8]) -> Result<Option<Description>, String> {
    section::read_text(component, NAME, "JSON")?.map(Description::parse).transpose()
}

/// Returns the component with `description` instead of any that it has.
pub fn write(component: &[u8], description: &Description) -> Vec<u8> {
    section::write_text(component, NAME, &description.to_json())
}

/// Returns the component without its description and its interface.
pub(crate) fn remove_with_interface(component: &[u8]) -> Cow<'_, [u8]> {
    section::remove(component, &[NAME, section::NAME])
}
