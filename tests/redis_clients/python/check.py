"""Checks redis-py, Django's cache and the limits rate limiter against the three nodes whose ports are the arguments."""

import sys
from concurrent.futures import ThreadPoolExecutor

import django.conf
import limits
import redis

PORTS = [int(port) for port in sys.argv[1:]]
LINEARIZABLE, CACHE = 0, 1


def connect(db, **options):
    return [redis.Redis(host="127.0.0.1", port=port, db=db, **options) for port in PORTS]


def on_every_node(clients, work):
    with ThreadPoolExecutor(len(clients)) as threads:
        return list(threads.map(work, clients))


def check_types(db, protocol):
    a, b, c = connect(db, protocol=protocol, client_name="check")
    assert a.flushdb()
    assert a.set("text", b"\xff\x00", ex=100) and b.get("text") == b"\xff\x00" and 0 < c.ttl("text") <= 100
    assert a.hset("hash", mapping={"x": 1}) == 1 and b.hgetall("hash") == {b"x": b"1"}
    assert a.zadd("scores", {"ada": 1.5}) == 1 and b.zscore("scores", "ada") == 1.5
    assert sorted(c.scan_iter()) == [b"hash", b"scores", b"text"]
    assert a.info()["redis_mode"] == "standalone"


def check_pipelines(db):
    a, b, _ = connect(db)
    for transaction in (False, True):
        pipeline = a.pipeline(transaction=transaction)
        for number in range(100):
            pipeline.set(f"p{number}", number).incr(f"p{number}")
        assert pipeline.execute()[1::2] == list(range(1, 101))
    assert b.mget("p0", "p99", "none") == [b"1", b"100", None]


def check_lock_and_transaction(db):
    def add_under_lock(client):
        for _ in range(10):
            with client.lock("lock", timeout=60, sleep=0.01) as lock:
                lock.extend(5)
                client.set("locked", int(client.get("locked") or 0) + 1)

    def add(pipeline):
        value = int(pipeline.get("watched") or 0)
        pipeline.multi()
        pipeline.set("watched", value + 1)

    clients = connect(db)
    on_every_node(clients, add_under_lock)
    on_every_node(clients, lambda client: [client.transaction(add, "watched") for _ in range(10)])
    assert clients[0].mget("locked", "watched") == [b"30", b"30"]


def check_django(db):
    from django.core.cache import caches

    cache = caches[str(db)]
    cache.set("page", {"title": "Home"}, 60)
    assert cache.get("page") == {"title": "Home"} and not cache.add("page", 1) and cache.touch("page", 90)
    cache.set_many({"a": 1, "b": 2}, 60)
    assert cache.incr("a", 4) == 5 and cache.get_many(["a", "b", "c"]) == {"a": 5, "b": 2}
    cache.delete_many(["a", "b"])
    assert not cache.has_key("a")
    cache.clear()
    assert cache.get("page") is None


def check_rate_limits(db):
    stores = [limits.storage.storage_from_string(f"redis://127.0.0.1:{port}/{db}") for port in PORTS]
    for strategy in (limits.strategies.FixedWindowRateLimiter, limits.strategies.MovingWindowRateLimiter):
        rate, user = limits.parse("10/hour"), strategy.__name__
        admitted = on_every_node(stores, lambda store: sum(strategy(store).hit(rate, user) for _ in range(8)))
        assert sum(admitted) == 10, admitted


# Django writes to the first location and reads from the others.
django.conf.settings.configure(
    CACHES={
        str(db): {
            "BACKEND": "django.core.cache.backends.redis.RedisCache",
            "LOCATION": [f"redis://127.0.0.1:{port}/{db}" for port in PORTS],
        }
        for db in (LINEARIZABLE, CACHE)
    }
)
for database in (LINEARIZABLE, CACHE):
    check_types(database, 2)
    check_types(database, 3)
    for check in (check_pipelines, check_lock_and_transaction, check_django, check_rate_limits):
        check(database)
