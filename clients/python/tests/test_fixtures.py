"""The fixtures of `mks_client.testing`, in a project of their own."""

import json
import os
import signal
import subprocess
import sys
from pathlib import Path

from cluster import environment, eventually

TESTS = """
import json, os, pathlib, signal, sys
import pytest

@pytest.mark.parametrize("_", range(2))
def test_each_begins_empty(mks_client, _):
    assert not mks_client.get("k") and mks_client.create_keyspace("own")
    mks_client.put("k", "v")
    mks_client.close()

def test_is_killed(mks_cluster):
    pathlib.Path("pids").write_text(json.dumps(mks_cluster.pids))
    if os.fork() == 0:
        sys.stdin.read()
        os._exit(0)
    os.kill(os.getpid(), signal.SIGKILL)
"""


def start_pytest(project, binary):
    (project / "tmp").mkdir()
    (project / "conftest.py").write_text('pytest_plugins = ["mks_client.testing"]\n')
    (project / "test_shop.py").write_text(TESTS)
    env = environment(MKS_BIN=binary, TMPDIR=str(project / "tmp"))
    with (project / "log").open("w") as log:
        return subprocess.Popen(
            [sys.executable, "-m", "pytest", "-xs"], cwd=project, env=env, stdin=subprocess.PIPE, stdout=log, stderr=log
        )


def test_tests_are_isolated_and_the_demo_ends_with_a_killed_pytest_whose_child_lives(tmp_path):
    with start_pytest(tmp_path, os.environ["MKS_BIN"]) as pytest:
        assert pytest.wait() == -signal.SIGKILL, (tmp_path / "log").read_text()
        nodes = [Path(f"/proc/{pid}") for pid in json.loads((tmp_path / "pids").read_text())]
        assert len(nodes) == 3
        eventually("the nodes have ended", lambda: not any(node.exists() for node in nodes))
        eventually("their files are gone", lambda: not list(tmp_path.glob("tmp/mks-demo*")))


def test_a_missing_binary_is_named(tmp_path):
    with start_pytest(tmp_path, str(tmp_path / "missing")) as pytest:
        assert pytest.wait() == 1 and "set MKS_BIN" in (tmp_path / "log").read_text()
