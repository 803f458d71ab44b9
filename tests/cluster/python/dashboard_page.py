"""What the tests of the dashboard share: the arguments, the browser, and ways to read and use a page."""

import subprocess
import sys

from chromium import start_browser
from selenium.common.exceptions import StaleElementReferenceException, TimeoutException
from selenium.webdriver import ActionChains, Keys
from selenium.webdriver.support.ui import WebDriverWait

MKS, CLUSTER_KEY, SCREENSHOTS, ADDRESSES, URL, PID, DIRECTORY = sys.argv[1:]
MARKUP = '<img src=x onerror="alert(1)">&amp;/ü?#%'

browser = start_browser()
script = browser.execute_script


def mks(*arguments, stdin=None):
    command = [MKS, "--addr", ADDRESSES, "--cluster-key", CLUSTER_KEY, *arguments]
    return subprocess.run(command, input=stdin, text=True, check=True, stdout=subprocess.PIPE).stdout.strip()


def text():
    return browser.find_element("tag name", "body").text


def texts(selector):
    return script("return [...document.querySelectorAll(arguments[0])].map((one) => one.textContent)", selector)


def wait_until(what, condition):
    try:
        return WebDriverWait(browser, 60, 0.1, [StaleElementReferenceException]).until(lambda _: condition())
    except TimeoutException:
        print(f"the page lacks {what}:\n{text()}\n{browser.get_log('browser')}", file=sys.stderr)
        raise


def wait_for_text(expected):
    wait_until(repr(expected), lambda: expected in text())


def wait_for_texts(selector, expected):
    wait_until(f"{expected} in {selector}", lambda: texts(selector) == expected)


def wait_for_data(expected):
    """Repeats a read of data that has ended without the text. On a busy machine, an owner may have been too late."""

    def is_shown():
        if expected in text():
            return True
        script(
            """if (document.querySelector("main:not([aria-busy]) :is(#found, #agreement)")
                      && !document.body.innerText.includes(arguments[0]))
                    dispatchEvent(new HashChangeEvent("hashchange", { oldURL: location.href }))""",
            expected,
        )
        return False

    wait_until(repr(expected), is_shown)


def visit(page, expected):
    browser.get(f"{URL}/ui/#{page}")
    wait_for_data(expected)


def press(*keys):
    ActionChains(browser).send_keys(*keys).perform()


def tab_to(name):
    for _ in range(60):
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
    """Also checks that the page does not scroll sideways, and that it follows the colour scheme."""
    for width, scheme in [(400, "dark"), (1100, "light")]:
        emulate_screen(width, scheme)
        browser.save_screenshot(f"{SCREENSHOTS}/{name}-{scheme}.png")
        excess = script("return document.documentElement.scrollWidth - document.documentElement.clientWidth")
        assert excess <= 0, f"{name} is {excess} px too wide for {width} px"
        red = script("return getComputedStyle(document.body).backgroundColor.match(/\\d+/)[0]")
        assert (int(red) < 128) == (scheme == "dark")
