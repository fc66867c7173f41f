//! Records what a store has synced, so that a test can rebuild its directory as a power cut would have left it.
//!
//! This test binary defines `fsync` and `fdatasync`, so RocksDB and the standard library call these instead of the C
//! library's. A file keeps its synced bytes and any part of the rest. The directory has either the entries of its last sync
//! or the current ones. All files only grow, except for small ones that are overwritten in one sector.
#![allow(unsafe_code, reason = "replaces two functions of the C library")]

use std::collections::BTreeMap;
use std::ffi::c_int;
use std::fs::{self, File};
use std::os::fd::BorrowedFd;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, Weak};

use quorate::platform::env::Entropy;
use rustix::io::Errno;

const SECTOR_BYTES: u64 = 512;

static DISKS: Mutex<Vec<Weak<Disk>>> = Mutex::new(Vec::new());

unsafe extern "C" {
    safe fn __errno_location() -> *mut c_int;
}

#[unsafe(no_mangle)]
extern "C" fn fsync(fd: c_int) -> c_int {
    sync(fd, |fd| rustix::fs::fsync(fd))
}

#[unsafe(no_mangle)]
extern "C" fn fdatasync(fd: c_int) -> c_int {
    sync(fd, |fd| rustix::fs::fdatasync(fd))
}

fn sync(fd: c_int, system_call: fn(BorrowedFd<'_>) -> Result<(), Errno>) -> c_int {
    let disks: Vec<_> = DISKS.lock().unwrap().iter().filter_map(Weak::upgrade).collect();
    let handle = PathBuf::from(format!("/proc/self/fd/{fd}"));
    let path = fs::read_link(&handle).unwrap_or_default();
    let result = match disks.iter().find(|disk| path.starts_with(&disk.directory)) {
        Some(disk) => disk.sync(&handle, &path),
        // SAFETY: the caller keeps its descriptor open during the call.
        None => system_call(unsafe { BorrowedFd::borrow_raw(fd) }),
    };
    let Err(errno) = result else { return 0 };
    // SAFETY: this is the address of the current thread's `errno`.
    unsafe { *__errno_location() = errno.raw_os_error() };
    -1
}

/// Runs before the sync of a file with this name, which is empty for the directory. If it returns false, the sync fails.
type Hook = Arc<dyn Fn(&str) -> bool + Send + Sync>;

/// The directory of one store.
pub(super) struct Disk {
    directory: PathBuf,
    hook: Mutex<Option<Hook>>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Every file that was seen, by inode number, and its synced length. Being open, it outlasts its deletion.
    files: BTreeMap<u64, (Arc<File>, u64)>,
    synced_names: BTreeMap<String, u64>,
    cuts: Vec<Cut>,
}

/// One file at the time of a cut.
#[derive(Clone)]
struct FileState {
    name: String,
    file: Arc<File>,
    synced: u64,
    written: u64,
    first_sector: Vec<u8>,
}

/// The state of the directory at one moment.
#[derive(Clone)]
pub(super) struct Cut {
    /// The name of the file whose sync was next.
    pub(super) before: String,
    synced_entries: Vec<FileState>,
    entries: Vec<FileState>,
}

/// The unsynced data that a power cut takes.
#[derive(Clone, Copy, Debug)]
pub(super) enum Loss {
    Everything,
    /// Nothing, a half or all of each file's, chosen by this seed.
    Random(u64),
    /// That of all write-ahead logs but the newest.
    OlderLogs,
}

impl State {
    fn open(&mut self, path: &Path) -> Option<u64> {
        let file = File::open(path).ok()?;
        let inode = file.metadata().unwrap().ino();
        self.files.entry(inode).or_insert((Arc::new(file), 0));
        Some(inode)
    }

    fn list(&mut self, directory: &Path) -> BTreeMap<String, u64> {
        let names = fs::read_dir(directory).into_iter().flatten().map(|entry| entry.unwrap().file_name());
        let names = names.map(|name| name.into_string().unwrap());
        // Closing any descriptor of a locked file would release its lock.
        names
            .filter(|name| !name.contains("LOCK"))
            .filter_map(|name| self.open(&directory.join(&name)).map(|inode| (name, inode)))
            .collect()
    }

    fn cut(&mut self, directory: &Path, before: &str) -> Cut {
        let names = self.list(directory);
        let describe = |(name, inode): (&String, &u64)| {
            let (file, synced) = self.files[inode].clone();
            let written = file.metadata().unwrap().len();
            let mut first_sector = vec![0; written.min(SECTOR_BYTES) as usize];
            file.read_exact_at(&mut first_sector, 0).unwrap();
            FileState { name: name.clone(), file, synced, written, first_sector }
        };
        let synced_entries = self.synced_names.iter().map(describe).collect();
        Cut { before: before.to_owned(), synced_entries, entries: names.iter().map(describe).collect() }
    }
}

impl Disk {
    /// Creates the directory, and records its syncs until the result is dropped.
    pub(super) fn create(directory: &Path) -> Arc<Self> {
        fs::create_dir(directory).unwrap();
        let directory = directory.canonicalize().unwrap();
        let disk = Arc::new(Self { directory, hook: Mutex::default(), state: Mutex::default() });
        DISKS.lock().unwrap().push(Arc::downgrade(&disk));
        disk
    }

    pub(super) fn before_syncs(&self, hook: impl Fn(&str) -> bool + Send + Sync + 'static) {
        *self.hook.lock().unwrap() = Some(Arc::new(hook));
    }

    fn sync(&self, handle: &Path, path: &Path) -> Result<(), Errno> {
        let name = path.strip_prefix(&self.directory).unwrap().to_str().unwrap();
        let hook = self.hook.lock().unwrap().clone();
        if hook.is_some_and(|hook| !hook(name)) {
            return Err(Errno::IO);
        }
        let mut state = self.state.lock().unwrap();
        let cut = state.cut(&self.directory, name);
        state.cuts.push(cut);
        if name.is_empty() {
            state.synced_names = state.list(&self.directory);
        } else {
            let inode = state.open(handle).unwrap();
            let (file, synced) = state.files.get_mut(&inode).unwrap();
            *synced = file.metadata().unwrap().len();
        }
        Ok(())
    }

    /// Returns the number of syncs so far. The cuts from this position on follow everything that has been acknowledged.
    pub(super) fn position(&self) -> usize {
        self.state.lock().unwrap().cuts.len()
    }

    /// Returns the state before each sync, and last the current one.
    pub(super) fn cuts(&self) -> Vec<Cut> {
        let mut state = self.state.lock().unwrap();
        let current = state.cut(&self.directory, "no sync");
        state.cuts.iter().cloned().chain([current]).collect()
    }
}

impl Cut {
    /// Creates `directory` with the files that survive.
    pub(super) fn restore(&self, directory: &Path, loss: Loss) {
        fs::create_dir(directory).unwrap();
        let entries = if matches!(loss, Loss::Everything) { &self.synced_entries } else { &self.entries };
        let newest_log = entries.iter().map(|entry| &entry.name).filter(|name| name.ends_with(".log")).max();
        for (number, FileState { name, file, synced, written, first_sector }) in (0..).zip(entries) {
            let kept_halves = match loss {
                Loss::Everything => 0,
                Loss::Random(seed) => Entropy::seeded(seed << 16 | number).below(3),
                Loss::OlderLogs if name.ends_with(".log") && Some(name) != newest_log => 0,
                Loss::OlderLogs => 2,
            };
            let mut contents = vec![0; (synced + (written - synced) * kept_halves / 2) as usize];
            file.read_exact_at(&mut contents, 0).unwrap();
            contents.iter_mut().zip(first_sector).for_each(|(byte, then)| *byte = *then);
            fs::write(directory.join(name), contents).unwrap();
        }
    }
}
