"""Writes, reads and watches a key from a page of another origin (CORS). The node allows only one watch.

Usage: other_site.py ADDRESS_OF_THE_SITE URL_OF_THE_KEYSPACE
"""

import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from chromium import start_browser

SITE, KEYSPACE = sys.argv[1:]
STEPS = """
const [keyspace, done] = arguments;
const next = (source, type, text) =>
  new Promise((resolve) => source.addEventListener(type, (event) => event.data?.includes(text) && resolve()));
(async () => {
  const first = new EventSource(`${keyspace}/watch?key=ada`);
  await next(first, "message", "live");
  const second = new EventSource(`${keyspace}/watch?key=ada`);
  await next(second, "error", "BUSY");
  const live = next(second, "message", "live");
  first.close();
  await live;
  const change = next(second, "message", "hello");
  await fetch(`${keyspace}/keys/ada`, { method: "PUT", body: "hello" });
  await change;
  const answer = await fetch(`${keyspace}/keys/ada`);
  const cart = `${keyspace}/../carts/keys/ada`;
  for (const body of ["milk", "eggs"]) await fetch(cart, { method: "PUT", body });
  const siblings = await fetch(cart);
  await siblings.json();
  // Another URL stands for another client: a write to the same URL would clear the browser's cache.
  const headers = { "mks-context": siblings.headers.get("mks-context") };
  await fetch(`${cart}?w=1`, { method: "PUT", body: "both", headers });
  const resolved = await fetch(cart);
  return [await answer.text(), answer.headers.has("mks-written"), siblings.status, await resolved.text()];
})().then(done, (error) => done(String(error)));
"""


class EmptyPage(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.send_header("content-type", "text/html")
        self.end_headers()


host, port = SITE.split(":")
threading.Thread(target=ThreadingHTTPServer((host, int(port)), EmptyPage).serve_forever, daemon=True).start()
with start_browser() as browser:
    browser.set_script_timeout(60)
    browser.get(f"http://{SITE}/")
    seen = browser.execute_async_script(STEPS, KEYSPACE)
    assert seen == ["hello", True, 300, "both"], (seen, browser.get_log("browser"))
