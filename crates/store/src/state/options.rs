//! The RocksDB options for a state database. `make bench NAME=store` measures their effect.

use rocksdb::{BlockBasedOptions, Cache, DBCompactionStyle, Options, UniversalCompactOptions};

use crate::disk::database;

/// The size of one memtable, in bytes. Inserting into its skip list is most of the cost of a write,
/// so the memtable is small enough to stay in the CPU cache, even when several groups share that
/// cache.
const MEMTABLE_BYTES: usize = 2 << 20;
/// How many memtables are flushed together, into one file.
const FLUSHED_TOGETHER: i32 = 4;
const CACHE_BYTES: usize = 32 << 20;
/// How many sorted runs of about the same size are merged at once.
const MERGED_TOGETHER: i32 = 8;

pub(super) fn options() -> Options {
    let mut options = database::options();
    options.set_write_buffer_size(MEMTABLE_BYTES);
    options.set_min_write_buffer_number_to_merge(FLUSHED_TOGETHER);
    // Absorb bursts: writes stall only when six flushes' worth of memtables are full.
    options.set_max_write_buffer_number(6 * FLUSHED_TOGETHER);
    // The database has only one writer, so avoid the cost of concurrent inserts.
    options.set_allow_concurrent_memtable_write(false);
    set_compaction(&mut options);
    let mut table = BlockBasedOptions::default();
    table.set_block_cache(&Cache::new_lru_cache(CACHE_BYTES));
    table.set_bloom_filter(10.0, false);
    // Enable prefix compression in the index blocks, which stay in memory while a file is open.
    // Otherwise long keys that differ only at the end would make an index as large as its file.
    table.set_index_block_restart_interval(16);
    options.set_block_based_table_factory(&table);
    // Use one shard for the table cache. With its small capacity split over the default 64 shards,
    // open files would evict each other.
    options.set_table_cache_num_shard_bits(0);
    options
}

/// Selects universal compaction. Every flushed file contains the position's key, and so spans most
/// of the key range. Leveled compaction would therefore rewrite a whole level each time, and stall
/// writes. Blob files do not help: for values of a few hundred bytes, their garbage collection
/// costs more than it saves.
fn set_compaction(options: &mut Options) {
    let mut universal = UniversalCompactOptions::default();
    universal.set_size_ratio(20);
    universal.set_min_merge_width(MERGED_TOGETHER);
    // Merge all runs once the newer ones together are as large as the oldest. That merge's output
    // and the writes that arrive meanwhile need disk space too; docs/store/README.md gives the
    // total. A lower slowdown trigger would reduce that space, but cause write stalls.
    universal.set_max_size_amplification_percent(100);
    options.set_compaction_style(DBCompactionStyle::Universal);
    options.set_universal_compaction_options(&universal);
    // Under universal compaction, these three triggers count sorted runs rather than files.
    options.set_level_zero_file_num_compaction_trigger(2 * MERGED_TOGETHER);
    options.set_level_zero_slowdown_writes_trigger(7 * MERGED_TOGETHER);
    options.set_level_zero_stop_writes_trigger(8 * MERGED_TOGETHER);
    // Allow one flush and two compactions, so that new files can be merged during a long
    // compaction.
    options.set_max_background_jobs(3);
}
