//! Splits PEM text into its sections.
//!
//! The parser of the TLS library goes by lines: it skips a section that begins on the last line of another
//! one, and its errors quote lines. This one goes by the markers, so files still work after `cat` has joined
//! them, or a variable has replaced their line ends with spaces or `\n`. Must never put any of the text into
//! an error: it may be a private key.

use rustls::pki_types::pem::PemObject;

const BEGIN: &str = "-----BEGIN ";
const END: &str = "-----END ";
const DASHES: &str = "-----";

/// Why PEM text cannot be decoded. Sections count from 1.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum PemError {
    #[error("section {0} has other text before its `-----BEGIN`: put that on a line of its own")]
    Joined(usize),
    #[error("section {0} lacks its `-----END` line: the file may have been cut")]
    Unfinished(usize),
    #[error("section {0} is not valid base64: copy the file again")]
    Encoding(usize),
    #[error("a section lacks its `-----BEGIN` line: the file may have been cut")]
    Headless,
}

/// Decodes all sections of the type `T`. Text between sections, and lines that begin with `#`, are comments.
pub fn decode<T: PemObject>(bytes: &[u8]) -> Result<Vec<T>, PemError> {
    let text = String::from_utf8_lossy(bytes).replace("\\r\\n", "\n").replace("\\n", "\n");
    let lines = text.split(['\r', '\n']).filter(|line| !line.trim_start().starts_with('#'));
    let text = lines.collect::<Vec<_>>().join("\n");
    let (mut rest, mut found, mut number) = (text.as_str(), Vec::new(), 0);
    while let Some((before, section)) = rest.split_once(BEGIN) {
        number += 1;
        if before.contains(END) {
            return Err(PemError::Headless);
        }
        let indent = before.rsplit('\n').next().unwrap_or_default();
        if !indent.chars().all(|c| c.is_whitespace() || "\u{feff}\"'".contains(c)) {
            return Err(PemError::Joined(number));
        }
        let (label, section) = section.split_once(DASHES).ok_or(PemError::Unfinished(number))?;
        let end = format!("{END}{label}{DASHES}");
        let ended = section.split_once(&end).filter(|(body, _)| !body.contains(BEGIN));
        let (body, after) = ended.ok_or(PemError::Unfinished(number))?;
        let body: String = body.split_whitespace().collect();
        let canonical = format!("{BEGIN}{label}{DASHES}\n{body}\n{end}\n");
        for item in T::pem_slice_iter(canonical.as_bytes()) {
            found.push(item.map_err(|_| PemError::Encoding(number))?);
        }
        rest = after;
    }
    if rest.contains(END) { Err(PemError::Headless) } else { Ok(found) }
}

#[cfg(test)]
mod tests {
    use rustls::pki_types::CertificateDer;

    use super::*;

    const ONE: &str = "-----BEGIN CERTIFICATE-----\nAAEC\nAwQF\n-----END CERTIFICATE-----";

    fn count(text: &str) -> Result<usize, PemError> {
        let found = decode::<CertificateDer<'_>>(text.as_bytes())?;
        assert!(found.iter().all(|der| **der == [0, 1, 2, 3, 4, 5]), "{found:?}");
        Ok(found.len())
    }

    #[test]
    fn sections_are_found_whatever_became_of_the_line_ends() {
        for line_end in ["\n", "\r\n", "\r", " ", "", "\\n", "\\r\\n", "\n    "] {
            let one = ONE.replace('\n', line_end);
            for joint in ["", line_end, "\n\u{feff}", "\nsubject=CN = b\n"] {
                assert_eq!(count(&format!("{one}{joint}{one}")), Ok(2), "{line_end:?} {joint:?}");
            }
        }
    }

    #[test]
    fn a_section_that_is_commented_out_does_not_count() {
        assert_eq!(count(&format!("# {}\n{ONE}", ONE.replace('\n', "\n# "))), Ok(1));
        assert_eq!(count(&format!("# {}\n{ONE}", ONE.replace('\n', " "))), Ok(1));
    }

    #[test]
    fn no_damaged_section_is_skipped() {
        assert_eq!(count(&format!("{}\n{ONE}", &ONE[..34])), Err(PemError::Unfinished(1)));
        assert_eq!(count(&format!("{ONE}\n{}", &ONE[..34])), Err(PemError::Unfinished(2)));
        assert_eq!(count(&format!("{ONE}\n{}", &ONE[3..])), Err(PemError::Headless));
        assert_eq!(count(&format!("{}\n{ONE}", &ONE[3..])), Err(PemError::Headless));
        assert_eq!(count(&format!("{ONE}\nold {ONE}")), Err(PemError::Joined(2)));
        assert_eq!(count(&ONE.replace("Aw", "A!")), Err(PemError::Encoding(1)));
    }
}
