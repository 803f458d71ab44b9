"""The backends for Django, with the settings of the manual."""

import asyncio
import re
from concurrent.futures import ThreadPoolExecutor

import django
import pytest
from django.conf import settings
from django.contrib.sessions.backends.base import UpdateError
from django.core.cache import cache
from django.core.exceptions import ImproperlyConfigured
from django.http import HttpResponse
from django.test import Client as Browser
from django.urls import path

from cluster import PATIENT, REPOSITORY, Cluster, eventually
from mks_client import Client
from mks_client.django.cache import MksCache
from mks_client.django.sessions import SessionStore


def visit(request):
    request.session["visits"] = request.session.get("visits", 0) + 1
    return HttpResponse(request.session["visits"])


def log_out(request):
    request.session.flush()
    return HttpResponse()


urlpatterns = [path("", visit), path("logout", log_out)]


@pytest.fixture(scope="module", autouse=True)
def site(tmp_path_factory):
    """A cluster that is set up as the manual says. It is not the shared one, because a test kills its nodes."""
    manual = (REPOSITORY / "docs/clients/frameworks.md").read_text().partition("## Django")[2].partition("\n## ")[0]
    documented = {}
    exec(re.search(r"^```py\n(.*?)^```", manual, re.MULTILINE | re.DOTALL)[1], {}, documented)
    with Cluster(tmp_path_factory.mktemp("django") / "cluster") as cluster:
        for name, options in re.findall(r"^\$ mks keyspace create (\S+) (.*)", manual, re.MULTILINE):
            cluster.keyspace(*options.split(), name=name)
        documented["CACHES"]["default"] |= {"LOCATION": cluster.addresses, "OPTIONS": PATIENT}
        settings.configure(
            **documented,
            MKS_SESSIONS={"addresses": cluster.addresses, **PATIENT},
            ALLOWED_HOSTS=["testserver"],
            MIDDLEWARE=["django.contrib.sessions.middleware.SessionMiddleware"],
            ROOT_URLCONF=__name__,
            SECRET_KEY="of this test",
        )
        django.setup()
        yield cluster


def test_sessions_survive_the_death_of_each_node(site):
    browsers = [Browser() for _ in range(5)]
    assert {browser.get("/").text for browser in browsers} == {"1"}
    for visits, node in enumerate(site.nodes, 2):
        with node.killed():
            assert {browser.get("/").text for browser in browsers} == {str(visits)}
        site.wait_ready()


def test_a_request_that_ends_after_a_logout_does_not_undo_it():
    browser = Browser()
    browser.get("/")
    slow = SessionStore(browser.cookies["sessionid"].value)
    slow["visits"] += 1
    browser.get("/logout")
    with pytest.raises(UpdateError):
        slow.save()
    assert not slow.exists(slow.session_key)


@pytest.mark.parametrize("cookie", ["invented", "x" * 100_000])
def test_a_browser_can_not_choose_its_session_key(cookie):
    browser = Browser()
    browser.cookies["sessionid"] = cookie
    assert browser.get("/").text == "1"
    assert browser.cookies["sessionid"].value != cookie


def test_a_session_expires_and_its_key_is_not_stored(site):
    session = SessionStore()
    session.create()
    with Client(site.addresses, keyspace="sessions", **PATIENT) as client:
        stored = list(client.scan())
    assert stored and all(record.expires and session.session_key.encode() not in record.key for record in stored)
    session.set_expiry(1)
    session.save()
    eventually("the session has expired", lambda: not session.exists(session.session_key))


def test_the_cache_keeps_python_objects_until_their_timeout():
    cache.set_many({"none": None, "set": {1, 2}, "gone": 1})
    cache.set("gone", 2, timeout=0)
    assert cache.get_many(["none", "set", "gone"]) == {"none": None, "set": {1, 2}}
    assert (cache.get("none", "absent"), cache.get("gone", "absent")) == (None, "absent")
    assert [cache.delete("none"), cache.delete("none"), cache.touch("none")] == [True, False, False]
    assert cache.touch("set", 0.01)
    eventually("the value has expired", lambda: "set" not in cache)
    cache.set("kept", 1, timeout=None)
    cache.clear()
    assert "kept" not in cache


@pytest.mark.parametrize("options", [{}, {"KEY_FUNCTION": lambda key, _prefix, _version: key}])
@pytest.mark.parametrize("prefix", ["", "shop"])
def test_a_cache_clears_only_its_own_keys(site, options, prefix):
    names = [prefix, f"{prefix}:1"]
    own, other = (MksCache(site.addresses, {"OPTIONS": PATIENT, "KEY_PREFIX": name, **options}) for name in names)
    own.set("k", 1)
    other.set("k", 2)
    with Client(site.addresses, keyspace="cache", **PATIENT) as client:
        client.put(f"{prefix}:1:cart", "3")
        own.clear()
        assert (own.get("k"), other.get("k"), client.get(f"{prefix}:1:cart").text) == (None, 2, "3")


def test_add_and_incr_are_atomic_and_incr_keeps_the_timeout(site):
    with ThreadPoolExecutor(8) as threads, Client(site.addresses, keyspace="cache", **PATIENT) as client:
        assert sum(threads.map(lambda _: cache.add("hits", 0, timeout=3600), range(8))) == 1
        expires = client.get('django:"":1:hits').expires
        assert sorted(threads.map(lambda _: cache.incr("hits"), range(24))) == list(range(1, 25))
        assert asyncio.run(cache.adecr("hits", 4)) == 20
        assert expires and client.get('django:"":1:hits').expires == expires
    with pytest.raises(ValueError, match="not found"):
        cache.incr("absent")


@pytest.mark.filterwarnings("ignore::django.core.cache.CacheKeyWarning")
def test_the_cache_takes_the_usual_options_and_keys_of_any_length(site):
    own = MksCache(site.addresses, {"OPTIONS": {"MAX_ENTRIES": 1, "CULL_FREQUENCY": 2, **PATIENT}})
    values = {"x" * 100_000 + end: end for end in "ab"}
    own.set_many(values)
    assert own.get_many(values) == values
    own.clear()
    assert own.get_many(values) == {}
    with pytest.raises(ImproperlyConfigured, match="timeot"):
        MksCache(site.addresses, {"OPTIONS": {"timeot": 1}})
