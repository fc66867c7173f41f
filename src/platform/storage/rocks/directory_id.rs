//! Identifies a store's files, to distinguish them from a copy.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::UNIX_EPOCH;

use bytes::{BufMut, Bytes, BytesMut};

use super::watermark::SyncWatermark;

/// Returns the inode numbers and birth times of the store's directory and its `SYNCED` file, or `None` if the file
/// system records no birth times. Inode numbers alone repeat across file systems, and device numbers change at a reboot.
///
/// The directory reveals a copy made of hard links, and the file a copy that replaced the directory's contents. A copy
/// that overwrites the files in place keeps both.
pub(super) fn read(store: &Path) -> Option<Bytes> {
    let mut id = BytesMut::new();
    for path in [store, &store.join(SyncWatermark::FILE)] {
        let metadata = path.metadata().ok()?;
        let born = metadata.created().ok()?.duration_since(UNIX_EPOCH).ok().filter(|born| !born.is_zero())?;
        id.put_u64(metadata.ino());
        id.put_u128(born.as_nanos());
    }
    Some(id.freeze())
}
