"""Drives the web UI or the manual with Debian's headless Chromium."""
import contextlib
import os
import re
import tempfile
from collections.abc import Iterator

from selenium import webdriver
from selenium.common.exceptions import WebDriverException
from selenium.webdriver.chrome.service import Service
from selenium.webdriver.common.keys import Keys

from harness.agent import HTTP_PORT, Agent
from harness.process import Process
from harness.sources import ROOT, blocks
from harness.waiting import wait_for

# Finds the first element with a selector and a text. While a page of the web UI still waits for
# some of its parts, the others can move, so it finds nothing.
FIND = """const [selector, text] = arguments;
    if (document.querySelector("[aria-busy=true]")) return null;
    return [...document.querySelectorAll(selector)].find(one =>
        (one.value || one.innerText).includes(text))"""


class Browser(webdriver.Chrome):
    """Opens the start page of `server`, which is an agent or an address."""

    def __init__(self, server: Agent | str, port: int = HTTP_PORT, scheme: str = "http") -> None:
        address = server if isinstance(server, str) else server.address
        options = webdriver.ChromeOptions()
        for argument in (
            "headless=new",
            "no-sandbox",
            "disable-component-update",
            "disable-gpu",
            "disable-dev-shm-usage",
            "no-proxy-server",
            "hide-scrollbars",
            "host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE " + address,
        ):
            options.add_argument("--" + argument)
        options.set_capability("goog:loggingPrefs", {"browser": "SEVERE"})
        options.accept_insecure_certs = True  # Each test site has a CA of its own.
        options.ignore_local_proxy_environment_variables()
        super().__init__(service=Service("/usr/bin/chromedriver"), options=options)
        self.home = "%s://%s:%d/" % (scheme, address, port)
        self.screen(1200, 800)
        self.get(self.home)

    def screen(self, width: int, height: int, scheme: str = "light") -> None:
        self.execute_cdp_cmd(
            "Emulation.setDeviceMetricsOverride",
            {"width": width, "height": height, "deviceScaleFactor": 1, "mobile": False},
        )
        self.execute_cdp_cmd(
            "Emulation.setEmulatedMedia",
            {"features": [{"name": "prefers-color-scheme", "value": scheme}]},
        )

    def texts(self, selector: str) -> list[str]:
        return self.execute_script(
            "return [...document.querySelectorAll(arguments[0])].map(one => one.value || "
            "one.innerText)",
            selector,
        )

    def sees(self, text: str, selector: str = "body") -> None:
        try:
            wait_for(
                "%r in %s" % (text, selector),
                lambda: self.execute_script(FIND, selector, text),
                90,
            )
        except AssertionError:
            print(self.texts("body")[0][:3000], self.get_log("browser"))
            raise

    def lacks(self, text: str, selector: str = "body") -> None:
        """Waits until no element that matches `selector` contains `text`."""
        wait_for(
            "no %r in %s" % (text, selector),
            lambda: not any(text in one for one in self.texts(selector)),
            90,
        )

    def click(self, text: str = "", selector: str = "a, button") -> None:
        """Waits for an element that matches `selector` and contains `text`, and clicks the first
        one."""

        def done() -> bool:
            # One script finds the element, because the page may be redrawn between two commands.
            with contextlib.suppress(WebDriverException):
                element = self.execute_script(FIND, selector, text)
                if element is not None:
                    element.click()
                    return True
            return False

        wait_for("a click on %r" % text, done, 90)

    def visit(self, path: str) -> None:
        """Follows a link to a page of the web UI, which needs no response from the agent."""
        self.execute_async_script(
            """const [hash, done] = arguments;
            addEventListener("hashchange", () => done(), { once: true });
            if (location.hash === hash) dispatchEvent(new Event("hashchange"));
            else location.hash = hash;""",
            "#/" + path,
        )

    def fill(self, selector: str, text: str) -> None:
        """Replaces the text of a field, as by pasting."""
        script = """const field = document.querySelector(arguments[0]);
            field?.focus();
            return field === document.activeElement && !field.readOnly && (field.select(), true)"""
        wait_for(selector, lambda: self.execute_script(script, selector), 90)
        self.type(Keys.DELETE)
        self.execute_cdp_cmd("Input.insertText", {"text": text})

    def sign_out(self) -> None:
        """Signs out, and discards any unsaved text."""
        self.click("Sign out")
        if self.texts("dialog"):
            self.click("Sign out", "dialog button")
        wait_for("the sign-out", lambda: not self.find_element("id", "sign-out").is_displayed(), 90)

    def sign_in(self, token: str) -> None:
        """Signs out if necessary, and signs in."""
        if self.find_element("id", "sign-out").is_displayed():
            self.sign_out()
        self.fill("#token", token)
        self.type(Keys.ENTER)
        self.sees("Signed in as", "#identity")

    def open_cluster(self, name: str) -> None:
        """Follows a link of the Overview. A real click could miss when a finding moves the row."""
        script = (
            "return [...document.querySelectorAll('.clusters a')].find(one => "
            "one.innerText === arguments[0])?.href"
        )
        self.sees(name, ".clusters a")  # A failure prints the page and the browser's errors.
        self.get(wait_for("the cluster " + name, lambda: self.execute_script(script, name), 90))
        self.sees("Patroni cluster " + name, "h2")

    def type(self, *keys: str) -> None:
        webdriver.ActionChains(self).send_keys(*keys).perform()

    def picture(self, name: str) -> None:
        """Checks that the page needs no horizontal scrolling. With RECORD=1, also replaces
        the screenshot of this name, if docs/images has one. With SCREENSHOTS=DIRECTORY,
        saves every picture there."""
        # A late response makes the page wider for a moment, with "unknown (was ...)" in its cells.
        fits = "return document.documentElement.scrollWidth <= innerWidth"
        wait_for("a page that fits the screen", lambda: self.execute_script(fits), 90)
        path = os.path.join(ROOT, "docs", "images", "ui-%s.png" % name)
        if os.environ.get("RECORD") and os.path.exists(path):
            self.save_screenshot(path)
        if os.environ.get("SCREENSHOTS"):
            self.save_screenshot(os.path.join(os.environ["SCREENSHOTS"], name + ".png"))

    def faults(self) -> list[str]:
        """Returns the browser's JavaScript exceptions and Content Security Policy violations."""
        return [line["message"] for line in self.get_log("browser") if line["source"] != "network"]


FIRST_ENTRIES = ["Overview", "Start", "Set up a site", "Run a site", "When something fails"]


@contextlib.contextmanager
def browse(directory: os.PathLike[str]) -> Iterator[Browser]:
    """Serves a directory with the manual's own command, on a free port, and yields a browser."""
    command = blocks("README.md")["manual"].replace("8000", "0")
    command = command.replace("/usr/share/doc/proconsul/html", str(directory))
    with tempfile.NamedTemporaryFile(suffix=".log") as log, Process(
        "the web server", ["env", "PYTHONUNBUFFERED=1", *command.split()], log.name
    ) as server:
        found = wait_for("its port", lambda: re.search(r"on (\S+) port (\d+) ", server.log()))
        with Browser(found[1], int(found[2])) as browser:
            yield browser


def check_in_browser(directory: os.PathLike[str]) -> None:
    with browse(directory) as browser:
        browser.screen(1400, 900)
        browser.click(selector=".md-search__input")
        browser.sees("Type to start searching", ".md-search-result__meta")
        browser.type("host-cannot-connect")
        remedy = ":first-child > [href$='no-server.html#symptom']"
        browser.click(selector=".md-search-result__item" + remedy)
        browser.sees("An agent cannot reach the servers", "h1")

        entries = browser.texts(".md-nav--primary > ul > li > .md-nav__link")
        assert [text.strip() for text in entries[:5]] == FIRST_ENTRIES
        links = ".md-nav--primary > ul > li:nth-child(-n + 5) a"
        pages = [
            link.get_attribute("href") for link in browser.find_elements("css selector", links)
        ]
        browser.screen(390, 800)
        for page in pages:
            browser.get(page)
            assert browser.execute_script("return document.documentElement.scrollWidth") <= 390
        # The browser cannot reach any other host, so it would have logged a request to one.
        assert browser.get_log("browser") == []
