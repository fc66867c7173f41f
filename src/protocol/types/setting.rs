//! A shared value that can be changed at runtime.

use std::fmt;
use std::sync::Arc;

use arc_swap::ArcSwap;

/// A reloadable setting, such as a limit. Clones share one value, and readers should fetch it on each use.
pub struct Setting<T>(Arc<ArcSwap<T>>);

impl<T: Copy> Setting<T> {
    /// Returns the current value.
    #[must_use]
    pub fn get(&self) -> T {
        **self.0.load()
    }

    /// Replaces the value for all clones.
    pub fn set(&self, value: T) {
        self.0.store(Arc::new(value));
    }
}

impl<T> From<T> for Setting<T> {
    fn from(value: T) -> Self {
        Self(Arc::new(ArcSwap::from_pointee(value)))
    }
}

impl<T: Default> Default for Setting<T> {
    fn default() -> Self {
        T::default().into()
    }
}

impl<T> Clone for Setting<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T: fmt::Debug> fmt::Debug for Setting<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.load().fmt(f)
    }
}
