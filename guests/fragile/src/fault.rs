//! The faults that the configuration can choose.

/// A fault of `save` or `restore`. The last two are oddities of a valid snapshot.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum Fault {
    #[default]
    None,
    /// Returns the error "the list is too long to save".
    SaveFails,
    SaveCrashes,
    /// Writes only the items that fit into the size, and reports success.
    SaveStops,
    SaveLoops,
    /// Returns the error "the list is too long to restore".
    RestoreFails,
    RestoreCrashes,
    /// Reads only the items that fit into the size, and reports success.
    RestoreStops,
    RestoreLoops,
    /// Reads all items, and keeps only the first.
    RestoreDrops,
    /// Each restore changes a counter in the next snapshot.
    Unstable,
    /// The snapshot ends with a few bytes that `restore` does not read.
    Trailer,
}

/// The faults with their names, in the order of their declaration.
const FAULTS: [(Fault, &str); 12] = [
    (Fault::None, "none"),
    (Fault::SaveFails, "save-fails"),
    (Fault::SaveCrashes, "save-crashes"),
    (Fault::SaveStops, "save-stops"),
    (Fault::SaveLoops, "save-loops"),
    (Fault::RestoreFails, "restore-fails"),
    (Fault::RestoreCrashes, "restore-crashes"),
    (Fault::RestoreStops, "restore-stops"),
    (Fault::RestoreLoops, "restore-loops"),
    (Fault::RestoreDrops, "restore-drops"),
    (Fault::Unstable, "unstable"),
    (Fault::Trailer, "trailer"),
];

impl Fault {
    pub fn named(name: &[u8]) -> Option<Fault> {
        FAULTS.iter().find(|(_, known)| known.as_bytes() == name).map(|(fault, _)| *fault)
    }

    /// The inverse of `fault as u8`.
    pub fn numbered(number: u8) -> Option<Fault> {
        FAULTS.get(usize::from(number)).map(|(fault, _)| *fault)
    }
}
