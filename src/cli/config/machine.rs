//! Defaults that a server derives from the memory, cores and open file limit of its machine or container.

use std::path::Path;

use super::value::RawValue;
use super::{Settings, SettingsError};
use crate::node::{MemoryShares, ResourceOptions};

/// The budget where the machine's memory is unknown, as on systems other than Linux.
const FALLBACK_BUDGET: usize = 1 << 30;
/// Beyond this, the operating system's page cache makes as good use of the memory and returns it when needed.
const MAX_DEFAULT_BUDGET: usize = 4 << 30;
const MAX_DEFAULT_STORAGE_THREADS: usize = 4;

impl Settings {
    /// Fills in the settings that depend on the machine, unless they are set. Embedded and `dev` nodes skip this.
    pub(in crate::cli) fn sized_for_machine(mut self) -> Result<Self, SettingsError> {
        let budget = default_budget(|path| std::fs::read_to_string(path).ok());
        self.derive("node.memory", &mebibytes(budget), "the machine's memory")?;
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let threads = (cores / 2).clamp(1, MAX_DEFAULT_STORAGE_THREADS);
        self.derive("node.storage.threads", &RawValue::Text(threads.to_string()), "the machine's cores")?;
        let jobs = ResourceOptions::default().background_jobs;
        self.derive("node.storage.background_jobs", &RawValue::Text(jobs.to_string()), "the machine's cores")?;
        let files = ResourceOptions::open_files_of_server(self.serve.max_connections);
        self.derive("node.storage.open_files", &RawValue::Text(files.to_string()), "the open file limit")?;
        Ok(self)
    }

    /// Returns the data files that a server keeps open however low its limit is, which may differ from this process's.
    pub(in crate::cli) fn required_open_files(&self) -> u16 {
        if self.origins.derived.contains("node.storage.open_files") {
            return ResourceOptions::MIN_DEFAULT_OPEN_FILES;
        }
        self.options.resources.open_files
    }

    /// Divides `node.memory` among the caches, buffers and limits whose size is not set.
    pub(super) fn divide_memory(&mut self) -> Result<(), SettingsError> {
        let Some(shares) = self.options.resources.memory.map(MemoryShares::of) else { return Ok(()) };
        [
            ("node.storage.write_buffers", shares.write_buffers),
            ("node.cache.blocks", shares.blocks),
            ("node.cache.records", shares.records),
            ("node.cache.buckets", shares.cache_buckets),
            ("node.limits.bodies", shares.bodies),
            ("node.limits.responses", shares.responses),
        ]
        .into_iter()
        .try_for_each(|(key, bytes)| self.derive(key, &mebibytes(bytes), "node.memory"))
    }

    pub(super) fn derive(&mut self, key: &str, value: &RawValue, source: &str) -> Result<(), SettingsError> {
        if self.origins.given(key).is_some() {
            return Ok(());
        }
        self.set(key, value, &format!("follows from {source}"))?;
        self.origins.derived.insert(key.to_owned());
        Ok(())
    }
}

fn mebibytes(bytes: usize) -> RawValue {
    RawValue::Text(format!("{}MiB", bytes >> 20))
}

/// Returns a quarter of the machine's memory, which other programs may share, or half of the cgroup's limit if that is
/// less. `read` returns the contents of a system file.
fn default_budget(read: impl Fn(&Path) -> Option<String>) -> usize {
    let candidates = [machine_memory(&read).map(|bytes| bytes / 4), cgroup_limit(&read).map(|bytes| bytes / 2)];
    let budget = candidates.into_iter().flatten().min().unwrap_or(FALLBACK_BUDGET);
    budget.clamp(MemoryShares::MIN_BUDGET, MAX_DEFAULT_BUDGET)
}

fn machine_memory(read: &impl Fn(&Path) -> Option<String>) -> Option<usize> {
    let meminfo = read(Path::new("/proc/meminfo"))?;
    let kib = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"))?.split_whitespace().next()?;
    kib.parse::<usize>().ok()?.checked_mul(1024)
}

/// Returns the lowest memory limit of this process's cgroup and its ancestors, in cgroup v1 or v2.
fn cgroup_limit(read: &impl Fn(&Path) -> Option<String>) -> Option<usize> {
    let limit_of = |line: &str| {
        let (controllers, group) = line.split_once(':')?.1.split_once(":/")?;
        let (mount, files): (_, &[_]) = match controllers {
            // Above `memory.high`, the kernel stalls the process instead of killing it.
            "" => ("/sys/fs/cgroup", &["memory.max", "memory.high"]),
            _ if controllers.split(',').any(|name| name == "memory") => {
                ("/sys/fs/cgroup/memory", &["memory.limit_in_bytes"])
            }
            _ => return None,
        };
        let paths = Path::new(group).ancestors().flat_map(|group| files.iter().map(move |file| group.join(file)));
        paths.filter_map(|path| read(&Path::new(mount).join(path))?.trim().parse::<usize>().ok()).min()
    };
    read(Path::new("/proc/self/cgroup"))?.lines().filter_map(limit_of).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn budget_mib(files: &[(&str, &str)]) -> usize {
        default_budget(|path| files.iter().find(|(name, _)| path == Path::new(name)).map(|(_, text)| (*text).into()))
            >> 20
    }

    #[test]
    fn default_budget_follows_the_tightest_limit() {
        let machine = ("/proc/meminfo", "MemTotal:  8388608 kB\nMemFree: 1 kB\n");
        let v2 = ("/proc/self/cgroup", "0::/system.slice/quorate.service\n");
        let unlimited = ("/sys/fs/cgroup/system.slice/quorate.service/memory.max", "max\n");
        let v1 = ("/proc/self/cgroup", "5:cpu:/\n4:memory:/docker/abc\n");
        assert_eq!(budget_mib(&[]), 1024);
        assert_eq!(budget_mib(&[machine, v2, unlimited]), 2048);
        assert_eq!(
            budget_mib(&[machine, v2, unlimited, ("/sys/fs/cgroup/system.slice/memory.max", "1073741824\n")]),
            512
        );
        assert_eq!(budget_mib(&[machine, v1, ("/sys/fs/cgroup/memory/memory.limit_in_bytes", "536870912\n")]), 256);
        assert_eq!(budget_mib(&[machine, v2, ("/sys/fs/cgroup/memory.max", "1000\n")]), 64);
        assert_eq!(budget_mib(&[("/proc/meminfo", "MemTotal: 268435456 kB\n")]), 4096);
    }

    #[test]
    fn default_budget_follows_a_throttling_limit() {
        let machine = ("/proc/meminfo", "MemTotal: 268435456 kB\n");
        let v2 = ("/proc/self/cgroup", "0::/system.slice/quorate.service\n");
        let max = ("/sys/fs/cgroup/system.slice/quorate.service/memory.max", "1073741824\n");
        let high = ("/sys/fs/cgroup/system.slice/memory.high", "268435456\n");
        assert_eq!(budget_mib(&[machine, v2, high]), 128);
        assert_eq!(budget_mib(&[machine, v2, max, high]), 128);
        assert_eq!(budget_mib(&[machine, v2, max, (high.0, "max\n")]), 512);
    }

    fn resolved(flags: &[(&str, &str)]) -> Result<Settings, SettingsError> {
        let flags: Vec<_> = flags.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        Ok(Settings::load(None, [], &flags)?.sized_for_machine()?.resolve()?.settings)
    }

    #[test]
    fn explicit_sizes_win_over_the_budget_and_survive_a_reload() {
        let settings = resolved(&[("node.memory", "540MiB"), ("node.cache.blocks", "32MiB")]).unwrap();
        let node = &settings.config.node;
        let options = &settings.options;
        let sizes = [node.block_cache, node.record_cache, options.cache.size, options.resources.write_buffers];
        assert_eq!(sizes.map(|bytes| bytes >> 20), [32, 50, 100, 150]);
        assert_eq!(settings.with_reloadable_from(&resolved(&[]).unwrap()).unwrap().settings, settings);
    }

    #[test]
    fn unusable_limits_are_rejected_by_name() {
        for (key, value) in [
            ("node.memory", "10MiB"),
            ("node.storage.threads", "0"),
            ("node.storage.threads", "100000"),
            ("node.storage.write_buffers", "1KiB"),
            ("node.storage.background_jobs", "0"),
            ("node.storage.open_files", "3"),
        ] {
            let error = resolved(&[(key, value)]).unwrap_err().to_string();
            assert!(error.starts_with(&format!("the command line: {key}: must be")), "{error}");
        }
    }
}
