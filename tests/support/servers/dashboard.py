"""Open the dashboard of a real node, and read what it shows."""

import json

from tests.support.nodes.cluster import RealNode
from tests.support.servers.browser import Browser


def enable_dashboard(node: RealNode) -> None:
    """Serve the Engine API where `swarmctl ui` looks for it. Call this before the node starts."""
    node.options += (f"--listen-engine-api={node.root / 'swarmd-docker.sock'}",)


def link(node: RealNode, *flags: str) -> str:
    result = node.ctl("ui", "--print", *flags)
    assert result.returncode == 0, result.stderr
    return result.stdout.strip()


def open_dashboard(page: Browser, node: RealNode) -> None:
    page.open(link(node))
    page.wait("document.querySelector('#nodes b')")


def row(service: str) -> str:
    """Return a JavaScript expression for the row of a service."""
    return _find(".service", "button", service)


def card(stack: str) -> str:
    """Return a JavaScript expression for the card of a stack."""
    return _find(".stack", "h3", stack)


def _find(selector: str, title: str, name: str) -> str:
    condition = f"element.querySelector('{title}').textContent === {json.dumps(name)}"
    return f"[...document.querySelectorAll('{selector}')].find(element => {condition})"


def wait_text(page: Browser, parent: str, selector: str, pattern: str, seconds: float = 60) -> str:
    """Wait until the text of an element below `parent` matches a regular expression."""
    text = f"({parent}?.querySelector('{selector}')?.innerText ?? '').replace(/\\s+/g, ' ')"
    try:
        page.wait(f"new RegExp({json.dumps(pattern)}).test({text})", seconds)
    except AssertionError as error:
        raise AssertionError(f"{selector} does not match {pattern!r}:\n{page.text()}") from error
    return str(page.run(text))


def overflows(page: Browser) -> bool:
    """Return whether the page scrolls horizontally, or a card cuts off its content."""
    elements = "[document.documentElement, ...document.querySelectorAll('.stack')]"
    return bool(page.run(f"{elements}.some(item => item.scrollWidth > item.clientWidth)"))
