"""Opens ferry's live page in a real Chromium and prints what it shows.

It speaks WebDriver to chromedriver with the standard library alone, so the test needs the
browser and no Python package. It prints one JSON object: the page's texts, the errors in its
console, and whether anything overflows its width.
"""

import argparse
import base64
import contextlib
import json
import pathlib
import re
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.request

# How often Chromium is started before the test gives up. Only its start is repeated: whatever
# goes wrong once it has been sent to ferry fails the test.
STARTS = 5

READ = """
const text = (id) => document.getElementById(id).textContent;
const ids = ['state', 'sentence', 'limit', 'pace', 'delay', 'shed', 'shed-note', 'failed', 'queued',
             'ghosts', 'p50', 'p50-note', 'p99', 'method-rows', 'group-rows', 'recent', 'policy', 'reloads',
             'about', 'next', 'forecast', 'unbatched', 'success', 'trouble', 'upstream', 'cause', 'bypass'];
const texts = Object.fromEntries(ids.map((id) => [id, text(id)]));
texts.flow = document.getElementById('flow').getAttribute('aria-label');
texts.chart = document.getElementById('chart-limit').getAttribute('aria-label') || '';
texts.overflow = document.documentElement.scrollWidth - document.documentElement.clientWidth;
// What sticks out of its box, or would need scrolling sideways.
texts.clipped = [...document.querySelectorAll('main *')].filter((one) => {
  const [own, box] = [one, one.closest('svg, .tile, figure, section')].map((it) => it.getBoundingClientRect());
  if (!own.width || one.closest('thead')) return false;
  return own.left < box.left - 1 || own.right > box.right + 1
    || one instanceof HTMLElement && one.clientWidth > 0 && one.scrollWidth > one.clientWidth + 1;
}).map((one) => one.outerHTML.slice(0, 80));
texts.words = document.body.innerText;
texts.background = getComputedStyle(document.body).backgroundColor;
texts.focusable = document.querySelectorAll('a[href],button,summary,[tabindex="0"]').length;
return texts;
"""


class BrowserError(Exception):
    """What chromedriver says has gone wrong."""


class Browser:
    """One headless Chromium."""

    def __init__(self, driver, profile, width, height, dark):
        self.base = driver
        flags = [
            "--headless", "--no-sandbox", "--disable-gpu", "--disable-quic", "--no-first-run",
            "--disable-background-networking", "--disable-component-update", "--disable-sync",
            f"--user-data-dir={profile}", f"--window-size={width},{height}",
        ]
        if dark:
            flags.append("--force-dark-mode")
        wanted = {"browserName": "chrome", "goog:chromeOptions": {"args": flags},
                  "goog:loggingPrefs": {"browser": "ALL"}}
        made = self.ask("POST", "/session", {"capabilities": {"alwaysMatch": wanted}})
        self.base += "/session/" + made["sessionId"]

    def ask(self, method, path, body=None):
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(self.base + path, data, {"Content-Type": "application/json"}, method=method)
        try:
            with urllib.request.urlopen(request, timeout=180) as answer:
                return json.load(answer)["value"]
        except urllib.error.HTTPError as refusal:
            raise BrowserError(f"{method} {path}: {json.load(refusal)['value']['message']}") from None
        except OSError as error:
            raise BrowserError(f"{method} {path}: {error}") from None

    def show_as(self, width, height, dark):
        self.ask("POST", "/goog/cdp/execute", {"cmd": "Emulation.setDeviceMetricsOverride", "params": {
            "width": width, "height": height, "deviceScaleFactor": 1, "mobile": width < 600}})
        scheme = {"name": "prefers-color-scheme", "value": "dark" if dark else "light"}
        self.ask("POST", "/goog/cdp/execute",
                 {"cmd": "Emulation.setEmulatedMedia", "params": {"features": [scheme]}})

    def close(self):
        """What the page showed stands, also if Chromium has gone by now."""
        with contextlib.suppress(BrowserError):
            self.ask("DELETE", "")

    def run(self, script):
        return self.ask("POST", "/execute/sync", {"script": script, "args": []})

    def tab(self):
        """Presses Tab; returns the element that has the focus now, and its outline."""
        keys = [{"type": kind, "value": "\ue004"} for kind in ("keyDown", "keyUp")]
        self.ask("POST", "/actions", {"actions": [{"type": "key", "id": "keyboard", "actions": keys}]})
        return self.run("const at = document.activeElement;"
                        "return [at.id || at.textContent.trim(), getComputedStyle(at).outlineStyle];")

    def errors(self):
        """The errors in the page's console."""
        return [line["message"] for line in self.ask("POST", "/se/log", {"type": "browser"})
                # /ready answers 503 while ferry is not ready; Chromium calls that severe.
                if line["level"] == "SEVERE" and not re.search(r"/ready - .* 503 ", line["message"])]

    def picture(self, file):
        shot = self.ask("POST", "/goog/cdp/execute", {
            "cmd": "Page.captureScreenshot", "params": {"captureBeyondViewport": True}})
        pathlib.Path(file).write_bytes(base64.b64decode(shot["data"]))


def main():
    options = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    options.add_argument("--url", required=True)
    options.add_argument("--until", default="true", help="JavaScript that is true when the page may be read")
    options.add_argument("--then", default="", help="JavaScript to run when it is")
    options.add_argument("--wait", type=float, default=120, help="the longest to wait, seconds")
    options.add_argument("--width", type=int, default=1280)
    options.add_argument("--height", type=int, default=1300)
    options.add_argument("--dark", action="store_true")
    options.add_argument("--tabs", type=int, default=0, help="press Tab so often, and say where the focus went")
    options.add_argument("--picture", help="write a PNG here")
    asked = options.parse_args()
    for _ in range(STARTS):
        with contextlib.ExitStack() as cleanup:
            try:
                browser = start(asked, cleanup)
            except BrowserError as error:
                print(f"Chromium did not start: {error}", file=sys.stderr)
                continue
            print(json.dumps(look(asked, browser)))
            return
    sys.exit(f"Chromium did not start in {STARTS} attempts")


def start(asked, cleanup):
    """Starts chromedriver and its Chromium; `cleanup` ends them."""
    # The browser has ended when the folder is removed, but some of its processes may still end.
    profile = cleanup.enter_context(tempfile.TemporaryDirectory(prefix="ferry-browser-", ignore_cleanup_errors=True))
    # chromedriver takes a port that is free for IPv6, and gives up if another test has it for IPv4.
    driver = cleanup.enter_context(subprocess.Popen(
        ["chromedriver", "--port=0"], stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True))
    cleanup.callback(driver.terminate)
    said = ""
    for said in driver.stdout:
        if port := re.search(r"successfully on port (\d+)", said):
            break
    else:
        raise BrowserError(f"chromedriver ended: {said.strip()}")
    browser = Browser(f"http://127.0.0.1:{port[1]}", profile, asked.width, asked.height, asked.dark)
    cleanup.callback(browser.close)
    browser.show_as(asked.width, asked.height, asked.dark)
    return browser


def look(asked, browser):
    browser.ask("POST", "/url", {"url": asked.url})
    end = time.monotonic() + asked.wait
    # One script does it all: between two, the page could take its next sample.
    script = f"if (!({asked.until})) return null;\n{asked.then};\n{READ}"
    while not (shown := browser.run(script)):
        if time.monotonic() > end:
            sys.exit(f"never true within {asked.wait} s: {asked.until}; "
                     f"shown: {browser.run(READ)}; console: {browser.errors()}")
        time.sleep(0.25)
    shown["tabbed"] = [browser.tab() for _ in range(asked.tabs)]
    shown["console"] = browser.errors()
    if asked.picture:
        browser.picture(asked.picture)
    return shown


main()
