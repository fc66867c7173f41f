"""Checks django-cacheops with a reader on the first port in the arguments and writers on the others."""

import multiprocessing
import sys
import tempfile
from collections.abc import Callable
from typing import Any

import django
from django.conf import settings
from django.core.management import call_command
from django.db import connection
from django.test.utils import CaptureQueriesContext

from harness import TIMEOUT, expect, url


def set_up(database: str, port: str) -> Any:
    """Configures Django for this process and returns the manager of the cached model."""
    settings.configure(
        INSTALLED_APPS=["django.contrib.contenttypes", "django.contrib.auth", "cacheops"],
        DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": database}},
        CACHEOPS_REDIS=url(port),
        CACHEOPS={"auth.group": {"ops": "all", "timeout": 3600}},
    )
    django.setup()
    from django.contrib.auth.models import Group

    return Group.objects


def rename_with_save(database: str, port: str) -> None:
    group = set_up(database, port).nocache().get(pk=1)
    group.name = "saved"
    group.save()


def rename_and_invalidate_model(database: str, port: str) -> None:
    groups = set_up(database, port)
    from cacheops import invalidate_model

    groups.update(name="updated")
    invalidate_model(groups.model)


def in_another_process(write: Callable[[str, str], None], database: str, port: str) -> None:
    process = multiprocessing.get_context("spawn").Process(target=write, args=(database, port), daemon=True)
    process.start()
    process.join(TIMEOUT)
    expect(process.exitcode, 0)


def main(database: str, reader_port: str, first_writer_port: str, second_writer_port: str) -> None:
    groups = set_up(database, reader_port)
    call_command("migrate", verbosity=0)
    groups.create(pk=1, name="created")

    def expect_miss_then_hit(name: str) -> None:
        for sql_queries in (1, 0):
            with CaptureQueriesContext(connection) as queries:
                expect(groups.get(pk=1).name, name)
            expect(len(queries), sql_queries)

    expect_miss_then_hit("created")
    in_another_process(rename_with_save, database, first_writer_port)
    expect_miss_then_hit("saved")
    in_another_process(rename_and_invalidate_model, database, second_writer_port)
    expect_miss_then_hit("updated")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as directory:
        main(f"{directory}/db.sqlite3", *sys.argv[1:4])
