"""What needs no node: the shape of the package, its errors and its arguments."""

import inspect
import pickle
import subprocess
import sys
import time
from datetime import datetime, timedelta
from importlib.metadata import version
from importlib.resources import files

import pytest

import mks_client
from cluster import REPOSITORY
from mks_client import NEVER, Client, Tls, _core, errors, new_request_id
from mks_client._arguments import ttl_ms
from mks_client._failures import error_of


def failure(reason, message=""):
    facts = {"request_id": b"", "quorum": (0, 0, 0), "clock_ms": 0, "current": None, "value_omitted": False}
    return error_of(
        _core.Failure("refused", reason, message, facts | {"may_have_happened": False, "is_write": True, "item": None})
    )


def test_each_reason_of_the_manual_has_its_class():
    rows = ([cell.strip() for cell in line.split("|")] for line in (REPOSITORY / "docs/errors.md").open())
    retries = {row[1].strip("`"): row[4] for row in rows if len(row) == 8 and row[1].startswith("`")}
    comment = (REPOSITORY / "proto/mks/v1/kv.proto").read_text().partition("The additional reasons of the Admin")[2]
    of_kv = {reason: retry for reason, retry in retries.items() if f"//   {reason} " not in comment}
    classes = {kind.reason: kind for kind in errors.Error.__subclasses__() if kind.reason}
    assert len(of_kv) > 25
    assert of_kv.items() <= {reason: kind.retry for reason, kind in classes.items()}.items() <= retries.items()
    for reason, kind in classes.items():
        assert kind.__name__ == reason.title().replace("_", "")
        assert type(failure(reason)) is kind


def test_an_unknown_reason_keeps_its_name_and_its_message_is_escaped():
    error = pickle.loads(pickle.dumps(failure("NEW", "a\x1b\n [NEW]")))
    assert (type(error), error.reason, error.may_have_happened) == (errors.Error, "NEW", True)
    assert str(error) == r"a\x1b\n [NEW]"


@pytest.mark.parametrize("name", [name for name in mks_client.__all__ if name.startswith("Async")])
def test_the_blocking_class_has_the_shape_of_the_asyncio_class(name):
    def parameters(method):
        found = inspect.signature(method).parameters.values()
        # The function of a transaction gets another class from each client.
        return [one.replace(annotation=one.empty) if one.name == "function" else one for one in found]

    def shape(kind):
        members = {name: member for name, member in inspect.getmembers(kind) if not name.startswith("_")}
        return {name: parameters(one) if callable(one) else None for name, one in members.items()}

    assert shape(getattr(mks_client, name.removeprefix("Async"))) == shape(getattr(mks_client, name))


def test_the_package_has_the_version_of_the_workspace_and_its_types():
    assert f'\nversion = "{version("mks-client")}"\n' in (REPOSITORY / "Cargo.toml").read_text()
    assert mks_client.__version__ == version("mks-client")
    assert files("mks_client").joinpath("py.typed").is_file()
    assert files("mks_client").joinpath("_core.pyi").is_file()


def test_the_stubs_describe_the_compiled_module():
    subprocess.run([sys.executable, "-m", "mypy.stubtest", "--concise", "mks_client._core"], check=True)


def test_a_build_without_rust_says_so():
    program = [sys.executable, "-B", "build_backend.py"]
    built = subprocess.run(program, cwd=REPOSITORY / "clients/python", env={"PATH": ""}, capture_output=True, text=True)
    assert built.returncode == 1 and "needs Rust" in built.stderr


def test_the_package_needs_neither_pytest_nor_django():
    program = "import sys, mks_client; assert not {'pytest', 'django'} & sys.modules.keys()"
    subprocess.run([sys.executable, "-c", program], check=True)


def test_addresses_are_normalized():
    assert "['a:1', 'b:7400', '[::1]:3']" in repr(Client("http://a:1/, b [::1]:3,a:1"))
    for wrong in ("", "a:http", "https://a:1", "a:0", "a:70000", "unix:/run/a"):
        with pytest.raises(ValueError, match="HOST:PORT"):
            Client(wrong)


def test_a_lifetime_never_becomes_endless_by_accident():
    assert [ttl_ms(ttl) for ttl in (None, 1e-9, 1.5, timedelta(days=1), NEVER)] == [None, 1, 1500, 86_400_000, 0]
    for wrong in (0, -1, timedelta(0), float("nan")):
        with pytest.raises(ValueError, match="above zero"):
            ttl_ms(wrong)


def test_a_request_id_is_a_uuid_of_version_7():
    before = time.time_ns() // 1_000_000
    made = new_request_id()
    assert made.version == 7 and made.int >> 80 >= before and made != new_request_id()


def test_wrong_arguments_are_refused_before_anything_is_sent():
    client = Client("127.254.0.1")
    client.close()
    for kind, call in [
        (TypeError, lambda: client.put(1, "v")),
        (TypeError, lambda: client.put("k", None)),
        (TypeError, lambda: client.delete_many("key")),
        (TypeError, lambda: client.counter("k").add(1.5)),
        (TypeError, lambda: client.put("k", "v", expires=time.time())),
        (TypeError, lambda: client.put("k", "v", request_id="text")),
        (TypeError, lambda: client.put("k", "v", ttl=True)),
        (TypeError, lambda: client.batch([("k", "v")])),
        (TypeError, lambda: Client("127.254.0.1", tls=True)),
        (ValueError, lambda: Client("127.254.0.1", tls=Tls(__file__))),
        (FileNotFoundError, lambda: Client("127.254.0.1", tls=Tls("missing.crt"))),
        (ValueError, lambda: client.range("k", limit=-1)),
        (ValueError, lambda: client.put("k", "v", ttl=sys.maxsize)),
        (ValueError, lambda: client.put("k", "v", if_revision=-1)),
        (ValueError, lambda: client.options(r=-1)),
        (TypeError, lambda: client.options(w=True)),
        (ValueError, lambda: client.create_keyspace("k", n=-1)),
        (ValueError, lambda: client.scan(segment=-1)),
        (ValueError, lambda: client.put("k", "v", expires=datetime.now())),
        (ValueError, lambda: client.put("k", "v", if_absent=True, if_revision=1)),
        (ValueError, lambda: client.lock("k", ttl=1)),
        (ValueError, lambda: client.map("k").set("two words", "v")),
        (ValueError, lambda: client.watch(prefix="a")),
        (ValueError, lambda: client.watch("k", segment=1, segments=2)),
        (ValueError, lambda: client.keyspace("")),
        (TypeError, lambda: client.keyspace(7)),
        (ValueError, lambda: client.drop_keyspace("")),
        (TypeError, lambda: client.create_keyspace(None)),
        (TypeError, lambda: client.options(idempotent="no")),
        (ValueError, lambda: client.touch("k", 0)),
        (ValueError, lambda: Client("127.254.0.1", keyspace="")),
        (TypeError, lambda: client.get_many(("partition", "sort"))),
        (TypeError, lambda: client.delete_many(("partition", b"sort"))),
        (TypeError, lambda: client.put_many(("id", "42"))),
        (TypeError, lambda: client.put_many([{"key": "k", "value": "v"}])),
        (TypeError, lambda: client.put("k", "v", request_id="")),
        (errors.Closed, lambda: client.get_many((("a", "1"), "b"))),
        (errors.Closed, lambda: client.get("k")),
    ]:
        with pytest.raises(kind):
            call()


def test_a_token_is_not_shown_and_not_sent_in_plain_text():
    client = Client("127.254.0.1", token="secret")
    assert "secret" not in repr(client) + repr(client._inner._scope)
    for address, token in (("node.invalid", "secret"), ("127.254.0.1", "secret\nmore")):
        with pytest.raises(ValueError) as refused:
            Client(address, token=token)
        assert "secret" not in str(refused.value)


def test_an_empty_token_is_not_replaced_by_that_of_the_environment(monkeypatch):
    monkeypatch.setenv("MKS_ADDR", "127.254.0.1")
    monkeypatch.setenv("MKS_TOKEN", "other")
    with pytest.raises(ValueError, match="token"):
        Client(token="")
    monkeypatch.delenv("MKS_TOKEN")
    Client(token="", keyspace=None).close()


def test_errors_name_what_the_caller_can_type():
    with pytest.raises(TypeError, match=r"^Client\.put\(\) missing"):
        Client("127.254.0.1").put("k")
    assert "tls=Tls(" in str(failure("TLS_REQUIRED"))
