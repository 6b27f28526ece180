//! Measures the memory of a database.

use rocksdb::properties::{ESTIMATE_TABLE_READERS_MEM, PropName, SIZE_ALL_MEM_TABLES};

use super::{Db, FamilyName};

impl Db {
    /// The sizes of the state's caches: that of all families but [`FamilyName::LEASES`], and that family's.
    pub fn cached_bytes(&self) -> (usize, usize) {
        self.options.caches.as_ref().map_or((0, 0), |it| (it.common.get_usage(), it.leases.get_usage()))
    }

    /// The memory for the rows of these families that are not in files yet, or that a reader still holds.
    pub fn buffered_bytes(&self, families: &[FamilyName]) -> usize {
        self.sum(families, SIZE_ALL_MEM_TABLES)
    }

    /// The memory for the indexes and filters of these families' files, apart from the caches.
    pub fn index_bytes(&self, families: &[FamilyName]) -> usize {
        self.sum(families, ESTIMATE_TABLE_READERS_MEM)
    }

    fn sum(&self, families: &[FamilyName], property: &PropName) -> usize {
        let families = families.iter().filter_map(|family| self.db.cf_handle(family.0));
        let values = families.filter_map(|family| self.db.property_int_value_cf(family, property).ok()?);
        values.sum::<u64>() as usize
    }
}
