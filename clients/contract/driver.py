"""Runs the calls of the contract's scenarios through the Python client. `drivers.py` describes the protocol."""

import json
import sys
import threading
import time
from collections.abc import Iterable
from functools import cache
from typing import Any

from quorate import (
    JSON,
    Client,
    ConditionFailedError,
    Delete,
    Lock,
    NotAppliedError,
    Put,
    RequestError,
    SupersededError,
    Transaction,
    UnknownOutcomeError,
    WriteResult,
)

Items = list[str]

_system_time = time.time
_locks: list[Lock] = []
_output = threading.Lock()


@cache
def connect(endpoint: str, has_near_cache: bool) -> Client:
    if has_near_cache:
        return Client(endpoint, timeout=20, near_cache={"max_bytes": 1 << 20, "max_staleness": 600})
    return Client(endpoint, timeout=20)


def run(op: str, endpoint: str, bucket: str, key: str, argument: Any, handle: Any, options: Any) -> object:
    client = connect(endpoint, op == "is_near_hit")
    items = client.bucket(bucket, JSON, **handle)

    def merged(values: Iterable[Items]) -> Items:
        return sorted({argument}.union(*values))

    def transaction(tx: Transaction[Items]) -> None:
        old = tx.get(key) or []
        if op == "recreate":
            tx.delete(key)
        tx.put(key, merged([old]), **options)

    match op:
        case "get":
            entry = items.get(key, **options)
            return {"values": entry.values, "has_concurrent_delete": entry.has_concurrent_delete}
        case "put":
            items.put(key, [argument], **options)
        case "advance":
            return not items.put(key, [argument], **options).superseded
        case "batch_advance":
            [written] = items.batch([Put(key, [argument], **options)])
            return isinstance(written, WriteResult) and not written.superseded
        case "delete":
            items.delete(key, **options)
        case "batch_put" | "batch_delete":
            [result] = items.batch([Put(key, [argument], **options) if op == "batch_put" else Delete(key, **options)])
            if isinstance(result, RequestError):
                raise result
        case "transact":
            items.transact([Put(key, [argument])], **options)
        case "touch":
            return items.touch(key, **options)
        case "increment":
            return items.increment(key, **options)
        case "get_and_touch":
            return items.get_and_touch(key, **options).value
        case "increment_with_expiry":
            total, expires_at = items.increment_with_expiry(key, **options)
            return [total, expires_at and round(expires_at.timestamp() * 1000)]
        case "claim":
            try:
                items.put(key, [argument], if_absent=True)
            except ConditionFailedError as error:
                return {"etag": error.etag, "value": error.current and error.current.value}
        case "remove":
            items.patch(key, remove=[argument], **options)
        case "update" | "update_atomically":
            return items.update(key, merged, **options)
        case "update_entry":
            return items.update_entry(key, lambda old: merged([] if old.has_concurrent_delete else old.values))
        case "update_without_return":
            items.update(key, lambda values: values[0].append(argument), **options)
        case "update_to_null":
            items.update(key, lambda _: None, allow_none=True)
        case "transaction" | "recreate":
            items.transaction(transaction)
        case "ensure":
            items.ensure(**argument)
        case "ensure_and_confirm":
            return items.ensure_and_confirm(**argument)
        case "is_near_hit":
            hits = client.near_cache_stats().hits
            items.get(key, **options)
            return client.near_cache_stats().hits > hits
        case "lock":
            _locks.append(items.lock(key, argument))
            _locks[-1].acquire()
        case "is_lock_lost":
            return _locks[-1].lost
        case "sleep":
            slept = time.time() - _system_time() + argument
            time.time = lambda: _system_time() + slept
        case _:
            raise ValueError(f"unknown operation {op}")
    return None


def serve(call: dict[str, Any]) -> None:
    reply = {"id": call.pop("id")}
    try:
        reply["result"] = run(**call)
    except Exception as error:
        kinds = {NotAppliedError: "not_applied", UnknownOutcomeError: "unknown", SupersededError: "superseded"}
        kind = next((kinds[kind] for kind in kinds if isinstance(error, kind)), "other")
        reply |= {"error": kind, "message": repr(error)}
    with _output:
        print(json.dumps(reply), flush=True)


for line in sys.stdin:
    threading.Thread(target=serve, args=[json.loads(line)], daemon=True).start()
