"""Lets pages that the node does not know try to read and write: by DNS rebinding, and from another port or site.

Usage: foreign_page.py ADDRESS_OF_THE_SITE HTTP_ADDRESS_OF_THE_NODE
"""

import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.request import urlopen

from chromium import start_browser
from selenium.webdriver.common.by import By
from selenium.webdriver.support.wait import WebDriverWait

SITE, NODE = sys.argv[1:]
HOST, SITE_PORT = SITE.split(":")
NODE_PORT = NODE.split(":")[1]
REBOUND = """
const done = arguments[0];
const calls = [["GET", "/get?key=a"], ["POST", "/set?key=a&value=rebound"], ["DELETE", "/v1/admin/keyspaces/default"]];
Promise.all(calls.map(async ([method, path]) => (await (await fetch(path, { method })).json()).error.reason))
  .then(done, (error) => done(String(error)));
"""
# Each step waits for the node's answer.
EMBEDDED = """
const [set, done] = arguments;
const add = (tag, fields) => document.body.appendChild(Object.assign(document.createElement(tag), fields));
const load = (tag, fields) => new Promise((end) => add(tag, { ...fields, onload: end, onerror: end }));
const submit = (method) => new Promise((end) => {
  add("iframe", { name: method }).onload = end;
  const innerHTML = `<input name="key" value="a"><input name="value" value="form-${method}">`;
  add("form", { method, action: set.split("?")[0], target: method, innerHTML }).submit();
});
Promise.allSettled([
  load("img", { src: `${set}image`, referrerPolicy: "no-referrer" }),
  load("script", { src: `${set}script` }),
  load("iframe", { src: `${set}frame` }),
  load("link", { rel: "prefetch", href: `${set}prefetch` }),
  submit("get"),
  submit("post"),
  ...["GET", "HEAD", "POST"].map((method) => fetch(set + method, { method, mode: "no-cors" })),
]).then(() => done(add("a", { href: `${set}link`, textContent: "link" })));
"""


class EmptyPage(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.send_header("content-type", "text/html")
        self.end_headers()


def ask(path, body=None):
    with urlopen(f"http://{NODE}{path}", body) as answer:
        return answer.read().decode().strip()


def await_text(*texts):
    WebDriverWait(browser, 60).until(lambda _: any(text in browser.page_source for text in texts))


threading.Thread(target=ThreadingHTTPServer((HOST, int(SITE_PORT)), EmptyPage).serve_forever, daemon=True).start()
ask("/set", b"key=a&value=mine")
with start_browser(f"host-resolver-rules=MAP foreign.example {HOST}, MAP store {HOST}") as browser:
    browser.set_script_timeout(60)
    # After rebinding, the script of the page runs in the origin of the node's port.
    browser.get(f"http://foreign.example:{NODE_PORT}/health")
    reasons = browser.execute_async_script(REBOUND)
    assert reasons == ["UNKNOWN_HOST"] * 3, reasons

    # A browser says where a request comes from if it goes to a loopback address, but not if it goes to a name.
    for page, node in [(HOST, HOST), ("foreign.example", HOST), ("store", "store"), ("foreign.example", "store")]:
        browser.get(f"http://{page}:{SITE_PORT}/")
        browser.execute_async_script(EMBEDDED, f"http://{node}:{NODE_PORT}/set?key=a&value=").click()
        await_text("CROSS_SITE", "Nothing was written yet", ">ok")
        value = ask("/get?key=a")
        assert value == "mine", f"a page of {page} has written {value} to {node}"

    browser.get(f"http://{NODE}/set?key=a&value=typed")
    assert ask("/get?key=a") == "mine"
    browser.find_element(By.TAG_NAME, "button").click()
    await_text(">ok")
    assert ask("/get?key=a") == "typed"
