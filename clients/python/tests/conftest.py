import pytest

from cluster import PATIENT, Cluster
from mks_client import Client


def pytest_addoption(parser):
    parser.addoption("--fault-seconds", type=float, default=10, help="how long nodes are killed and paused under load")


@pytest.fixture(scope="session")
def cluster(tmp_path_factory):
    """Three nodes that all tests share. A test that kills or pauses nodes takes `faulty` instead."""
    with Cluster(tmp_path_factory.mktemp("shared") / "cluster") as cluster:
        yield cluster


@pytest.fixture(scope="module")
def _faulty(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("faulty") / "cluster") as cluster:
        yield cluster


@pytest.fixture
def faulty(_faulty):
    _faulty.wait_ready()
    return _faulty


@pytest.fixture
def client(cluster):
    """A client of the keyspace `default`. Its timeouts are long, so that a busy machine fails no test."""
    with Client(cluster.addresses, **PATIENT) as client:
        yield client


@pytest.fixture
def keyspace(cluster, client):
    """Returns a client of a new keyspace, which has these options of `mks keyspace create`."""
    return lambda *options: client.keyspace(cluster.keyspace(*options))


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_terminal_summary(terminalreporter):
    """Prints the results as Rust's test binaries do, because `./dev test` reads that format."""
    passed = terminalreporter.stats.get("passed", [])
    failed = [report for kind in ("failed", "error") for report in terminalreporter.stats.get(kind, [])]
    write = terminalreporter.write_line
    write("")
    for reports, word in ((passed, "ok"), (failed, "FAILED")):
        for report in reports:
            write(f"test {report.nodeid} ... {word} <{getattr(report, 'duration', 0):.3f}s>")
    write(f"test result: {'FAILED' if failed else 'ok'}. {len(passed)} passed; {len(failed)} failed")
    if failed:
        write("failures:")
    return (yield)
