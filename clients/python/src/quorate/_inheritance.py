"""Passes the expiry, metadata and content type of the siblings to the value that replaces them.

A client only reports the expiry that it has read, and the node decides the new one.
"""

from typing import TypeVar

from ._bucket import BucketCore
from ._operations import Put
from ._results import Entry

T = TypeVar("T")


def inherit(put: Put[T], read: Entry[T], bucket: BucketCore[T]) -> Put[T]:
    """Adds the options that a put does not set.

    They are the description of the newest value and the latest expiry, so that merging loses no data early. A `ttl` of
    the call or the handle applies instead.
    """
    if not read.siblings:
        return put

    newest = read.siblings[0]
    put.options.setdefault("meta", newest.meta)
    if newest.content_type:
        put.options.setdefault("content_type", newest.content_type)

    if "ttl" in put.options or "ttl" in bucket.defaults:
        return put

    put.options["inherit"] = "expiry"
    expiries = [sibling.expires_at for sibling in read.siblings if sibling.expires_at]
    if len(expiries) == len(read.siblings):
        put.options["expires_at"] = max(expiries).isoformat(timespec="milliseconds").replace("+00:00", "Z")
    return put
