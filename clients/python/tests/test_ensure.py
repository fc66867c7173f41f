"""Creating a bucket and changing only the named settings."""

import json
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from functools import partial

import httpx
import pytest
from cluster import quorate
from proxy import problem, proxy

from quorate import Client, ErrorCode, NotAppliedError, UnknownOutcomeError


def view(cluster, name):
    return httpx.get(f"{cluster.endpoints[0]}/v1/buckets/{name}", trust_env=False, timeout=30).json()


def operator_sets(cluster, name, *settings):
    quorate("bucket", "set", name, *settings, "--endpoint", cluster.endpoints[0], "--timeout=30s", "--wait=30s")


def changes_etag(cluster, name, **settings):
    """Calls `ensure`, and returns whether that has written the settings."""
    before = view(cluster, name)["etag"]
    with Client(cluster.endpoints[0], timeout=30) as client:
        client.bucket(name).ensure(**settings)
    return view(cluster, name)["etag"] != before


def ensure_through(respond, name, **settings):
    with proxy(respond) as (url, requests), Client(url, timeout=30) as client:
        client.bucket(name).ensure(**settings)
    return requests


def test_it_creates_a_bucket_and_then_writes_nothing(cluster, key):
    settings = {"role": "cache", "ttl": timedelta(seconds=90), "stale_if_error": 0, "w": 2, "changes": False}
    assert changes_etag(cluster, key, **settings)
    assert view(cluster, key).items() >= {"role": "cache", "ttl": "90s", "w": "2"}.items()
    assert not changes_etag(cluster, key, **settings)


def test_it_keeps_an_operators_settings(cluster, key):
    operator_sets(cluster, key, "w=all", "ttl=1h", "changes=true", "max_siblings=9")
    assert changes_etag(cluster, key, ttl="never", r="quorum", w=None)
    after = view(cluster, key)
    assert after.items() >= {"w": "all", "changes": True, "max_siblings": 9, "ttl": None}.items()
    assert after["defaults"] == ["blind_writes", "max_value", "max_object"]


def test_clients_that_start_at_once_all_succeed(cluster, key):
    def start(node):
        with Client(cluster.endpoints[node % 3], timeout=30) as client:
            client.bucket(key).ensure(mode="lww", ttl=60, timeout=100)

    with ThreadPoolExecutor(6) as pool:
        list(pool.map(start, range(6)))
    assert view(cluster, key).items() >= {"mode": "lww", "ttl": "1m"}.items()


def test_clients_that_set_different_settings_at_once_lose_none(cluster, key):
    settings = {"max_siblings": 9, "max_rate": 500, "w": "all"}

    def start(endpoint, name):
        with Client(endpoint, timeout=30) as client:
            client.bucket(key).ensure(**{name: settings[name]}, timeout=100)

    with ThreadPoolExecutor(3) as pool:
        list(pool.map(start, cluster.endpoints, settings))
    confirmed = httpx.get(f"{cluster.endpoints[0]}/v1/buckets/{key}?confirm=true", trust_env=False, timeout=30)
    assert confirmed.json().items() >= settings.items()


def test_it_passes_on_unknown_settings_and_logs_a_new_buckets_warning(cluster, caplog):
    created = view(cluster, "feed") | {"confirmed": True, "placement": {"warning": "a cut stops it"}}
    [request] = ensure_through(lambda _: httpx.Response(201, json=created), "feed", regions={"us": 0}, newest=True)
    assert json.loads(request.body) == {"regions": {"us": 0}, "newest": True, "reset": []}
    assert "a cut stops it" in caplog.text


def test_it_outlasts_a_busy_layout_and_a_lost_response(cluster, key):
    faults = [None, problem(409, "layout_refused", "not_applied")]

    def respond(request):
        if faults:
            if (fault := faults.pop()) is None:
                request.forward(cluster.endpoints[0])
            return fault
        return request.forward(cluster.endpoints[0])

    ensure_through(respond, key, ttl=60)
    assert not faults
    assert view(cluster, key)["ttl"] == "1m"


def test_an_error_after_an_unknown_outcome_stays_unknown():
    responses = iter([problem(504, "undecided", "unknown"), problem(403, "forbidden", "not_applied")])
    with pytest.raises(UnknownOutcomeError, match="forbidden"):
        ensure_through(lambda _: next(responses), "feed", ttl=60)


@pytest.mark.parametrize(("settings", "cause"), [({"mode": "set"}, "mode is fixed"), ({"tll": 5}, "`tll`")])
def test_the_node_rejects_a_bad_setting(client, settings, cause):
    with pytest.raises(NotAppliedError, match=cause) as refused:
        client.bucket("atomic").ensure(**settings)
    assert refused.value.code is ErrorCode.BAD_PARAMETER


def test_it_keeps_a_bucket_in_its_listed_regions(cluster, key):
    operator_sets(cluster, key, "w=all")
    [region] = view(cluster, key)["placement"]["replicas"]
    settings = {"regions": {region: 3}, "only_listed_regions": True, "n": 3}
    assert changes_etag(cluster, key, **settings)
    assert not changes_etag(cluster, key, **settings)
    assert changes_etag(cluster, key, r="one")
    assert view(cluster, key).items() >= {"only_listed_regions": True, "r": "one", "w": "all"}.items()


@pytest.mark.parametrize("nothing", [(None, None, None), (0, "0B", False)])
def test_it_sets_keeps_and_removes_guard_rails(cluster, key, nothing):
    ensure = partial(changes_etag, cluster, key)
    rails = {"max_rate": 500, "max_bytes": 3 << 29, "protected": True}
    ensure(**rails | {"max_bytes": "1.5GiB"})
    ensure(ttl=60)
    assert view(cluster, key).items() >= rails.items()
    for size in [3 << 29, str(3 << 29), "1536 mib", "1.610612736GB"]:
        assert not ensure(**rails | {"max_bytes": size})
    with pytest.raises(NotAppliedError, match="max_bytes"):
        ensure(max_bytes="1.5 gallons")
    removal = dict(zip(rails, nothing, strict=True))
    ensure(**removal)
    assert not view(cluster, key).keys() & rails.keys()
    assert not ensure(**removal)


def test_reset_restores_only_the_named_defaults(cluster, key):
    ensure = partial(changes_etag, cluster, key)
    settings = {"r": "one", "ttl": 60, "sloppy": True, "changes": True, "max_value": 9, "max_rate": 500}
    defaults = view(cluster, key)
    ensure(w="all", regions={"default": 3}, **settings)
    assert not ensure(r=None)
    assert not ensure(r="one", reset=["r"])
    ensure(reset=[*settings, "regions.default"])
    after = view(cluster, key)
    assert after["w"] == "all"
    for name in [*settings, "regions"]:
        assert after.get(name) == defaults.get(name), name
    assert not ensure(reset=[*settings, "regions"])
    for invalid in ["ttl", ["tll"], ["mode"], [1]]:
        with pytest.raises((TypeError, ValueError), match="reset"):
            ensure(reset=invalid)


def test_a_cache_forgets_a_setting_that_was_reset(cluster, key):
    with Client(cluster.endpoints[0], timeout=30) as client:
        cache = client.bucket(key)
        cache.ensure(role="cache", ttl=90, ttl_jitter=7)
        cache.ensure(reset=["ttl_jitter"])
        assert view(cluster, key)["ttl_jitter"] != 7
        assert cache._core.cache.ensured == {"role": "cache", "ttl": "90000ms"}
