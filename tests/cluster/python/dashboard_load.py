"""Tests what the dashboard shows of a load: the graphs, their readout, and the busiest keys."""

import contextlib
import json
import math
import re
import time
import urllib.error
import urllib.request
from collections import Counter
from urllib.parse import quote

from dashboard_page import (
    MARKUP,
    URL,
    browser,
    mks,
    press,
    screenshot,
    script,
    tab_to,
    text,
    texts,
    visit,
    wait_for_text,
    wait_for_texts,
    wait_until,
)
from selenium.webdriver import ActionChains, Keys

READS = {"get", "view"}
NORMAL = {"ok", "not_found", "condition_failed"}
OPERATIONS = ".plot[aria-label='Operations per second']"

# Counts the page's requests for the history, and notes a timer that sends no request while the tab is hidden.
PROBE = """
const [fetchOnce, schedule] = [window.fetch, window.setTimeout];
window.probe = { polls: 0, requests: 0, idle: false };
window.fetch = (url, options) => {
  probe.requests += 1;
  probe.polls += url.includes("admin/history");
  return fetchOnce(url, options);
};
window.setTimeout = (action, ms) => schedule(() => {
  const before = probe.requests;
  action();
  probe.idle = probe.requests === before && document.hidden;
}, ms);
"""


def http(url, method="GET", body=None):
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(urllib.request.Request(url, body, method=method), timeout=60) as response:
        return response.read().decode()


def send(url, key, method="GET", body=None):
    # On a busy machine a request may time out. The page must then count it as /metrics does.
    with contextlib.suppress(urllib.error.HTTPError):
        http(f"{url}/v1/keyspaces/default/keys/{quote(key, safe='')}", method, body)


def node_urls():
    return [f"http://{member['http_address']}" for member in json.loads(http(f"{URL}/v1/admin/members"))["members"]]


def samples(name):
    """The labels and the value of each sample of a metric, from /metrics of all nodes."""
    for url in node_urls():
        for labels, value in re.findall(rf"^{name}(\{{.*\}})? (\S+)", http(f"{url}/metrics"), re.MULTILINE):
            yield dict(re.findall(r'(\w+)="(.*?)"', labels)), float(value)


def totals_by_metrics(**more):
    """The sentence below the graphs, as long as each operation has one key."""
    counts = Counter(more)
    for labels, value in samples("mks_operations_total"):
        counts["reads" if labels["kind"] in READS else "writes"] += int(value)
        counts["errors"] += int(value) * (labels["outcome"] not in NORMAL)
    assert counts["writes"], counts
    return "In this time: {reads:,} reads, {writes:,} writes, {errors:,} errors.".format_map(counts)


def percentile_ms_by_metrics(share):
    """Computes what Prometheus' histogram_quantile does, over all operations so far."""
    up_to = Counter()
    for labels, value in samples("mks_operation_seconds_bucket"):
        up_to[float(labels["le"])] += value
    rank, lower, below = share * up_to[math.inf], 0, 0
    for upper, count in sorted(up_to.items()):
        if count >= rank:
            return 1000 * (lower if upper == math.inf else lower + (upper - lower) * (rank - below) / (count - below))
        lower, below = upper, count


def seconds_until_a_load_is_shown():
    for url in node_urls() * 4:
        send(url, "greeting", "PUT", b"eggs")
        send(url, "greeting")
        send(url, "absent")
    ended, expected = time.monotonic(), totals_by_metrics()
    # An operation that timed out for its client may be counted later.
    wait_until(expected, lambda: texts("#totals") in ([expected], [totals_by_metrics()]))
    return time.monotonic() - ended


def a_load_appears_within_five_seconds():
    visit("health", "The last hour")
    wait_until("the totals of /metrics", lambda: texts("#totals") == [totals_by_metrics()])
    # A busy machine can delay one attempt. A slow page fails all, because each begins right after a refresh.
    delays = []
    while not delays or delays[-1] > 5:
        assert len(delays) < 12, f"the page showed the loads after {delays} s"
        delays.append(round(seconds_until_a_load_is_shown(), 1))
    print(f"the page showed the whole load after {delays} s")
    for pen in ["first", "second"]:
        line = script(f'return document.querySelector("{OPERATIONS} .{pen} .line").getAttribute("d")')
        assert min(int(height) for height in re.findall(r" (\d+)", line)) < 1000, f"a line is flat: {line}"


def a_scan_counts_its_keys():
    expected = totals_by_metrics(reads=5)
    mks("list")
    wait_for_texts("#totals", [expected])


def the_latencies_and_the_disk_use_agree_with_the_metrics():
    # Usually there is one point. The percentile of two points together lies between theirs.
    points = json.loads(http(f"{URL}/v1/admin/history?step_ms=600000"))["points"]
    for name, share in [("p50_ms", 0.5), ("p99_ms", 0.99)]:
        values, expected = [point[name] for point in points if name in point], percentile_ms_by_metrics(share)
        assert min(values) * 0.999 <= expected <= max(values) * 1.001, (name, values, expected)

    def disk_agrees():
        number, unit = texts("[data-key='Disk use'] dd")[0].split()
        if unit == "data":
            return False
        shown = float(number) * 1024 ** ["B", "KiB", "MiB", "GiB"].index(unit)
        return math.isclose(shown, sum(value for _, value in samples("mks_store_disk_bytes")), rel_tol=0.06)

    wait_until("the disk use of /metrics", disk_agrees)


def a_failed_operation_is_drawn_as_an_error():
    # The request needs the page's token, because access control is on by now.
    script("""import("./api.js").then(({ request }) => request("keyspaces/default/keys/lost?deadline_ms=100"))
              .catch(() => null)""")
    wait_until("an error", lambda: texts("[data-key='Errors per second'] .plot .alarm"))


def reading():
    return browser.find_element("css selector", OPERATIONS).get_attribute("aria-valuetext")


def the_graphs_are_read_by_keyboard_pointer_and_table():
    visit("health", "The last hour")
    tab_to("Operations per second")
    press(Keys.HOME)
    oldest = reading()[:8]
    press(Keys.END)
    assert reading()[:8] != oldest
    for _ in range(60):
        if re.search(r"reads (?!0/s)[\d.,]+/s", reading()):
            break
        press(Keys.ARROW_LEFT)
    else:
        raise AssertionError("the arrow keys do not reach the load")
    assert len(set(texts(".when"))) == 1 and texts(".when") != ["now"] * 4, "the graphs share no cursor"
    press(Keys.ESCAPE)
    assert reading().startswith("now: ")
    tab_to("The graphs as a table")
    press(Keys.ENTER)
    wait_for_text("Latency: p99")
    screenshot("graphs")
    ActionChains(browser).move_to_element(browser.find_element("css selector", OPERATIONS)).perform()
    wait_until("the readout at the pointer", lambda: "UTC" in reading())


def a_refresh_keeps_what_the_user_did_and_a_hidden_tab_has_none():
    script(PROBE)
    state = "return [document.activeElement.innerText, `${getSelection()}`, document.querySelector('.as-table').open]"
    script("getSelection().selectAllChildren(document.querySelector('.caption h3'))")
    before, polls = script(state), script("return probe.polls")
    wait_until("two refreshes", lambda: script("return probe.polls") > polls + 1)
    assert script(state) == before and all(before), before
    script("Object.defineProperty(document, 'hidden', { value: true, configurable: true })")
    wait_until("a timer that sends no request", lambda: script("return probe.idle"))
    polls = script("return probe.polls")
    script("delete document.hidden; document.dispatchEvent(new Event('visibilitychange'))")
    wait_until("a refresh", lambda: script("return probe.polls") > polls)
    tab_to("5 min")
    press(Keys.ENTER)
    wait_for_text("The last 5 minutes")


def the_markup_of_a_busy_key_stays_text():
    visit("keyspaces", "Busiest keys")

    def is_listed():
        for _ in range(10):
            send(URL, MARKUP)
        return MARKUP in texts(".busiest a")

    wait_until("the busy key", is_listed)
    assert not browser.find_elements("tag name", "img"), text()
    wait_for_texts("[aria-label=Keyspaces] tr[data-key=carts] td:nth-child(2)", ["1"])
    screenshot("busiest")
