"""Checks that django-cacheops invalidates many queries, with a reader on the first port and a writer on the second."""

import tempfile
from collections.abc import Callable
from typing import Any

from django.core.management import call_command
from django.db import connection
from django.test.utils import CaptureQueriesContext
from redis import Redis

from check_cacheops import in_another_process, rename_and_invalidate_model, rename_with_save, set_up
from harness import BULK_SIZE, expect, run_check, url

SAMPLE = min(100, BULK_SIZE)


def check_invalidation(
    ports: tuple[str, ...], query: Callable[[Any, int], Any], write: Callable[[str, str], None], new_name: str
) -> None:
    """Caches a query for each number, all of which find the one row, and expects a write to remove them all."""
    with tempfile.TemporaryDirectory() as directory:
        database = f"{directory}/db.sqlite3"
        groups = set_up(database, ports[0])
        call_command("migrate", verbosity=0)
        groups.create(pk=1, name="created")
        observer = Redis.from_url(url(ports[2]))

        def expect_reads(count: int, name: str, sql_queries: int) -> None:
            with CaptureQueriesContext(connection) as queries:
                expect({query(groups, number).get().name for number in range(count)}, {name})
            expect(len(queries), sql_queries)
            connection.queries_log.clear()

        expect_reads(BULK_SIZE, "created", sql_queries=BULK_SIZE)
        expect_reads(SAMPLE, "created", sql_queries=0)
        expect(len(set(observer.scan_iter("q:*", count=1000))), BULK_SIZE)
        in_another_process(write, database, ports[1])
        expect(list(observer.scan_iter("q:*", count=1000)), [])
        expect_reads(SAMPLE, new_name, sql_queries=SAMPLE)


def invalidate_object(*ports: str) -> None:
    """The queries depend on one condition, so one script deletes them all."""
    check_invalidation(ports, lambda groups, n: groups.filter(pk=1).exclude(name=n), rename_with_save, "saved")


def invalidate_model(*ports: str) -> None:
    """Each query also depends on a condition of its own. The writer finds these with KEYS, and joins them."""
    check_invalidation(
        ports, lambda groups, n: groups.filter(pk__in=[1, n + 2]), rename_and_invalidate_model, "updated"
    )


if __name__ == "__main__":
    run_check(invalidate_object, invalidate_model)
