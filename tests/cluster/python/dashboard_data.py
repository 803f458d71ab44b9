"""The steps of dashboard.py for the list of keys, the page of a key, and conflicts."""

import json
import time
from pathlib import Path

from dashboard_load import http
from dashboard_page import (
    DIRECTORY,
    MARKUP,
    URL,
    browser,
    mks,
    screenshot,
    script,
    text,
    texts,
    visit,
    wait_for_data,
    wait_for_text,
    wait_for_texts,
    wait_until,
)

ORDER = '{"id":12345678901234567890,"2":[1.10,1E400,{ }],"id":"<img src=x>\\", {"}'
INDENTED = """{
  "id": 12345678901234567890,
  "2": [
    1.10,
    1E400,
    {}
  ],
  "id": "<img src=x>\\", {"
}"""
BINARY = b"\xff\x00\xfe"

# Answers the next request for versions in place of the node, whose repairs would soon end a real difference.
ANSWER_ONCE = """
const [answer, real] = [arguments[0], fetch];
window.fetch = async (url, init) => {
  if (!url.includes("admin/versions")) return real(url, init);
  window.fetch = real;
  return new Response(answer);
};
"""


def fill() -> None:
    mks("keyspace", "create", "hits", "--datatype", "pn-counter")
    mks("counter", "add", "home", "42", "--keyspace", "hits", "--w", "3")
    mks("put", "order:1", ORDER, "--ttl", "10h", "--w", "3")
    http(f"{URL}/v1/keyspaces/default/keys/order:2?w=3&sort=scan", "PUT", BINARY)


def click(selector: str) -> None:
    browser.find_element("css selector", selector).click()


def the_list_has_sizes_lifetimes_and_previews() -> None:
    visit("data?keyspace=default&prefix=order", "Found 2 keys.")
    expected = ["order:1", ORDER, f"{len(ORDER)} B", "in 10 h", "order:2/ scan", "0xff00fe", "3 B", "never"]
    assert texts("[aria-label=Keys] td") == expected, text()
    assert texts(".binary") == ["0xff00fe"], text()
    visit("data?keyspace=missing", "There is no keyspace")
    assert "Keys that begin with" in text()
    visit("data?keyspace=default", "Found 5 keys.")
    assert MARKUP in texts(".preview") and not texts("img"), text()
    screenshot("keys")
    visit("data?keyspace=hits", "42")
    visit("key?keyspace=hits&key=home", "42\nas read from one owner")


def json_is_indented_and_keeps_its_digits() -> None:
    visit("key?key=order:1", "12345678901234567890")
    wait_for_data("All owners agree.")
    assert texts(".json") == [INDENTED] and not texts("img"), text()
    assert texts(".owners > .ok") == ["n1", "n2", "n3"] and "This page shows the state at" in text()
    screenshot("json")
    others = ["{broken", "12", "[" * 1000 + "]" * 1000]
    assert script('return import("./value.js").then((m) => arguments[0].map(m.indented))', others) == [None] * 3
    assert script(r'return import("./value.js").then((m) => m.indented("\ufeff[1]"))') == "[\n  1\n]"


def invisible_characters_are_escaped() -> None:
    shown = {"\0\1*": r"\x00\x01*", " ": r"\x20", "a\u202eb": r"a\u202eb", "a b\r\n": "a b\r\n"}
    convert = 'return import("./format.js").then((m) => arguments[0].map((bytes) => m.textOf(Uint8Array.from(bytes))))'
    assert script(convert, [list(stored.encode()) for stored in shown]) == list(shown.values())


def a_binary_value_is_downloaded() -> None:
    visit("key?key=order:2", "0xff00fe")
    saved = Path(DIRECTORY, "value")
    browser.execute_cdp_cmd("Browser.setDownloadBehavior", {"behavior": "allow", "downloadPath": str(saved.parent)})
    click("a[download]")
    wait_until("the download", lambda: saved.exists() and saved.read_bytes() == BINARY)


def only_concurrent_writes_are_conflicts_and_lead_to_their_siblings() -> None:
    visit("keyspaces", "Latest conflicts")
    wait_for_texts("tr[data-key=carts] small", ["1 in all"])
    assert texts("tr:is([data-key=default], [data-key=hits]) td:nth-child(6)") == ["not known", "none: merged"]
    assert texts(".conflict h3") == ["cart in carts"]
    screenshot("conflicts")
    click("[aria-label='Keys with siblings in carts: 1']")
    wait_for_data("Found 1 key with siblings.")
    assert texts(".preview .tone") == ["2 siblings"]
    screenshot("siblings")
    click("[aria-label=Keys] a")
    wait_for_data("sibling 2 of 2")


def owners_that_differ_are_named() -> None:
    def version(value: str, state: str, owner: str) -> dict[str, object]:
        written = str(int(time.time() * 1000) << 16)
        return {"value": value, "value_bytes": len(value), "state": state, "owners": [owner], "written": written}

    owners = [{"node": "1"}, {"node": "2"}, {"node": "3", "failure": "no answer within 3 s"}]
    items = [{"versions": [version("milk, eggs", "live", "1"), version("milk", "replaced", "2")]}]
    script(ANSWER_ONCE, json.dumps({"partition": 0, "causal": True, "owners": owners, "items": items}))
    browser.get(f"{URL}/ui/#key?keyspace=carts&key=behind")
    wait_for_text("Only 2 of 3 owners answered. The owners differ")
    assert texts(".owners > *") == ["n1", "not on n2", "n3 unknown", "not on n1", "still on n2", "n3 unknown"]
    screenshot("differing")


def lost_data_shows_on_each_page() -> None:
    script("""const real = (window.realFetch = fetch);
        window.fetch = async (url, init) => {
          const answer = await real(url, init);
          return url.includes("admin/identity") ? Response.json({ ...(await answer.json()), lost: ["hits"] }) : answer;
        }""")
    visit("ring", "Data is lost. It was in hits.")
    visit("keyspaces", "hits data lost")
    visit("data?keyspace=hits", "this keyspace has lost data")
    assert "That is the end" not in text()
    script("window.fetch = realFetch")


def every_page_shows_the_outage_and_the_data_of_the_last_owner() -> None:
    for page in ["nodes", "ring", "keyspaces", "plugins", "backups", "history", "data"]:
        browser.get(f"{URL}/ui/#{page}")
        wait_for_texts("main h1", [page.capitalize()])
        wait_for_text("Outage: requests fail. 8 of 8 partitions have no quorum.")
    visit("data?keyspace=carts", "2 siblings")
    visit("key?keyspace=carts&key=cart", "Only 1 of 3 owners answered.")
    wait_for_text("Outage: requests fail.")
    assert texts("[aria-label=Versions] code") == ["eggs", "milk"], text()
    screenshot("key-outage")
