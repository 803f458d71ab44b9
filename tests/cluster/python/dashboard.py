"""Uses the dashboard in Chromium as an operator would.

Usage: dashboard.py MKS CLUSTER_KEY SCREENSHOTS ADDRESSES URL_OF_NODE_1 PID_OF_NODE_1 DIRECTORY_OF_CLUSTER
"""

import json
import os
import signal
import subprocess
import time
from pathlib import Path

import dashboard_data
import dashboard_load
from dashboard_page import (
    DIRECTORY,
    MARKUP,
    PID,
    SCREENSHOTS,
    URL,
    browser,
    emulate_screen,
    mks,
    press,
    screenshot,
    script,
    tab_to,
    text,
    texts,
    visit,
    wait_for_data,
    wait_for_text,
    wait_for_texts,
    wait_until,
)
from selenium.webdriver import Keys

LONG = "x" * 5000 + MARKUP + " the end"
HEALTHY = "3 of 3 nodes report that they serve, no problems"
PAGES = {
    "health": HEALTHY,
    "ring": "Partition 0 belongs to",
    "nodes": "No data moves",
    "keyspaces": "Busiest keys",
    "data?keyspace=carts": "Found 1 key.",
    "key?keyspace=carts&key=cart": "2 of 2",
    "plugins": "keep-siblings",
    "backups": "This cluster knows of no backup",
    "history": "carts",
}


def kill(node):
    """Asks the test's driver, which owns the processes."""
    Path(DIRECTORY, f"kill-{node}").touch()


def wait_for_verdict(headline, complete, short, without_quorum):
    wait_for_texts(".verdict h1, .partitions dd", [headline, str(complete), str(short), str(without_quorum)])


def red_parts_of_the_ring():
    """Counts by the painted colours, whatever CSS classes the parts have."""
    return script("""
        const pen = document.createElement("canvas").getContext("2d");
        return [...document.querySelectorAll(".ring > svg a path")].filter((part) => {
          pen.fillStyle = getComputedStyle(part).fill;
          pen.fillRect(0, 0, 1, 1);
          const [red, green, blue] = pen.getImageData(0, 0, 1, 1).data;
          return red > green && red > blue;
        }).length""")


def all_pages_fit_and_load_nothing_from_other_hosts():
    for page, expected in PAGES.items():
        visit(page, expected)
        screenshot(page.split("?")[0])
    loaded = browser.execute_script("return performance.getEntriesByType('resource').map((one) => one.name)")
    assert loaded and all(name.startswith(URL + "/") for name in loaded), loaded


def a_key_is_found_by_keyboard_and_its_markup_stays_text():
    tab_to("Data")
    press(Keys.ENTER)
    wait_for_text("Keys that begin with")
    tab_to("Keys that begin with")
    press("<img", Keys.ENTER)
    wait_for_data("Found 1 key.")
    tab_to("<img")
    press(Keys.ENTER)
    wait_for_data("All owners agree.")
    assert text().count(MARKUP) == 2 and not browser.find_elements("tag name", "img"), text()
    assert browser.get_log("browser") == []


def a_long_value_is_seen_whole():
    visit("key?key=long", "The whole value")
    assert "the end" not in text()
    tab_to("The whole value")
    press(Keys.ENTER)
    wait_for_text(LONG)
    screenshot("long")


def a_killed_node_is_named_and_the_copied_command_starts_it():
    visit("ring", "Partition 0 belongs to")
    wait_until("a ring without red", lambda: red_parts_of_the_ring() == 0)
    browser.get(f"{URL}/ui")
    wait_for_verdict("Healthy", 8, 0, 0)
    wait_for_texts("#identity span", ["cluster shop via n1", "access control is off"])
    screenshot("healthy")
    kill(3)
    killed = time.monotonic()
    wait_for_text("n3 does not answer gossip")
    print(f"the page named the killed node after {time.monotonic() - killed:.1f} s")
    wait_for_text("2 of 3 nodes report that they serve, 1 problem")
    wait_for_verdict("Degraded: n3 is down", 0, 8, 0)
    wait_for_text("The graphs lack n3")
    wait_until("the time of the failure", lambda: ", since 2" in texts("[aria-label=NODE_DOWN]")[0])
    screenshot("down")
    visit("ring", "n3 is down")
    wait_for_text("Degraded. 8 of 8 partitions are short of a copy.")
    # Neighbouring partitions with equal owners are one slice.
    wait_until("a red part in each slice", lambda: red_parts_of_the_ring() == len(texts(".ring > svg a")) > 0)
    screenshot("ring-down")
    visit("nodes", "UTC, for")
    assert texts("[aria-label=Load] tr[data-key=n3] td")[1].startswith("downsince 2"), text()
    wait_until("a round trip from n1 to n2", lambda: "up to" in texts("[aria-label=Delays] tbody td")[4])
    assert texts("[aria-label=Delays] tr[data-key=n3] td")[1:] == ["-"] * 5, text()
    screenshot("nodes-down")
    visit("health", "2 of 3 nodes report that they serve, 1 problem")
    tab_to("If that does not help")
    press(Keys.ENTER)
    wait_for_text("mks node replace 3 --by 4")
    tab_to("Copy the command for NODE_DOWN")
    press(Keys.ENTER)
    subprocess.run(browser.execute_script("return getSelection().toString()"), shell=True, check=True)
    wait_for_text(HEALTHY)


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
    mks("backup", "schedule", "nightly", "--off")
    mks("backup", "delete", texts("main code")[0], "--from", str(Path(DIRECTORY, "backups")), "--plain")
    wait_for_text("This cluster knows of no backup")
    visit("history", "was deleted")
    assert all(event in text() for event in ["scheduled every 1d", "made by the schedule", '"broken" failed']), text()
    emulate_screen(400, "dark")
    assert script("return document.querySelector('.moment').getBoundingClientRect().right") < 400
    emulate_screen(1100, "light")
    browser.get(f"{URL}/ui/#health")
    wait_for_text(HEALTHY)


def plugins_are_shown_with_their_parameters_as_text():
    schema = json.dumps({"type": "object", "title": MARKUP, "description": LONG}, ensure_ascii=False)
    resolver = ["--resolver", "highest-field", "--param", "field=/<img src=x>"]
    mks("keyspace", "create", "bills", *resolver, "--validator", "json-schema", "--validator-param", f"schema={schema}")
    visit("keyspaces", "/<img src=x>")
    wait_for_text("The whole value")
    rows = "[aria-label='Plugins of each keyspace'] tr"
    assert texts(f"{rows}[data-key=hits] td") == ["hits", "data type", "pn-counter", "-"], text()
    assert texts(f"{rows}[data-key=bills] :is(td:nth-child(2), small)") == ["resolver", "field", "validator", "schema"]
    assert "the end" not in text()
    tab_to("The whole value")
    press(Keys.ENTER)
    wait_for_text("the end")
    assert not texts("img"), text()
    screenshot("keyspace-plugins")
    visit("plugins", "Built in")
    assert sorted(texts("[aria-label=Parameters] small")) == ["field", "schema"] and not texts("img"), text()
    built_in = "[aria-label='Built-in plugins'] tr"
    assert texts(f"{built_in}[data-key^=json-schema] td")[1:3] == ["inspectorvalidator or filter", "required"], text()
    assert texts(f"{built_in}[data-key^=json-select] td")[2] == "-", text()
    screenshot("parameters")
    visit("health", HEALTHY)


def the_login_of_the_cluster_applies():
    mks("role", "grant", "observer", "observe")
    mks("user", "add", "ann", "--role", "observer", "--password", stdin="correct horse battery\n")
    mks("user", "add", "admin", "--role", "admin")
    mks("role", "grant", "shopper", "read:carts")
    mks("user", "add", "bob", "--role", "shopper")
    mks("access", "on")
    wait_for_text("Use the token")
    screenshot("login")
    press("ann", Keys.TAB, "correct horse", Keys.ENTER)
    wait_for_text("wrong user name or password")
    press(" battery", Keys.ENTER)
    wait_for_text(HEALTHY)
    assert texts("#identity b") == ["shop", "ann"]
    visit("key?keyspace=carts&key=cart", "[FORBIDDEN]")
    login = script("return sessionStorage.getItem('mks-token')")
    log_in_as("admin")
    wait_for_data("2 of 2")
    headers = {"authorization": f"Bearer {login}", "x-requested-with": "test"}
    assert script('return fetch("../v1/account", { headers: arguments[0] }).then((it) => it.status)', headers) == 401


def log_in_as(user):
    tab_to("Log out")
    press(Keys.ENTER)
    wait_for_text("Use the token")
    tab_to("API token")
    press(mks("token", "create", user), Keys.ENTER)
    wait_for_text(f"user {user}")


def a_user_who_may_only_read_lands_on_the_data():
    visit("", HEALTHY)
    log_in_as("bob")
    wait_for_text("Keys that begin with")
    assert browser.current_url.endswith("#data") and set(texts("option")) == {"carts"}
    assert texts("nav a:not([hidden])") == ["Ring", "Keyspaces", "Data"]
    screenshot("reader")
    log_in_as("admin")


def an_outage_has_its_verdict():
    visit("health", HEALTHY)
    kill(2)
    kill(3)
    wait_for_verdict("Outage: requests fail", 0, 0, 8)
    dashboard_load.a_failed_operation_is_drawn_as_an_error()
    screenshot("outage")


def a_page_whose_data_is_late_does_not_blame_its_node():
    script("""const real = fetch;
        window.fetch = (url, init) => url.includes("admin/keys?") ? new Promise(() => {}) : real(url, init)""")
    visit("data?keyspace=carts", "This node answers, but")
    assert not texts("#problem a"), text()
    visit("health", "without a quorum")


def a_page_whose_node_is_frozen_shows_nothing_as_current():
    os.kill(int(PID), signal.SIGSTOP)
    try:
        wait_for_text("is not current")
        # A response that was already on its way may end the first notice.
        wait_until("a page without verdict", lambda: "Outage" not in text() and "p99" not in text())
        screenshot("frozen")
    finally:
        os.kill(int(PID), signal.SIGCONT)
    wait_for_text("Outage: requests fail")


def fill():
    mks("keyspace", "create", "carts", "--resolver", "keep-siblings")
    for value in ["milk", "eggs"]:
        mks("put", "cart", value, "--keyspace", "carts", "--w", "3")
        mks("put", "greeting", value, "--w", "3")
    mks("put", MARKUP, MARKUP, "--w", "3")
    mks("put", "long", LONG, "--w", "3")
    dashboard_data.fill()


with browser:
    os.makedirs(SCREENSHOTS, exist_ok=True)
    fill()
    dashboard_load.a_load_appears_within_five_seconds()
    dashboard_load.the_latencies_and_the_disk_use_agree_with_the_metrics()
    dashboard_load.a_scan_counts_its_keys()
    all_pages_fit_and_load_nothing_from_other_hosts()
    a_key_is_found_by_keyboard_and_its_markup_stays_text()
    a_long_value_is_seen_whole()
    dashboard_data.the_list_has_sizes_lifetimes_and_previews()
    dashboard_data.json_is_indented_and_keeps_its_digits()
    dashboard_data.invisible_characters_are_escaped()
    dashboard_data.a_binary_value_is_downloaded()
    dashboard_data.only_concurrent_writes_are_conflicts_and_lead_to_their_siblings()
    dashboard_data.owners_that_differ_are_named()
    dashboard_data.lost_data_shows_on_each_page()
    dashboard_load.the_graphs_are_read_by_keyboard_pointer_and_table()
    dashboard_load.a_refresh_keeps_what_the_user_did_and_a_hidden_tab_has_none()
    dashboard_load.the_markup_of_a_busy_key_stays_text()
    a_killed_node_is_named_and_the_copied_command_starts_it()
    backups_their_failures_and_restores_are_shown()
    plugins_are_shown_with_their_parameters_as_text()
    the_login_of_the_cluster_applies()
    a_user_who_may_only_read_lands_on_the_data()
    an_outage_has_its_verdict()
    dashboard_data.every_page_shows_the_outage_and_the_data_of_the_last_owner()
    a_page_whose_data_is_late_does_not_blame_its_node()
    a_page_whose_node_is_frozen_shows_nothing_as_current()
