//! Moves a node's files into or out of the operating system's page cache.

use std::fs::{self, File};
use std::io::{self, BufReader, ErrorKind};
use std::path::Path;

use rustix::fs::{Advice, fadvise};

#[derive(Clone, Copy)]
pub(crate) enum PageCache {
    Warm,
    Cold,
}

impl PageCache {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Warm => "warm",
            Self::Cold => "cold",
        }
    }

    /// Puts every file below `directory` into this state.
    pub(crate) fn prepare(self, directory: &Path) -> io::Result<()> {
        for entry in fs::read_dir(directory)? {
            let path = entry?.path();
            let result = if path.is_dir() { self.prepare(&path) } else { self.prepare_file(&path) };
            // Compaction may have removed the file.
            result.or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })?;
        }
        Ok(())
    }

    fn prepare_file(self, path: &Path) -> io::Result<()> {
        let file = File::open(path)?;
        // The kernel evicts only clean pages, and writing them back during a round would disturb it.
        file.sync_data()?;
        match self {
            Self::Warm => io::copy(&mut BufReader::with_capacity(1 << 20, file), &mut io::sink()).map(drop),
            Self::Cold => Ok(fadvise(&file, 0, None, Advice::DontNeed)?),
        }
    }
}
