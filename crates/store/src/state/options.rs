//! How RocksDB is tuned for a state database. `make bench NAME=store` measures it.

use rocksdb::{BlockBasedOptions, Cache, DBCompactionStyle, Options, UniversalCompactOptions};

use crate::disk::database;

/// The size of one memtable, in bytes. Inserting into its skip list is most of
/// the cost of a write, so it is small enough to stay in the processor's cache,
/// even when several groups take turns.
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
    // Room for bursts: writes stall only when enough memtables for six files are
    // full.
    options.set_max_write_buffer_number(6 * FLUSHED_TOGETHER);
    // There is one writer, which should not pay for concurrency that it does not
    // need.
    options.set_allow_concurrent_memtable_write(false);
    set_compaction(&mut options);
    let mut table = BlockBasedOptions::default();
    table.set_block_cache(&Cache::new_lru_cache(CACHE_BYTES));
    table.set_bloom_filter(10.0, false);
    // The indexes of open files are in memory. This shares the prefixes of their keys: with long
    // keys that differ only at the end, an index would be as large as its file.
    table.set_index_block_restart_interval(16);
    options.set_block_based_table_factory(&table);
    // Split over the default 64 shards, the few open files would evict each other.
    options.set_table_cache_num_shard_bits(0);
    options
}

/// Universal compaction. Every flushed file holds the position and so spans most keys, which makes
/// leveled compaction rewrite a whole level each time, and stall writes. Blob files do not help:
/// for values of a few hundred bytes, collecting their garbage costs more than it saves.
fn set_compaction(options: &mut Options) {
    let mut universal = UniversalCompactOptions::default();
    universal.set_size_ratio(20);
    universal.set_min_merge_width(MERGED_TOGETHER);
    // Everything is merged once the newer runs weigh as much as the oldest. That merge's output and
    // the writes that arrive during it take room too: docs/store/README.md has the bound.
    // A lower slowdown trigger would tighten it, at the price of write stalls.
    universal.set_max_size_amplification_percent(100);
    options.set_compaction_style(DBCompactionStyle::Universal);
    options.set_universal_compaction_options(&universal);
    // In this style, these three count sorted runs.
    options.set_level_zero_file_num_compaction_trigger(2 * MERGED_TOGETHER);
    options.set_level_zero_slowdown_writes_trigger(7 * MERGED_TOGETHER);
    options.set_level_zero_stop_writes_trigger(8 * MERGED_TOGETHER);
    // One flush and two compactions, so that new files are merged during a long compaction.
    options.set_max_background_jobs(3);
}
