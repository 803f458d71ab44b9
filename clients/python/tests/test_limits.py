"""The storage for `limits`, and the windows of counters that it uses."""

import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from limits import parse
from limits.errors import ConfigurationError, StorageError
from limits.storage import storage_from_string
from limits.strategies import FixedWindowRateLimiter

import mks_client.limits  # noqa: F401
from cluster import PATIENT, eventually
from mks_client import Client, Hits, errors

COUNTERS = ("--datatype", "pn-counter", "--linearizable")
HUNDRED = parse("100/hour")


def storage_of(cluster, keyspace=None, **options):
    uri = f"mks://{cluster.addresses}/{keyspace or cluster.keyspace(*COUNTERS)}"
    return storage_from_string(uri, **PATIENT, **options)


def test_a_limit_admits_exactly_its_amount_of_a_burst(cluster):
    limiter = FixedWindowRateLimiter(storage_of(cluster))
    with ThreadPoolExecutor(100) as threads:
        assert sum(threads.map(lambda _: limiter.hit(HUNDRED, "ada"), range(1000))) == 100
    assert not limiter.test(HUNDRED, "ada")
    assert limiter.hit(HUNDRED, "bob", cost=30)
    ends, remaining = limiter.get_window_stats(HUNDRED, "bob")
    assert remaining == 70
    assert 3000 < ends - time.time() <= 3601
    limiter.clear(HUNDRED, "ada")
    assert limiter.hit(HUNDRED, "ada")
    assert limiter.storage.reset() == 2
    assert limiter.get_window_stats(HUNDRED, "bob").remaining == 100


def test_a_reset_leaves_the_counters_of_other_programs(cluster):
    name = cluster.keyspace(*COUNTERS)
    storage = storage_of(cluster, name)
    FixedWindowRateLimiter(storage).hit(HUNDRED, "ada")
    with Client(cluster.addresses, keyspace=name, **PATIENT) as client:
        views = client.counter("views/2026/10/day")
        views.add(7)
        assert (storage.reset(), views.value()) == (1, 7)


def test_a_window_ends_although_the_hits_go_on(cluster):
    storage = storage_of(cluster)
    assert storage.incr("k", 1, 1000) == 1000
    eventually("a new window begins", lambda: storage.incr("k", 1) < 1000)


def test_only_the_first_hit_sets_the_end_of_the_window(keyspace):
    client = keyspace(*COUNTERS, "--ttl", "7d")
    counter = client.counter("k")
    assert counter.hits() == Hits(0, None)
    ends = counter.hit(3600).expires
    assert counter.hit(60, 2) == Hits(3, ends)
    client.apply("k", "sub 1", keep_ttl=True, if_present=True)
    assert client.apply_and_view("k", "add 5", ttl=1, keep_ttl=True) == b"7"
    assert counter.hits() == Hits(7, ends)


def test_a_keyspace_that_is_not_linearizable_admits_nothing(cluster):
    limiter = FixedWindowRateLimiter(storage_of(cluster, cluster.keyspace("--datatype", "pn-counter")))
    with pytest.raises(errors.Invalid, match="--linearizable") as refused:
        limiter.hit(HUNDRED, "ada")
    assert not refused.value.may_have_happened
    assert limiter.get_window_stats(HUNDRED, "ada").remaining == 100


def test_a_wrong_configuration_is_reported(cluster):
    storage = storage_of(cluster, "missing", wrap_exceptions=True)
    assert not storage.check()
    with pytest.raises(StorageError):
        storage.incr("k", 1)
    with pytest.raises(ConfigurationError, match="storage options"):
        storage_from_string("mks://127.0.0.1:7400/limits?token=1")
    with pytest.raises(ConfigurationError, match="timeot"):
        storage_from_string("mks://", timeot=1)


def test_keys_of_any_length_count_apart(cluster):
    limiter, url = FixedWindowRateLimiter(storage_of(cluster)), "/search?q=" + "ä" * 50_000
    assert limiter.hit(HUNDRED, url + "1", cost=100) and not limiter.hit(HUNDRED, url + "1")
    assert limiter.hit(HUNDRED, url + "2")
    assert limiter.storage.reset() == 2
