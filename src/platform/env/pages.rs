//! The one way to read a listing or a scan that comes in pages.

/// A stream of pages, each of which has the cursor of the next.
pub(crate) struct Pages<C, F, N> {
    cursor: Option<C>,
    fetch: F,
    cursor_after: N,
}

impl<C, P, E, R, F, N> Pages<C, F, N>
where
    R: Future<Output = Result<P, E>>,
    F: FnMut(C) -> R,
    N: Fn(&P) -> Option<C>,
{
    /// `fetch` reads the page at a cursor. `cursor_after` returns the next one, or `None` for the last page.
    pub(crate) const fn new(first: C, fetch: F, cursor_after: N) -> Self {
        Self { cursor: Some(first), fetch, cursor_after }
    }

    /// Fetches the next page. An error ends the stream.
    pub(crate) async fn next(&mut self) -> Result<Option<P>, E> {
        let Some(cursor) = self.cursor.take() else { return Ok(None) };
        let page = (self.fetch)(cursor).await?;
        self.cursor = (self.cursor_after)(&page);
        Ok(Some(page))
    }
}
