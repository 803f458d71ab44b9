"""Opens the dashboard of a cluster with access control, with a client certificate and without one.

Usage: certificate_login.py URL DIRECTORY_OF_THE_USER NAME_OF_THE_USER
"""

import os
import subprocess
import sys
import tempfile
from pathlib import Path

from chromium import start_browser
from selenium.webdriver.support.ui import WebDriverWait

URL, CERTS, USER = sys.argv[1:]
# A headless browser can't ask which certificate it should send.
SEND_ANY = {"profile.content_settings.exceptions.auto_select_certificate": {f"{URL},*": {"setting": {"filters": [{}]}}}}


def run(*command):
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)


def text_of_the_dashboard(expected):
    browser = start_browser(preferences=SEND_ANY)
    try:
        browser.get(f"{URL}/ui/#keyspaces")
        body = browser.find_element("tag name", "body")
        WebDriverWait(browser, 60, 0.1).until(lambda _: all(part in body.text for part in expected))
        return body.text
    finally:
        browser.quit()


with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as home:
    os.environ["HOME"] = home
    Path(home, ".pki/nssdb").mkdir(parents=True)
    database, bundle = f"sql:{home}/.pki/nssdb", f"{home}/user.p12"
    run("certutil", "-N", "-d", database, "--empty-password")
    run("certutil", "-A", "-d", database, "-n", "cluster", "-t", "C,,", "-i", f"{CERTS}/ca.crt")
    assert "default" not in text_of_the_dashboard(["Log in", "API token"])

    files = ["-in", f"{CERTS}/tls.crt", "-inkey", f"{CERTS}/tls.key", "-out", bundle]
    run("openssl", "pkcs12", "-export", *files, "-passout", "pass:")
    run("pk12util", "-i", bundle, "-d", database, "-W", "")
    page = text_of_the_dashboard([f"user {USER}", "default", "Busiest keys"])
    assert "Log in" not in page and "Log out" not in page, page
