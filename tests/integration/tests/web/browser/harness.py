"""Chromium, dcweb and a cluster for the tests of the pages. All listen on loopback or on Unix sockets."""

import os
import subprocess
import time
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Callable, List, Tuple, TypeVar

from selenium import webdriver
from selenium.common.exceptions import NoSuchElementException, StaleElementReferenceException
from selenium.webdriver.chrome.service import Service
from selenium.webdriver.common.by import By
from selenium.webdriver.remote.webelement import WebElement

T = TypeVar("T")
DEADLINE_SECONDS = 60
CHROMIUM_FLAGS = [
    "--headless",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--no-proxy-server",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
    "--window-size=1440,1200",
]
CONFIG = """
[cluster]
name = "test"
[scheduler]
[node]
listen = "127.0.0.1:0"
address = "127.0.0.1"
topology = "synthetic:pack:2 [numa] core:2 pu:1"
retry_max = "500ms"
[[nodes]]
name = "n[1-2]"
"""


def until(what: str, probe: Callable[[], T]) -> T:
    """The first true value of `probe`."""
    deadline = time.monotonic() + DEADLINE_SECONDS
    while time.monotonic() < deadline:
        try:
            if value := probe():
                return value
        except (NoSuchElementException, StaleElementReferenceException, FileNotFoundError):
            pass
        time.sleep(0.1)
    raise AssertionError(f"timed out waiting for {what}")


def run(*words: str) -> str:
    return subprocess.run(words, stdout=subprocess.PIPE, text=True, check=True, timeout=DEADLINE_SECONDS).stdout.strip()


def stop(process: "subprocess.Popen[str]") -> None:
    with process:
        process.terminate()


def start(stack: ExitStack, *words: str, **how: Any) -> "subprocess.Popen[str]":
    """A process that ends with `stack`."""
    process = subprocess.Popen(words, stdin=subprocess.DEVNULL, text=True, **how)
    stack.callback(stop, process)
    return process


def start_dcweb(stack: ExitStack, *words: str) -> Tuple["subprocess.Popen[str]", str]:
    """The process and its link."""
    process = start(stack, "dcweb", *words, stdout=subprocess.PIPE)
    assert process.stdout
    link = process.stdout.readline().strip()
    assert link.startswith("http://127.0.0.1:"), link
    return process, link


class Cluster:
    """Two nodes, each with two NUMA domains of two cores. Commands find it until `stack` ends."""

    def __init__(self, stack: ExitStack) -> None:
        # The scheduler's stack ends last, also after a restart.
        self.last = stack.enter_context(ExitStack())
        Path("cluster.toml").write_text(CONFIG)
        os.environ["DC_CONFIG"] = os.path.abspath("cluster.toml")
        self.last.callback(os.environ.pop, "DC_CONFIG")
        run("dcsched", "init")
        self.start_scheduler()
        for name in ["n1", "n2"]:
            start(stack, "dcd", "run", "--name", name)
        until("the nodes", lambda: subprocess.run(["dcinfo", "--json"], capture_output=True).stdout.count(b'"up"') == 2)

    def start_scheduler(self) -> None:
        self.scheduler = start(self.last, "dcsched", "run")


class Browser:
    def start(self, stack: ExitStack) -> None:
        options = webdriver.ChromeOptions()
        options.binary_location = "/usr/bin/chromium"
        options.ignore_local_proxy_environment_variables()
        options.set_capability("goog:loggingPrefs", {"browser": "SEVERE"})
        # Chromium's sandbox does not start as root.
        as_root = ["--no-sandbox"] if os.getuid() == 0 else []
        for flag in [*CHROMIUM_FLAGS, *as_root, f"--user-data-dir={os.path.abspath('profile')}"]:
            options.add_argument(flag)
        self.driver = webdriver.Chrome(service=Service("/usr/bin/chromedriver"), options=options)
        stack.callback(self.driver.quit)

    def open(self, url: str) -> None:
        self.driver.get("about:blank")
        self.driver.get(url)

    def find(self, selector: str) -> WebElement:
        return until(selector, lambda: self.driver.find_element(By.CSS_SELECTOR, selector))

    def count(self, selector: str) -> int:
        return len(self.driver.find_elements(By.CSS_SELECTOR, selector))

    def text(self, selector: str) -> str:
        """The visible text of the first match, with single spaces."""
        found = self.driver.execute_script("return document.querySelector(arguments[0])?.innerText ?? ''", selector)
        return " ".join(found.split())

    def shows(self, selector: str, *texts: str) -> None:
        try:
            until(f"{texts} in {selector}", lambda: all(text in self.text(selector) for text in texts))
        except AssertionError as error:
            raise AssertionError(f"{error}; the page says: {self.text('body')}; errors: {self.errors()}") from None

    def click(self, label: str) -> None:
        """Clicks the first button or link with this name."""
        path = f'(//button|//a)[@aria-label="{label}" or text()="{label}"]'
        until(label, lambda: self.driver.find_element(By.XPATH, path)).click()

    def color(self, name: str) -> str:
        """A colour of the style sheet, as #rrggbb."""
        script = "return getComputedStyle(document.documentElement).getPropertyValue(arguments[0]).trim()"
        return str(self.driver.execute_script(script, f"--{name}"))

    def colors(self, canvas: str, left: float = 0, top: float = 0, width: float = 1, height: float = 1) -> List[str]:
        """The colours in a part of a canvas, the most frequent first. The part is given in fractions."""
        script = """
            const [selector, ...part] = arguments, canvas = document.querySelector(selector), counts = new Map();
            const box = part.map((fraction, at) => fraction * (at % 2 ? canvas.height : canvas.width));
            const {data} = canvas.getContext("2d").getImageData(...box);
            for (const word of new Uint32Array(data.buffer)) counts.set(word, (counts.get(word) ?? 0) + 1);
            return [...counts].sort((a, b) => b[1] - a[1]).map(([word]) => word);"""
        self.find(canvas)
        words = self.driver.execute_script(script, canvas, left, top, width, height)
        return ["#" + word.to_bytes(4, "little")[:3].hex() for word in words]

    def errors(self) -> List[str]:
        """Exceptions and violations of the content security policy since the last call."""
        return [entry["message"] for entry in self.driver.get_log("browser") if entry["source"] != "network"]
