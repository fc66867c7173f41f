//! Streams of a key's values and of a bucket's changes.

use std::sync::Arc;

use futures_util::StreamExt as _;
use futures_util::future::{Either, ready};
use futures_util::stream::once;

use super::{BucketHandle, Codec, HandleError, sole_value, uncached};
use crate::kv::streams::{change_pages, key_states};
use crate::kv::{ChangeOptions, ChangePage, Watch};

impl<C: Codec + 'static> BucketHandle<C>
where
    C::Item: Send,
{
    /// Returns a stream of the key's current value and then its later ones, each as [`get`](Self::get) would return it.
    /// It is `None` after a delete or expiry. Values that are replaced quickly may be skipped.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> Result<(), quorate::HandleError> {
    /// # let settings = quorate::BucketHandle::new(quorate::MockKv::default(), "settings")?;
    /// let mut theme = settings.watch("theme").await?;
    /// assert_eq!(theme.next().await.unwrap()?, None);
    /// settings.put("theme", "dark").await?;
    /// assert_eq!(theme.next().await.unwrap()?, Some("dark".into()));
    /// # Ok(()) }
    /// ```
    pub async fn watch(&self, key: &str) -> Result<Watch<Result<Option<C::Item>, HandleError>>, HandleError> {
        let id = self.id(key)?;
        let read = self.overrides.read(self.defaults().await?);
        let key = key.to_owned();
        let states = key_states(Arc::clone(&self.kv), id, uncached(read.r, read));
        Ok(Watch::new(
            states.map(move |answer| sole_value(&key, answer?)?.map(|bytes| Self::decode(&key, bytes)).transpose()),
        ))
    }
}

impl<C> BucketHandle<C> {
    /// Returns a stream of the pages of the bucket's change feed, which needs `changes=true`.
    ///
    /// Apply each page's changes, then store its cursor to resume from. While nothing changes, an empty page with a new
    /// cursor arrives after each [`ChangeOptions::wait`], or every 30 seconds if that is zero.
    pub fn changes(&self, options: ChangeOptions) -> Watch<Result<ChangePage, HandleError>> {
        let pages = match options.check() {
            Ok(()) => Either::Left(change_pages(Arc::clone(&self.kv), self.bucket.clone(), options)),
            Err(invalid) => Either::Right(once(ready(Err(invalid)))),
        };
        Watch::new(pages.map(|page| Ok(page?)))
    }
}
