"""The programs of examples/, and the code of the manual."""

import contextlib
import re
import shutil
import signal
import subprocess
import sys

import pytest

from cluster import REPOSITORY, Cluster, environment, eventually, mks

EXAMPLES = REPOSITORY / "examples"


@pytest.fixture
def python(cluster, tmp_path):
    """Runs a program outside the checkout, and returns what it printed."""

    def run(*arguments):
        command, env = [sys.executable, *arguments], environment(MKS_ADDR=cluster.addresses)
        return subprocess.run(command, env=env, cwd=tmp_path, stdout=subprocess.PIPE, text=True, check=True).stdout

    return run


@pytest.mark.timeout(1200)
def test_the_cart_keeps_concurrent_changes_and_a_removed_item_stays_removed(cluster, client, python, tmp_path):
    cart, plugin = EXAMPLES / "cart/cart.py", tmp_path / "cart"
    assert len(cart.read_text().splitlines()) <= 20
    mks("plugin", "new", "cart", "--world", "value-resolver", "--directory", plugin)
    shutil.copy(EXAMPLES / "cart/resolver.rs", plugin / "src/lib.rs")
    mks("plugin", "build", plugin)
    cluster.mks("plugin", "install", plugin / "cart.wasm")
    carts = client.keyspace(cluster.keyspace("--resolver", "cart", name="carts"))
    assert python(cart, "ada", "milk", "2") == "{'milk': 2}\n"
    stale = carts.get("ada")
    assert python(cart, "ada", "milk", "0") == "{}\n"
    carts.put("ada", stale.text + "1 3 green tea\n", context=stale)
    assert python(cart, "ada") == "{'green tea': 3}\n"


@pytest.mark.timeout(600)
def test_orders_keep_their_schema_and_the_changes_of_two_users(cluster, python):
    program, schema = EXAMPLES / "orders/orders.py", f"schema=@{EXAMPLES / 'orders/order.json'}"
    validator = ["--validator", "json-schema", "--param", schema, "--param", "format=check"]
    cluster.keyspace("--datatype", "json", "--linearizable", *validator, name="orders")

    def start(*arguments):
        command, env = [sys.executable, program, *arguments], environment(MKS_ADDR=cluster.addresses)
        return subprocess.Popen(command, env=env, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)

    python(program, "place", "17", "ada@example.com", "tea", "tea", "kettle")
    python(program, "place", "18", "ada@example.com", "kettle")
    assert "/customer" in start("place", "19", "ada", "tea").communicate()[0]
    assert (python(program, "with", "tea"), python(program, "with", "kettle")) == ("17\n", "17 18\n")
    users = [start("note", "17", "a gift"), start("pay", "17"), start("pay", "17")]
    assert sorted(user.communicate()[0] for user in users) == ["", "", "order 17 is not open\n"]
    with start("feed", "paid") as feed:
        try:
            assert feed.stdout.readline().endswith('"note":"a gift","state":"paid"}\n')
            assert feed.stdout.readline() == "waiting for changes\n"
            python(program, "pay", "18")
            assert any(line.startswith("18 ") for line in feed.stdout)
        finally:
            feed.kill()


def test_a_session_ends_with_its_lifetime_or_a_logout(cluster, python):
    cluster.keyspace(name="sessions")
    program = EXAMPLES / "sessions.py"
    short, long = python(program, "login", "bob", "0.2").strip(), python(program, "login", "ada").strip()
    assert python(program, "whoami", long).startswith("ada, until ")
    python(program, "logout", long)
    assert python(program, "whoami", long) == "not logged in\n"
    eventually("the session has expired", lambda: python(program, "whoami", short) == "not logged in\n")


def test_another_process_leads_when_the_leader_hangs(cluster, client):
    election = client.keyspace(cluster.keyspace("--linearizable", name="election"))

    def wait_for_report(name):
        eventually(f"{name} reports", lambda: (election.get("report").text or "").endswith(name))
        return int(election.get("report").text.split()[0])

    with contextlib.ExitStack() as stack:

        def start(name):
            command, env = [sys.executable, EXAMPLES / "leader.py", name, "3"], environment(MKS_ADDR=cluster.addresses)
            process = stack.enter_context(subprocess.Popen(command, env=env))
            stack.callback(process.kill)
            return process

        ada = start("ada")
        first = wait_for_report("ada")
        ada.send_signal(signal.SIGSTOP)
        bob = start("bob")
        second = wait_for_report("bob")
        bob.kill()
        ada.send_signal(signal.SIGCONT)
        assert first < second < wait_for_report("ada")


def assert_prints_its_comments(code, cluster, python):
    code = code.replace("127.0.0.1:7411,127.0.0.1:7421,127.0.0.1:7431", cluster.addresses)
    expected = re.findall(r"# prints: (.*)", code)
    assert "127.0.0.1" not in code and len(expected) >= 10
    assert python("-c", code).splitlines() == expected


@pytest.mark.parametrize("names", ["choosing.md clients/python.md", "transactions.md"])
def test_the_code_of_the_manual_prints_what_its_comments_say(python, tmp_path, names):
    pages = "".join((REPOSITORY / "docs" / page).read_text() for page in names.split())
    code = "import os; os.environ['MKS_ADDR'] = '127.0.0.1:7411,127.0.0.1:7421,127.0.0.1:7431'\n"
    code += "".join(re.findall(r"^```python\n(.*?)^```", pages, re.MULTILINE | re.DOTALL))
    with Cluster(tmp_path / "cluster", 1) as cluster:
        assert_prints_its_comments(code, cluster, python)


def test_the_code_of_the_released_manual_prints_what_it_did(python, tmp_path):
    code = (REPOSITORY / "clients/python/tests/manual-3784bd7.txt").read_text()
    with Cluster(tmp_path / "cluster", 1) as cluster:
        assert_prints_its_comments(code, cluster, python)
