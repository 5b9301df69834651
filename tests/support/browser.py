"""A real Chromium, from Debian, by its driver: open a page, look at it, click.

with browser() as page:
    page.open(link)
    page.wait("document.querySelector('#services b')?.textContent === 'web'")
"""

import base64
import contextlib
import json
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.error import HTTPError
from urllib.request import Request, urlopen

from tests.support.cluster import free_port, wait

KEYS = {
    "Escape": "\ue00c",
    "Enter": "\ue007",
    "Right": "\ue014",
    "Tab": "\ue004",
    "Delete": "\ue017",
}
_NARROWEST = 500  # pixels; a window is no narrower, unless it is a phone's


def skip_reason() -> str:
    """What this host lacks; empty where nothing."""
    missing = [name for name in ("chromium", "chromedriver") if shutil.which(name) is None]
    return f"not installed: {', '.join(missing)}" if missing else ""


class Browser:
    """One window; each has a profile of its own."""

    def __init__(self, port: int, *, dark: bool, size: tuple[int, int], profile: str) -> None:
        self._url = f"http://127.0.0.1:{port}/session"
        flags = ["--headless=new", "--no-sandbox", "--disable-gpu", f"--user-data-dir={profile}"]
        flags += [f"--window-size={size[0]},{size[1]}", "--hide-scrollbars"]
        flags += ["--force-dark-mode", "--blink-settings=preferredColorScheme=0"] if dark else []
        options: dict[str, Any] = {"args": flags}
        if size[0] < _NARROWEST:
            metrics = {"width": size[0], "height": size[1], "pixelRatio": 1, "touch": True}
            options["mobileEmulation"] = {"deviceMetrics": metrics}
        wanted = {"browserName": "chrome", "goog:chromeOptions": options}
        made = self._ask("", {"capabilities": {"alwaysMatch": wanted}})
        self._url += f"/{made['sessionId']}"

    def open(self, address: str) -> None:
        self._ask("/url", {"url": address})

    def run(self, script: str) -> Any:
        """What a piece of JavaScript returns."""
        return self._ask("/execute/sync", {"script": f"return {script}", "args": []})

    def wait(self, script: str, seconds: float = 30) -> None:
        """Until that holds."""
        wait(lambda: self.run(script), script, seconds)

    def click(self, selector: str) -> None:
        self.run(f"document.querySelector({selector!r}).click()")

    def press(self, key: str) -> None:
        """A key of the keyboard, by its character or its name in KEYS."""
        value = KEYS.get(key, key)
        acts = [{"type": kind, "value": value} for kind in ("keyDown", "keyUp")]
        self._ask("/actions", {"actions": [{"type": "key", "id": "keys", "actions": acts}]})

    def text(self, selector: str = "body") -> str:
        return str(self.run(f"document.querySelector({selector!r}).innerText"))

    def save_screenshot(self, path: Path) -> None:
        """A screenshot."""
        path.write_bytes(base64.b64decode(self._ask("/screenshot")))

    def close(self) -> None:
        self._ask("", method="DELETE")

    def _ask(self, path: str, body: Any = None, method: str = "") -> Any:
        data = json.dumps(body).encode() if body is not None else None
        request = Request(self._url + path, data, method=method or ("POST" if data else "GET"))
        with urlopen(request, timeout=60) as answer:
            return json.loads(answer.read())["value"]


@contextlib.contextmanager
def browser(*, dark: bool = False, size: tuple[int, int] = (1280, 900)) -> Iterator[Browser]:
    """Nothing of it is left."""
    port = free_port()
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as profile:
        driver = subprocess.Popen(
            ["chromedriver", f"--port={port}"], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
        )
        try:
            wait(lambda: _answers(port), "chromedriver")
            page = Browser(port, dark=dark, size=size, profile=profile)
            try:
                yield page
            finally:
                page.close()
        finally:
            driver.terminate()
            driver.wait(20)


def _answers(port: int) -> bool:
    try:
        with urlopen(f"http://127.0.0.1:{port}/status"):
            return True
    except HTTPError as not_yet:
        not_yet.close()
    except OSError:
        pass
    return False
