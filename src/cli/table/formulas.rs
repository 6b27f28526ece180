//! Keeps a spreadsheet from running exported text as a formula, by an apostrophe that the import removes.
//!
//! A spreadsheet that expects semicolons or tabs splits a line at those, even within quotes. So each part of
//! a cell that could then begin one is protected too. Other apostrophes, as in `'t Hooft`, are plain text.

const CELL_ENDS: [char; 4] = [';', '\t', '\n', '\r'];
const FORMULA_STARTS: [char; 8] = ['=', '+', '-', '@', '＝', '＋', '－', '＠'];

/// Protects a text. An empty or blank one gets an apostrophe too, so that it differs from an empty cell.
pub fn escape(text: &str) -> String {
    let mut cell = String::from(if text.is_empty() { "'" } else { "" });
    for (at, part) in text.split_inclusive(CELL_ENDS).enumerate() {
        cell.extend([if needs_apostrophe(part, at == 0) { "'" } else { "" }, part]);
    }
    cell
}

/// The inverse of [`escape`].
pub fn unescape(cell: &str) -> String {
    let parts = cell.split_inclusive(CELL_ENDS).enumerate();
    parts
        .map(|(at, part)| {
            part.strip_prefix('\'').filter(|rest| needs_apostrophe(rest, at == 0)).unwrap_or(part)
        })
        .collect()
}

/// A further apostrophe in front does not change the answer, which makes the escape reversible.
fn needs_apostrophe(part: &str, is_first: bool) -> bool {
    let rest =
        part.trim_start_matches(|c: char| c.is_whitespace() || c.is_control() || c == '\'' || c == '"');
    rest.starts_with(FORMULA_STARTS) || (is_first && rest.is_empty())
}
