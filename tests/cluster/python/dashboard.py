"""Uses the dashboard in Chromium as an operator would.

Usage: dashboard.py MKS CLUSTER_KEY SCREENSHOTS ADDRESSES URL_OF_NODE_1 PID_OF_NODE_3 DIRECTORY_OF_CLUSTER
"""

import os
import signal
import subprocess
import sys
import time
from pathlib import Path

from chromium import start_browser
from selenium.common.exceptions import StaleElementReferenceException
from selenium.webdriver import ActionChains, Keys
from selenium.webdriver.support.ui import WebDriverWait

MKS, CLUSTER_KEY, SCREENSHOTS, ADDRESSES, URL, PID, DIRECTORY = sys.argv[1:]
MARKUP = '<img src=x onerror="alert(1)">&amp;/ü?#%'
PAGES = {
    "health": "OK: 3 of 3",
    "ring": "Partition 0 belongs to",
    "nodes": "No data moves",
    "data?keyspace=carts": "1 of 1 keys match",
    "key?keyspace=carts&key=cart": "2 of 2",
    "plugins": "dropped",
    "backups": "This cluster knows of no backup",
    "history": "carts",
}


def mks(*arguments, stdin=None):
    command = [MKS, "--addr", ADDRESSES, "--cluster-key", CLUSTER_KEY, *arguments]
    return subprocess.run(command, input=stdin, text=True, check=True, stdout=subprocess.PIPE).stdout.strip()


def text():
    return browser.find_element("tag name", "body").text


def wait_for_text(expected):
    try:
        WebDriverWait(browser, 60, 0.1, [StaleElementReferenceException]).until(lambda _: expected in text())
    except Exception:
        print(f"the page lacks {expected!r}:\n{text()}\n{browser.get_log('browser')}", file=sys.stderr)
        raise


def press(*keys):
    ActionChains(browser).send_keys(*keys).perform()


def tab_to(name):
    for _ in range(40):
        press(Keys.TAB)
        if name in browser.switch_to.active_element.accessible_name:
            return
    raise AssertionError(f"the keyboard does not reach {name!r}")


def emulate_screen(width, scheme):
    browser.execute_cdp_cmd(
        "Emulation.setDeviceMetricsOverride", {"width": width, "height": 800, "deviceScaleFactor": 1, "mobile": False}
    )
    features = [{"name": "prefers-color-scheme", "value": scheme}]
    browser.execute_cdp_cmd("Emulation.setEmulatedMedia", {"features": features})


def screenshot(name):
    for width, scheme in [(400, "dark"), (1100, "light")]:
        emulate_screen(width, scheme)
        browser.save_screenshot(f"{SCREENSHOTS}/{name}-{scheme}.png")
        assert browser.execute_script("return document.documentElement.scrollWidth") <= width, f"{name} is too wide"
        red = browser.execute_script("return getComputedStyle(document.body).backgroundColor.match(/\\d+/)[0]")
        assert (int(red) < 128) == (scheme == "dark")


def all_pages_fit_and_load_nothing_from_other_hosts():
    for page, expected in PAGES.items():
        browser.get(f"{URL}/ui/#{page}")
        wait_for_text(expected)
        screenshot(page.split("?")[0])
    loaded = browser.execute_script("return performance.getEntriesByType('resource').map((one) => one.name)")
    assert loaded and all(name.startswith(URL + "/") for name in loaded), loaded


def a_key_is_found_by_keyboard_and_its_markup_stays_text():
    tab_to("Data")
    press(Keys.ENTER)
    wait_for_text("Keys that begin with")
    tab_to("Keys that begin with")
    press("<img", Keys.ENTER)
    wait_for_text("1 of 2 keys match")
    tab_to("<img")
    press(Keys.ENTER)
    wait_for_text("Replicas")
    assert text().count(MARKUP) == 2 and not browser.find_elements("tag name", "img"), text()
    assert browser.get_log("browser") == []


def a_killed_node_is_named_and_the_copied_command_starts_it():
    browser.get(f"{URL}/ui")
    wait_for_text("OK: 3 of 3")
    os.kill(int(PID), signal.SIGKILL)
    killed = time.monotonic()
    wait_for_text("n3 does not answer gossip")
    print(f"the page named the killed node after {time.monotonic() - killed:.1f} s")
    wait_for_text("2 of 3 nodes report that they serve, 1 problem")
    assert "mks node replace 3 --by 4" in text()
    screenshot("down")
    tab_to("Copy the command for NODE_DOWN")
    press(Keys.ENTER)
    subprocess.run(browser.execute_script("return getSelection().toString()"), shell=True, check=True)
    wait_for_text("OK: 3 of 3")


def backups_their_failures_and_restores_are_shown():
    browser.get(f"{URL}/ui/#backups")
    mks("backup", "schedule", "nightly", "--every", "1d")
    wait_for_text("The last good backup is nightly-")
    Path(DIRECTORY, "<img src=x>").touch()
    mks("backup", "schedule", "broken", "--every", "1d")
    wait_for_text("The backup to broken has failed")
    assert "<img src=x>" in text() and not browser.find_elements("tag name", "img"), text()
    Path(DIRECTORY, "begin-restore").touch()
    wait_for_text("0 of 9")
    screenshot("restore")
    mks("backup", "schedule", "broken", "--off")
    mks("restore", "--abort")
    wait_for_text("No restore is running")
    browser.get(f"{URL}/ui/#health")
    wait_for_text("OK: 3 of 3")


def the_login_of_the_cluster_applies():
    mks("role", "grant", "observer", "observe")
    mks("user", "add", "ann", "--role", "observer", "--password", stdin="correct horse battery\n")
    mks("user", "add", "admin", "--role", "admin")
    mks("access", "on")
    wait_for_text("Use the token")
    screenshot("login")
    press("ann", Keys.TAB, "correct horse", Keys.ENTER)
    wait_for_text("wrong user name or password")
    press(" battery", Keys.ENTER)
    wait_for_text("OK: 3 of 3")
    browser.get(f"{URL}/ui/#key?keyspace=carts&key=cart")
    wait_for_text("[FORBIDDEN]")
    tab_to("Log out")
    press(Keys.ENTER)
    wait_for_text("Use the token")
    tab_to("API token")
    press(mks("token", "create", "admin"), Keys.ENTER)
    wait_for_text("2 of 2")


mks("keyspace", "create", "carts", "--resolver", "keep-siblings")
for value in ["milk", "eggs"]:
    mks("put", "cart", value, "--keyspace", "carts", "--w", "3")
    mks("put", "greeting", value, "--w", "3")
mks("put", MARKUP, MARKUP)
os.makedirs(SCREENSHOTS, exist_ok=True)
with start_browser() as browser:
    all_pages_fit_and_load_nothing_from_other_hosts()
    a_key_is_found_by_keyboard_and_its_markup_stays_text()
    a_killed_node_is_named_and_the_copied_command_starts_it()
    backups_their_failures_and_restores_are_shown()
    the_login_of_the_cluster_applies()
