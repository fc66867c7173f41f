"""Passes the expiry, metadata and content type of the siblings to the value that replaces them.

The expiry is sent as a fixed time. Repeated updates therefore do not extend it, and a value that expires between the
read and the write stays expired.
"""

from typing import TypeVar

from ._bucket import BucketCore, Settings
from ._operations import Put
from ._results import Entry

T = TypeVar("T")


def inherit(put: Put[T], read: Entry[T], bucket: BucketCore[T], settings: Settings) -> Put[T]:
    """Adds the options that a put does not set.

    They are the description of the newest value and the latest expiry, so that merging loses no data early. A `ttl` of
    the handle or the bucket starts again instead.
    """
    if not read.siblings:
        return put

    newest = read.siblings[0]
    put.options.setdefault("meta", newest.meta)
    if newest.content_type:
        put.options.setdefault("content_type", newest.content_type)

    has_ttl = "ttl" in put.options or "ttl" in bucket.defaults or settings.has_ttl
    expiries = [sibling.expires_at for sibling in read.siblings if sibling.expires_at]
    if not has_ttl and len(expiries) == len(read.siblings):
        put.options["expires_at"] = max(expiries).isoformat(timespec="milliseconds").replace("+00:00", "Z")
    return put
