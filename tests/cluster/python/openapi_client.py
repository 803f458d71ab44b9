"""Generates a client from a node's /openapi.json, and calls each operation through it.

Usage: openapi_client.py URL CA_FILE TOKEN DIRECTORY
"""

import base64
import importlib
import io
import json
import pkgutil
import ssl
import subprocess
import sys
from pathlib import Path

import httpx

URL, CA_FILE, TOKEN, DIRECTORY = sys.argv[1:]
TLS = ssl.create_default_context(cafile=CA_FILE)


def generate():
    """Returns the description. The generator warns about each part that it leaves out."""
    headers = {"authorization": f"Bearer {TOKEN}"}
    description = httpx.get(f"{URL}/openapi.json", headers=headers, verify=TLS, trust_env=False, timeout=60)
    Path(DIRECTORY, "openapi.json").write_bytes(description.raise_for_status().content)
    Path(DIRECTORY, "generator.json").write_text(json.dumps({"post_hooks": []}))
    options = ["--path=openapi.json", "--config=generator.json", "--meta=none", "--output-path=generated"]
    command = [sys.executable, "-m", "openapi_python_client", "generate", "--fail-on-warning", *options]
    subprocess.run(command, cwd=DIRECTORY, check=True)
    sys.path.insert(0, DIRECTORY)
    return description.json()


DESCRIPTION = generate()
generated = importlib.import_module("generated")
models = importlib.import_module("generated.models")
operations = importlib.import_module("generated.api.default")
called = set()


def connect(token, **options):
    return generated.AuthenticatedClient(URL, token, verify_ssl=TLS, httpx_args={"trust_env": False, **options})


ADMIN = connect(TOKEN)


def call(name, *path, status=200, client=ADMIN, **parameters):
    """Returns the body of the response, as the generated client has parsed it."""
    called.add(name)
    operation = importlib.import_module(f"{operations.__name__}.{name}")
    response = operation.sync_detailed(*path, client=client, **parameters)
    assert response.status_code == status, (name, response)
    return response.parsed


def raw(content):
    return generated.types.File(io.BytesIO(content))


def values_keep_their_bytes():
    key, value = "a/b ü+%", bytes(range(256))
    assert call("put", "default", key, body=raw(value), ttl_ms=3_600_000, sloppy=False).acks == 1
    assert call("get", "default", key).payload.read() == value
    call("delete", "default", key)
    assert call("get", "default", key, status=404).error.reason == "NOT_FOUND"
    call("set_text", key="text", value="one", status=400)
    call("set_text_from_body", key="text", body=raw("café".encode()))
    assert call("get_text", key="text") == "café"


def siblings_are_listed():
    for value in [b"milk", b"eggs"]:
        call("put", "carts", "ada", body=raw(value))
    assert {sibling.value for sibling in call("get", "carts", "ada", status=300).siblings} == {"milk", "eggs"}


def conditions_hold_or_fail():
    first = call("put", "names", "ada", body=raw(b"one"), if_none_match="*").revision
    call("get", "names", "ada", if_none_match=f'"{first}"', status=304)
    tags = f'"7", "{first}"'
    second = call("put", "names", "ada", body=raw(b"two"), if_match=tags).revision
    for stale in [tags, '"of-a-proxy"']:
        current = call("delete", "names", "ada", if_match=stale, status=412).error.current
        assert (current.value, current.revision) == ("two", second)
    writes = [models.Write(put=key, value="new", if_absent=True) for key in ["ada", "bob"]]
    failed, written = call("batch", "names", body=writes).results
    assert failed.error.reason == "CONDITION_FAILED" and written.acks == 1


def a_transaction_is_whole():
    items = [models.TransactionItem(put="eve", value="new", if_absent=True), models.TransactionItem(get="bob")]
    written, read = call("transact", body=items, keyspace="names").results
    assert written.revision and read.value == "new"
    assert call("transact", body=items[::-1], keyspace="names", status=412).error.item == 1


def lists_have_their_keys():
    call("batch", "default", body=[models.Write(put="notes", sort=day, value="v") for day in ["1", "2"]])
    assert [item.sort for item in call("range_", "default", "notes", reverse=True).items] == ["2", "1"]
    found, absent = call("get_many", "default", body=[models.KeyType1(key="notes", sort="1"), "none"]).items
    assert (found.key, found.value, absent.absent) == ("notes", "v", True)
    lines = [json.loads(line) for line in call("scan", "default", prefix="notes").splitlines()]
    assert [line["sort"] for line in lines if "key" in line] == ["1", "2"]
    assert call("delete_range", "default", "notes", all_=True).count == 2


def a_state_is_copied():
    call("apply", "tags", "post", body=raw(b"add red"))
    [item] = call("range_", "tags", "post", show=models.RangeShow.STATES).items
    state = base64.b64decode(item.value_base64) if item.value_base64 else item.value.encode()
    call("put_state", "tags", "copy", body=raw(state))
    assert json.load(call("view", "tags", "copy").payload) == ["red"]


def a_counter_lives_in_a_new_keyspace():
    settings = models.KeyspaceSettings(data_type="pn-counter", linearizable=True)
    for existed in [False, True]:
        assert call("create_keyspace", "ids", body=settings, if_not_exists=True).existed == existed
    assert call("apply", "ids", "order", body=raw(b"add 2"), view=True).answer == "2"
    call("touch", "ids", "order", ttl_ms=3_600_000)
    call("drop_keyspace", "ids")


def a_document_is_patched():
    call("create_keyspace", "orders", body=models.KeyspaceSettings(data_type="json"))
    call("patch", "orders", "17", body={"state": "open", "note": None})
    assert json.load(call("get", "orders", "17").payload) == {"state": "open"}


def an_account_is_managed_and_a_watch_ends_with_its_token():
    ada = connect(call("login", body=models.LoginBody("ada", "the old one")).token)
    made = call("create_token", client=ada, body=models.CreateTokenBody(3_600_000))
    assert [token.id for token in call("account", client=ada).tokens] == [made.token_id]
    # This generator's clients return only when the stream has ended.
    revoke = {"response": [lambda _: call("revoke_token", made.token_id, client=ada)]}
    assert "event: error" in call("watch", "default", key="text", client=connect(made.token, event_hooks=revoke))
    call("change_password", client=ada, body=models.ChangePasswordBody("the old one", "the new one"))
    ada = connect(call("login", body=models.LoginBody("ada", "the new one")).token)
    call("logout", client=ada)
    call("account", client=ada, status=401)


def the_node_describes_itself():
    cluster = ["status", "diagnosis", "members", "regions", "ring", "moves", "epochs", "identity"]
    for name in [*cluster, "keyspaces", "usage", "plugins", "conflicts", "history", "traffic"]:
        assert call(name).to_dict(), name
    assert "keys" in call("browse_keys") and call("browse_versions", key="text")["owners"]
    assert (call("health"), call("ready")) == ("ok\n", "ready\n")
    assert "mks_" in call("metrics")
    assert call("openapi").to_dict() == DESCRIPTION
    call("dashboard", status=307)
    assert call("dashboard_index") == call("dashboard_file", "index.html")


values_keep_their_bytes()
siblings_are_listed()
conditions_hold_or_fail()
a_transaction_is_whole()
lists_have_their_keys()
a_state_is_copied()
a_counter_lives_in_a_new_keyspace()
a_document_is_patched()
an_account_is_managed_and_a_watch_ends_with_its_token()
the_node_describes_itself()
uncalled = {module.name for module in pkgutil.iter_modules(operations.__path__)} - called
assert not uncalled, uncalled
assert len(called) == sum(len(methods) for methods in DESCRIPTION["paths"].values())
