//! The part of [`Storage`](super::Storage) that is the same in every wrapper of another store.

/// Implements the scans, batched lookups and descriptions of a store by calling those of `self.store`.
macro_rules! forward_to_store {
    () => {
        fn multi_get(&self, keyspace: Keyspace, keys: &[Bytes]) -> Vec<Result<Option<Bytes>, StorageError>> {
            self.store.multi_get(keyspace, keys)
        }

        fn scan(&self, keyspace: Keyspace, from: Bound<&[u8]>, to: Bound<&[u8]>) -> ScanEntries<'_> {
            self.store.scan(keyspace, from, to)
        }

        fn scan_reverse(&self, keyspace: Keyspace, from: Bound<&[u8]>, to: Bound<&[u8]>) -> ScanEntries<'_> {
            self.store.scan_reverse(keyspace, from, to)
        }

        fn scan_records(&self, from: Bound<&[u8]>, to: Bound<&[u8]>, reverse: bool) -> ScanEntries<'_> {
            self.store.scan_records(from, to, reverse)
        }

        fn space(&self) -> Option<Space> {
            self.store.space()
        }

        fn has_memory_limit(&self) -> bool {
            self.store.has_memory_limit()
        }

        fn sizes(&self, keyspace: Keyspace, ranges: &[(Bytes, Bytes)]) -> Option<Vec<u64>> {
            self.store.sizes(keyspace, ranges)
        }

        fn figures(&self) -> Option<EngineStats> {
            self.store.figures()
        }

        fn directory_id(&self) -> Option<Bytes> {
            self.store.directory_id()
        }

        fn copies(&self) -> Option<&dyn Copies> {
            self.store.copies()
        }

        fn maintenance(&self) -> Option<&dyn Maintenance> {
            self.store.maintenance()
        }

        fn simulated_read_time(&self) -> Duration {
            self.store.simulated_read_time()
        }
    };
}

pub(super) use forward_to_store;
