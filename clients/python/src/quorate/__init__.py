"""A client for the Quorate key-value database."""

from ._async import AsyncBucket, AsyncClient, AsyncLock, AsyncTransaction
from ._codecs import BYTES, JSON, TEXT, Codec
from ._errors import (
    ConditionFailedError,
    CursorExpiredError,
    ErrorCode,
    ErrorReason,
    IncompleteListingError,
    IndexNotReadyError,
    LockLostError,
    NotAppliedError,
    QuorateError,
    RequestError,
    SiblingsError,
    SupersededError,
    UnknownOutcomeError,
)
from ._explain import Explain, ExplainedReplica, ExplainedStep
from ._indexes import IndexProgress, IndexScope, IndexStatus
from ._near_table import NearCacheStats
from ._operations import Delete, Duration, Get, Increment, Key, Level, Operation, Patch, Put
from ._problems import CacheProblem, CacheProblemKind
from ._results import ChangePage, Entry, Page, ReadResult, Row, Scalar, Sibling, Sum, WriteResult
from ._sync import Bucket, Client, Lock, Transaction

__all__ = [
    "BYTES",
    "JSON",
    "TEXT",
    "AsyncBucket",
    "AsyncClient",
    "AsyncLock",
    "AsyncTransaction",
    "Bucket",
    "CacheProblem",
    "CacheProblemKind",
    "ChangePage",
    "Client",
    "Codec",
    "ConditionFailedError",
    "CursorExpiredError",
    "Delete",
    "Duration",
    "Entry",
    "ErrorCode",
    "ErrorReason",
    "Explain",
    "ExplainedReplica",
    "ExplainedStep",
    "Get",
    "IncompleteListingError",
    "Increment",
    "IndexNotReadyError",
    "IndexProgress",
    "IndexScope",
    "IndexStatus",
    "Key",
    "Level",
    "Lock",
    "LockLostError",
    "NearCacheStats",
    "NotAppliedError",
    "Operation",
    "Page",
    "Patch",
    "Put",
    "QuorateError",
    "ReadResult",
    "RequestError",
    "Row",
    "Scalar",
    "Sibling",
    "SiblingsError",
    "Sum",
    "SupersededError",
    "Transaction",
    "UnknownOutcomeError",
    "WriteResult",
]
