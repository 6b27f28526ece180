//! RocksDB's options for the log and the state.

use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, DBCompressionType, DBRecoveryMode, LogLevel, Options,
};

use super::{DbOptions, FamilyName};

const COMPACTION_THREADS_MAX: usize = 8;

/// The options of a database and its column families.
pub(super) struct FamilyOptions {
    pub common: Options,
    pub leases: Option<Options>,
    pub caches: Option<BlockCaches>,
}

/// The caches of the state database. RocksDB's clock cache would need no locks, but it frees memory only at
/// later inserts, and so cannot shrink when memory is short.
#[derive(Clone)]
pub(super) struct BlockCaches {
    pub common: Cache,
    pub leases: Cache,
}

impl BlockCaches {
    pub fn new(bytes_max: usize) -> BlockCaches {
        BlockCaches { common: Cache::new_lru_cache(bytes_max), leases: Cache::new_lru_cache(bytes_max) }
    }
}

impl FamilyOptions {
    pub fn of(&self, family: FamilyName) -> &Options {
        self.leases.as_ref().filter(|_| family == FamilyName::LEASES).unwrap_or(&self.common)
    }
}

impl From<Options> for FamilyOptions {
    fn from(common: Options) -> FamilyOptions {
        FamilyOptions { common, leases: None, caches: None }
    }
}

/// Options of both databases.
fn base_options(sizes: DbOptions) -> Options {
    let mut options = Options::default();
    options.create_if_missing(true);
    options.create_missing_column_families(true);
    options.set_paranoid_checks(true);
    options.set_max_open_files(sizes.open_files_max);
    options.set_max_background_jobs(2);
    options.set_write_buffer_size(sizes.write_buffer_bytes / 2);
    options.set_max_write_buffer_number(4);
    // The log has only one writer, so support for concurrent ones would only cost time. In the state, they
    // could not use the hint for inserts.
    options.set_allow_concurrent_memtable_write(false);
    options.set_enable_write_thread_adaptive_yield(false);
    options.set_bytes_per_sync(1 << 20);
    // Without preallocation the list of files never ends in zeros, not even after a power failure during a
    // change. RocksDB refuses a list that does.
    options.set_manifest_preallocation_size(0);
    options.set_compression_type(DBCompressionType::Lz4);
    options.set_level_compaction_dynamic_level_bytes(true);
    options.set_stats_dump_period_sec(0);
    options.set_stats_persist_period_sec(0);
    // RocksDB's own log: enough to understand a failure, bounded in size.
    options.set_log_level(LogLevel::Warn);
    options.set_max_log_file_size(4 << 20);
    options.set_keep_log_file_num(2);
    options
}

/// Blocks of 16 KiB with a Bloom filter of 16 bits per key: in each file that could contain a missing key,
/// one lookup in a thousand reads from disk.
fn block_options(cache: &Cache) -> BlockBasedOptions {
    let mut blocks = BlockBasedOptions::default();
    blocks.set_block_cache(cache);
    blocks.set_block_size(16 << 10);
    blocks.set_bloom_filter(16.0, false);
    blocks.set_optimize_filters_for_memory(true);
    // Filters and indexes are in memory as long as their files are open: up to three bytes per key. As
    // partitions in the block cache they would be bounded. But a missing key is looked up in some five files,
    // and finding a partition costs as much as searching it; one that is not cached costs a hundred times
    // that.
    blocks.set_cache_index_and_filter_blocks(false);
    blocks.set_format_version(6);
    blocks
}

/// Options of the log database: one thread appends and syncs, and there are hardly any reads after startup.
pub(super) fn log_options(sizes: DbOptions) -> Options {
    let mut options = base_options(sizes);
    options.set_block_based_table_factory(&block_options(&Cache::new_lru_cache(sizes.block_cache_bytes)));
    // A sync takes half as long if the writes went to blocks of an old file, because there is no new file
    // size to record.
    options.set_recycle_log_file_num(super::RECYCLED_FILES_MAX);
    // Starts writing unsynced data to the disk early.
    options.set_wal_bytes_per_sync(1 << 20);
    options.set_wal_recovery_mode(DBRecoveryMode::PointInTime);
    options
}

/// The threads that compact the state: one for every two cores, since they compete with the machines.
pub(super) fn compaction_threads() -> i32 {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    (cores / 2).clamp(1, COMPACTION_THREADS_MAX) as i32
}

/// RocksDB gives a quarter of a database's jobs to flushes, but at least one.
pub(super) fn flush_threads() -> i32 {
    (compaction_threads() / 3).max(1)
}

/// Options of the state database: no write-ahead log, atomic flushes of all column families, fast point
/// reads.
pub(super) fn state_options(sizes: DbOptions, caches: &BlockCaches) -> Result<Options, rocksdb::Error> {
    // The Rust crate has no functions for these two.
    let named = [
        // Rows arrive sorted, so an insert begins its search at the previous row with the same prefix.
        "memtable_insert_with_hint_prefix_extractor=capped:8",
        // Seconds before a file of the last level is rewritten to drop the versions that only snapshots kept.
        // Under load, another compaction replaces the file sooner.
        "bottommost_file_compaction_delay=600",
    ];
    let mut options = base_options(sizes).get_options_from_string(named.join(";"))?;
    let mut blocks = block_options(&caches.common);
    // A miss reads and decompresses a whole block. With a quarter of the size, commands on a state beyond
    // the cache take a tenth less time, for 6 % more disk.
    blocks.set_block_size(4 << 10);
    blocks.set_data_block_index_type(rocksdb::DataBlockIndexType::BinaryAndHash);
    options.set_block_based_table_factory(&blocks);
    options.set_atomic_flush(true);
    options.set_max_background_jobs(compaction_threads() + flush_threads());
    options.set_max_subcompactions(compaction_threads().unsigned_abs());
    options.set_db_write_buffer_size(sizes.write_buffer_bytes);
    // A filter answers lookups of missing keys without a search through the rows in memory.
    options.set_memtable_whole_key_filtering(true);
    options.set_memtable_prefix_bloom_ratio(0.02);
    Ok(options)
}

/// Options of [`FamilyName::LEASES`]. A day's idempotency keys are tens of millions of rows, so its filters
/// and indexes are partitioned, which bounds their memory. They have a cache of their own, or they would
/// displace the guests' rows.
pub(super) fn leases_options(state: &Options, caches: &BlockCaches) -> Options {
    let mut blocks = block_options(&caches.leases);
    blocks.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
    blocks.set_partition_filters(true);
    blocks.set_metadata_block_size(16 << 10);
    blocks.set_pin_l0_filter_and_index_blocks_in_cache(true);
    let mut options = state.clone();
    // The rows consist mostly of hashes, and are rewritten several times on their way to the last level.
    options.set_compression_type(DBCompressionType::None);
    options.set_bottommost_compression_type(DBCompressionType::Lz4);
    // Hashes overlap every file, so each compaction of a few flushes rewrites the whole first level.
    options.set_max_bytes_for_level_base(64 << 20);
    options.set_max_bytes_for_level_multiplier(6.0);
    options.set_block_based_table_factory(&blocks);
    options
}
