"""Checks the bulk calls of Django's cache, which writes to the first port and reads from the others."""

from django.core.cache.backends.redis import RedisCache

from harness import BULK_SIZE, expect, run_check


def check_database(database: int, ports: tuple[str, ...]) -> None:
    cache = RedisCache([f"redis://127.0.0.1:{port}/{database}" for port in ports], {})
    pages = {f"page:{number}": {"number": number} for number in range(BULK_SIZE)}
    expect(cache.set_many(pages), [])
    expect(cache.get_many([*pages, "missing"]), pages)

    kept, *deleted = pages
    cache.delete_many(deleted)
    expect(cache.get_many(pages), {kept: pages[kept]})

    cache.set_many(pages, timeout=None)
    expect(cache.get_many(pages), pages)
    cache.clear()
    expect(cache.get_many(pages), {})


def linearizable_database(*ports: str) -> None:
    check_database(0, ports)


def cache_database(*ports: str) -> None:
    check_database(1, ports)


if __name__ == "__main__":
    run_check(linearizable_database, cache_database)
