"""A Django site fails no request under any kind of worker, while each node in turn is killed and frozen."""

import contextlib
import socket
import subprocess
import sys
import threading
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from cluster import WAIT_MAX, environment, eventually

WORKERS = {
    "sync": ["site_under_gunicorn:wsgi"],
    "gthread": ["site_under_gunicorn:wsgi", "--threads=4"],
    "gevent": ["site_under_gunicorn:wsgi", "--worker-class=gevent"],
    "uvicorn": ["site_under_gunicorn:asgi", "--worker-class=uvicorn_worker.UvicornWorker"],
}


@contextlib.contextmanager
def serving(cluster, worker):
    with socket.create_server(("127.0.0.1", 0)) as listener:
        options = ["--preload", "--workers=2", "--timeout=0", "--no-control-socket", f"--bind=fd://{listener.fileno()}"]
        command = [sys.executable, "-m", "gunicorn", *options, *WORKERS[worker]]
        variables = environment(MKS_ADDR=cluster.addresses, COUNTER=worker)
        with subprocess.Popen(
            command, cwd=Path(__file__).parent, env=variables, pass_fds=[listener.fileno()]
        ) as server:
            try:
                yield f"http://127.0.0.1:{listener.getsockname()[1]}/"
            finally:
                server.terminate()


class Browser:
    def __init__(self, worker, url):
        self.worker, self.url, self.totals, self.slowest = worker, url, [], 0

    def browse(self, stop):
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPCookieProcessor())
        while not stop.wait(0.05):
            start = time.monotonic()
            with opener.open(self.url, timeout=WAIT_MAX) as page:
                visits, total = map(int, page.read().split())
            assert visits == len(self.totals) + 1
            self.slowest = max(self.slowest, time.monotonic() - start) if self.totals else 0
            self.totals.append(total)


@pytest.mark.timeout(0)
def test_no_request_fails_and_each_counts_once(faulty):
    for name in ("cache", "sessions"):
        faulty.keyspace("--linearizable", name=name)
    with contextlib.ExitStack() as stack:
        urls = {worker: stack.enter_context(serving(faulty, worker)) for worker in WORKERS}
        browsers, stop = [Browser(*one) for one in urls.items() for _ in range(2)], threading.Event()
        pool = stack.enter_context(ThreadPoolExecutor(len(browsers)))
        stack.callback(stop.set)
        runs = [pool.submit(browser.browse, stop) for browser in browsers]

        def wait_for_visits():
            for browser, run, count in [(one, run, len(one.totals)) for one, run in zip(browsers, runs, strict=True)]:
                eventually("a browser gets on", lambda: len(browser.totals) > count + 3 or run.done())  # noqa: B023
                assert not run.done(), (browser.worker, run.exception())

        wait_for_visits()
        for node in faulty.nodes:
            for fault in (node.killed, node.paused):
                with fault():
                    wait_for_visits()
                faulty.wait_ready()
                wait_for_visits()
    for run in runs:
        run.result()
    for worker in WORKERS:
        own = [browser for browser in browsers if browser.worker == worker]
        totals = sorted(total for browser in own for total in browser.totals)
        assert totals == list(range(1, len(totals) + 1))
        print(f"{worker}: {len(totals)} requests, the slowest in {max(browser.slowest for browser in own):.2f} s")
