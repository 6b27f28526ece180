//! Recognizes `builtin:kv`, the module whose requests the host reads to check rights on keys.
//!
//! A digest decides, never a label: the uploader chooses that. The catalog records the result, so that a node
//! also recognizes the component of a later release.

use std::sync::LazyLock;

use crate::catalog::{Catalog, MachineRecord, ModuleRecord};
use crate::error::Error;
use crate::id::{ClusterVersion, Digest};
use crate::machine::batch::KvModules;

/// The component of `builtin:kv`.
pub const KV: &[u8] = include_bytes!("../../embedded/kv.component.wasm");

/// That of the releases 0.2.0 to 0.6.0. It has the same rules for its format, which lacks large deletions,
/// but reads past revisions slowly.
const FORMER_KV: &[u8] = include_bytes!("../../embedded/kv-0.6.0.wasm");

/// The first cluster version whose releases all recognize [`KV`].
const KV_VERSION: ClusterVersion = ClusterVersion(12);

/// The label of its modules, of all releases.
pub(in crate::node) const KV_LABEL: &str = "builtin:kv";

/// Begins the labels that are reserved for built-in modules.
const RESERVED: &str = "builtin:";

/// The digests of `builtin:kv` in the release 0.1, and from 0.2.0 to 0.6.0. Add that of each release: backups
/// and older catalogs do not record the kind of a module.
const RELEASED_KV: [&str; 2] = [
    "acabcaad58e904c5110e80597b291a5ec7e0990dceebd3f04a0648202d66ac0d",
    "5a395895dc8c47a65f971853d1f493d71b6614572a10de609164293cb77dc911",
];

static KV_DIGEST: LazyLock<Digest> = LazyLock::new(|| Digest::of(KV));
static FORMER_KV_DIGEST: LazyLock<Digest> = LazyLock::new(|| Digest::of(FORMER_KV));

/// The digest and the component that the name `builtin:kv` stands for. While a cluster can go back to the
/// former release, that release must recognize the component in a backup.
pub(in crate::node) fn offered_kv(catalog: &Catalog) -> (Digest, &'static [u8]) {
    if catalog.version() >= KV_VERSION { (*KV_DIGEST, KV) } else { (*FORMER_KV_DIGEST, FORMER_KV) }
}

/// Whether `module` is a `builtin:kv` with the rules of this release, so that native code can stand in for
/// it.
pub(in crate::node) fn is_builtin_kv(module: Digest) -> bool {
    module == *KV_DIGEST || module == *FORMER_KV_DIGEST
}

/// Whether `module` is the `builtin:kv` of this release.
pub(in crate::node) fn is_newest_kv(module: Digest) -> bool {
    module == *KV_DIGEST
}

/// Whether `module` is the `builtin:kv` of this release or an earlier one.
pub(in crate::node) fn is_known_kv(module: Digest) -> bool {
    static RELEASED: LazyLock<[Digest; 2]> =
        LazyLock::new(|| RELEASED_KV.map(|digest| digest.parse().expect("the list has digests")));
    is_builtin_kv(module) || RELEASED.contains(&module)
}

/// Whether `module` is the `builtin:kv` of any release.
pub(in crate::node) fn is_kv(catalog: &Catalog, module: Digest) -> bool {
    is_known_kv(module) || catalog.modules.get(&module).is_some_and(|record| record.is_kv)
}

/// The modules of a catalog that are `builtin:kv`.
pub(in crate::node) fn kv_modules(catalog: &Catalog) -> KvModules {
    let modules = catalog.modules.keys().filter(|module| is_kv(catalog, **module));
    KvModules { digests: modules.map(|module| module.0.to_vec()).collect() }
}

/// The names of machines of `builtin:kv` that `machine upgrade` would give another component.
pub(in crate::node) fn outdated_machines(catalog: &Catalog) -> Vec<String> {
    let is_outdated = |machine: &MachineRecord| {
        machine.module().is_ok_and(|module| is_kv(catalog, module) && module != offered_kv(catalog).0)
    };
    let outdated = catalog.machines.values().filter(|machine| is_outdated(machine));
    outdated.map(|machine| machine.name.clone()).collect()
}

/// Refuses a reserved label for a module that is not built in.
pub(in crate::node) fn check_label(label: &str, module: Digest) -> Result<(), Error> {
    if !label.starts_with(RESERVED) || is_known_kv(module) {
        return Ok(());
    }
    Err(Error::Invalid(format!(
        "the label {label:?} begins with {RESERVED:?}, which is reserved for built-in modules: rename the \
         file, or give another label"
    )))
}

/// The label that clients see. They recognize `builtin:kv` by it, so it must be true also for modules that
/// earlier releases accepted under any label.
pub(in crate::node) fn label(module: Digest, record: &ModuleRecord) -> String {
    if record.is_kv || is_known_kv(module) {
        KV_LABEL.to_owned()
    } else if record.label.starts_with(RESERVED) {
        format!("uploaded as {}", record.label)
    } else {
        record.label.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST_RELEASE: &[u8] =
        include_bytes!("../../../../tests/fixtures/kv-of-the-first-release.component.wasm");

    #[test]
    fn the_kind_of_a_module_does_not_depend_on_its_label() {
        let cases = [
            (KV, "mine.wasm", false, KV_LABEL),
            (FIRST_RELEASE, KV_LABEL, false, KV_LABEL),
            (b"of a later release", KV_LABEL, true, KV_LABEL),
            (b"forged", KV_LABEL, false, "uploaded as builtin:kv"),
            (b"other", "other.wasm", false, "other.wasm"),
        ];
        for (bytes, given, recorded, shown) in cases {
            let record = ModuleRecord { label: given.into(), is_kv: recorded, ..ModuleRecord::default() };
            let (module, mut catalog) = (Digest::of(bytes), Catalog::default());
            assert_eq!(label(module, &record), shown);
            catalog.modules.insert(module, record);
            assert_eq!(is_kv(&catalog, module), shown == KV_LABEL, "{shown}");
        }
    }
}
