"""Open the dashboard of a real node, and read what it shows."""

import json
from pathlib import Path

from tests.support.nodes.cluster import RealNode, wait
from tests.support.servers.browser import Browser

COUNTER = "i=0; while :; do i=$((i+1)); echo $i | tee -a {}; sleep 0.2; done"
"""A script that prints numbers, and also appends them to a file."""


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


def create(node: RealNode, name: str, script: str, *flags: str) -> None:
    args = ("service", "create", "--detach", f"--name={name}", *flags, "host", "sh", "-c", script)
    result = node.ctl(*args)
    assert result.returncode == 0, result.stderr


def texts(page: Browser, selector: str) -> list[str]:
    """Return the text of each matching element."""
    return list(page.run(f"[...document.querySelectorAll('{selector}')].map(e => e.textContent)"))


def open_panel(page: Browser, service: str) -> None:
    page.wait(row(service), 60)
    page.run(f"{row(service)}.click()")
    wait_text(page, "document", "#details-title", f"^{service}$")


def press_button(page: Browser, label: str, parent: str = "#actions", index: int = 0) -> None:
    """Focus a button and press Enter, and wait for its dialog."""
    buttons = f"[...document.querySelectorAll('{parent} button')]"
    button = f"{buttons}.filter(button => button.textContent === '{label}').at({index})"
    page.wait(f"{button}?.disabled === false", 60)
    page.run(f"{button}.focus()")
    page.press("Enter")
    page.wait("document.querySelector('#action-dialog').open")


def confirm(page: Browser) -> None:
    """Confirm the dialog, and wait until the action has succeeded."""
    page.click("#confirm")
    error = "document.querySelector('#action-error').textContent"
    page.wait(f"!document.querySelector('#action-dialog').open || {error}", 90)
    assert "" == page.run(error)


def close_dialog(page: Browser) -> None:
    page.click("#cancel")
    page.wait("!document.querySelector('#action-dialog').open")


def log_lines(page: Browser) -> list[str]:
    """Return the text of each line in the panel's log, without its time and replica."""
    return [line.partition(" | ")[2].removesuffix("\n") for line in texts(page, "#logs .line")]


def wait_counted(page: Browser, counter: Path) -> None:
    """Wait until the log has the number that COUNTER wrote last, and check those before it."""
    latest = len(counter.read_text().split())
    wait(lambda: str(latest) in log_lines(page), f"line {latest} of the log", 90)
    numbers = list(map(int, log_lines(page)))
    assert list(range(1, len(numbers) + 1)) == numbers


def looks_stale(page: Browser, selector: str) -> bool:
    """Return whether an element is drawn without its colours."""
    return bool(
        page.run(
            "(element => { for (; element; element = element.parentElement)"
            " if (getComputedStyle(element).filter.includes('grayscale')) return true; })"
            f"(document.querySelector('{selector}'))"
        )
    )
