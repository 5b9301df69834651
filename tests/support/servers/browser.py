"""Control headless Chromium through chromedriver.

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
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any
from urllib.error import HTTPError
from urllib.request import Request, urlopen

from tests.support.host.ports import free_port
from tests.support.nodes.cluster import wait

KEYS = {
    "Escape": "\ue00c",
    "Enter": "\ue007",
    "Right": "\ue014",
    "Tab": "\ue004",
    "Delete": "\ue017",
}
_MIN_WINDOW_WIDTH = 500  # pixels; narrower windows require mobile emulation


def skip_reason() -> str:
    """Return why Chromium cannot run on this host, or an empty string if it can."""
    missing = [name for name in ("chromium", "chromedriver") if shutil.which(name) is None]
    return f"not installed: {', '.join(missing)}" if missing else ""


class Browser:
    """A browser window with a separate profile."""

    def __init__(
        self, port: int, flags: Sequence[str], *, dark: bool, size: tuple[int, int]
    ) -> None:
        self._url = f"http://127.0.0.1:{port}/session"
        flags = ["--headless=new", "--no-sandbox", "--disable-gpu", *flags]
        flags += [f"--window-size={size[0]},{size[1]}", "--hide-scrollbars"]
        flags += ["--force-dark-mode", "--blink-settings=preferredColorScheme=0"] if dark else []
        options: dict[str, Any] = {"args": flags}
        # The default start page is slow, and loads the search engine's site.
        options["prefs"] = {"session": {"restore_on_startup": 4, "startup_urls": ["about:blank"]}}
        if size[0] < _MIN_WINDOW_WIDTH:
            metrics = {"width": size[0], "height": size[1], "pixelRatio": 1, "touch": True}
            options["mobileEmulation"] = {"deviceMetrics": metrics}
        capabilities = {"browserName": "chrome", "goog:chromeOptions": options}
        session = self._request("", {"capabilities": {"alwaysMatch": capabilities}})
        self._url += f"/{session['sessionId']}"

    def open(self, address: str) -> None:
        self._request("/url", {"url": address})

    @contextlib.contextmanager
    def new_tab(self) -> Iterator[None]:
        """Control another tab of the same profile during the block."""
        previous = self._request("/window")
        self._request(
            "/window", {"handle": self._request("/window/new", {"type": "tab"})["handle"]}
        )
        yield
        self._request("/window", {"handle": previous})

    def run(self, script: str) -> Any:
        """Evaluate a JavaScript expression and return its value."""
        return self._request("/execute/sync", {"script": f"return {script}", "args": []})

    def wait(self, script: str, seconds: float = 30) -> None:
        """Wait until a JavaScript expression is truthy."""
        wait(lambda: self.run(script), script, seconds)

    def click(self, selector: str) -> None:
        self.run(f"document.querySelector({selector!r}).click()")

    def press(self, key: str) -> None:
        """Press a key, specified as a character or a name in KEYS."""
        value = KEYS.get(key, key)
        actions = [{"type": kind, "value": value} for kind in ("keyDown", "keyUp")]
        self._request("/actions", {"actions": [{"type": "key", "id": "keys", "actions": actions}]})

    def text(self, selector: str = "body") -> str:
        return str(self.run(f"document.querySelector({selector!r}).innerText"))

    def save_screenshot(self, path: Path, selector: str = "") -> None:
        """Save the window, or only the visible part of one element, as a PNG file."""
        prefix = ""
        if selector:
            (element,) = self.run(f"document.querySelector({selector!r})").values()
            prefix = f"/element/{element}"
        path.write_bytes(base64.b64decode(self._request(f"{prefix}/screenshot")))

    def close(self) -> None:
        self._request("", method="DELETE")

    def _request(self, path: str, body: Any = None, method: str = "") -> Any:
        data = json.dumps(body).encode() if body is not None else None
        request = Request(self._url + path, data, method=method or ("POST" if data else "GET"))
        with urlopen(request, timeout=60) as response:
            return json.loads(response.read())["value"]


@contextlib.contextmanager
def browser(
    *flags: str, dark: bool = False, size: tuple[int, int] = (1280, 900)
) -> Iterator[Browser]:
    """Run a browser with a temporary profile until the block exits. `flags` are Chromium's."""
    port = free_port()
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as profile:
        driver = subprocess.Popen(
            ["chromedriver", f"--port={port}"], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
        )
        try:
            wait(lambda: _is_driver_ready(port), "chromedriver")
            page = Browser(port, [f"--user-data-dir={profile}", *flags], dark=dark, size=size)
            try:
                yield page
            finally:
                page.close()
        finally:
            driver.terminate()
            driver.wait(20)


def _is_driver_ready(port: int) -> bool:
    try:
        with urlopen(f"http://127.0.0.1:{port}/status"):
            return True
    except HTTPError as error:
        error.close()
    except OSError:
        pass
    return False
