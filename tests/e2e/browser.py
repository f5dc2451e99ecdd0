"""Drives the web UI or the manual with Debian's headless Chromium."""
import contextlib
import os

from selenium import webdriver
from selenium.common.exceptions import WebDriverException
from selenium.webdriver.chrome.service import Service

from cluster import HTTP_PORT, ROOT, wait_for


class Browser(webdriver.Chrome):
    def __init__(self, member, port=HTTP_PORT):
        options = webdriver.ChromeOptions()
        for argument in (
            "headless=new",
            "no-sandbox",
            "disable-gpu",
            "disable-dev-shm-usage",
            "no-proxy-server",
            "hide-scrollbars",
            "host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE " + member.address,
        ):
            options.add_argument("--" + argument)
        options.set_capability("goog:loggingPrefs", {"browser": "SEVERE"})
        options.ignore_local_proxy_environment_variables()
        super().__init__(service=Service("/usr/bin/chromedriver"), options=options)
        self.home = "http://%s:%d/" % (member.address, port)
        self.screen(1200, 800)
        self.get(self.home)

    def screen(self, width, height, scheme="light"):
        self.execute_cdp_cmd(
            "Emulation.setDeviceMetricsOverride",
            {"width": width, "height": height, "deviceScaleFactor": 1, "mobile": False},
        )
        self.execute_cdp_cmd(
            "Emulation.setEmulatedMedia",
            {"features": [{"name": "prefers-color-scheme", "value": scheme}]},
        )

    def texts(self, selector):
        return self.execute_script(
            "return [...document.querySelectorAll(arguments[0])].map(one => one.value || "
            "one.innerText)",
            selector,
        )

    def sees(self, text, selector="body"):
        try:
            wait_for(
                "%r in %s" % (text, selector),
                lambda: any(text in one for one in self.texts(selector)),
                90,
            )
        except AssertionError:
            print(self.texts("body")[0][:3000], self.get_log("browser"))
            raise

    def click(self, text="", selector="a, button"):
        """Waits for an element that matches `selector` and contains `text`, and clicks the first
        one."""

        def done():
            # One script finds the element, because the page may be redrawn between two commands.
            script = (
                "return [...document.querySelectorAll(arguments[0])].find(one => (one.value || "
                "one.innerText).includes(arguments[1]))"
            )
            with contextlib.suppress(WebDriverException):
                element = self.execute_script(script, selector, text)
                if element is not None:
                    element.click()
                    return True
            return False

        wait_for("a click on %r" % text, done, 90)

    def type(self, *keys):
        webdriver.ActionChains(self).send_keys(*keys).perform()

    def picture(self, name):
        """Checks that the page needs no horizontal scrolling. With RECORD=1, also replaces
        the screenshot of this name, if docs/how-to/web-ui.md has one."""
        assert self.execute_script("return document.documentElement.scrollWidth <= innerWidth")
        path = os.path.join(ROOT, "docs", "images", "ui-%s.png" % name)
        if os.environ.get("RECORD") and os.path.exists(path):
            self.save_screenshot(path)

    def faults(self):
        """Returns the browser's JavaScript exceptions and Content Security Policy violations."""
        return [line["message"] for line in self.get_log("browser") if line["source"] != "network"]
