//! Hidden aliases that keep released names compiling. New code must not use them.

#[doc(hidden)]
pub use crate::platform::storage::{CopySize as Weight, EngineStats as Figures};

#[cfg(feature = "rocksdb")]
pub(super) mod directories_aliases {
    #[doc(hidden)]
    pub use crate::platform::storage::directories::restore_copy as put_back;
}

pub(super) mod memory_aliases {
    #[doc(hidden)]
    pub use crate::platform::storage::memory::DiskImage as Platter;
}

#[doc(hidden)]
impl crate::platform::storage::memory::MemoryDisk {
    pub fn snapshot_platter(&self) -> crate::platform::storage::memory::DiskImage {
        self.save_image()
    }
    pub fn restore_platter(&self, image: &crate::platform::storage::memory::DiskImage) {
        self.restore_image(image);
    }
}
