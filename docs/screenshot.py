"""Regenerate the screenshot of the dashboard: python -m docs.screenshot [FILE].

The one-server example runs on a temporary node in its own network namespace, so its ports do not
conflict with the host's. This requires root, Chromium, and the packages in the example's README.
"""

import os
import secrets
import shutil
from pathlib import Path
from typing import Final

import click

from tests.support.host.namespaces import in_network_namespace
from tests.support.network.networks import NetNode, lan
from tests.support.servers.browser import Browser, browser, skip_reason
from tests.support.servers.dashboard import enable_dashboard, open_dashboard, row, wait_text

_DOCS: Final = Path(__file__).parent
_SYSTEM_PATH: Final = "/usr/sbin:/usr/bin:/sbin:/bin"  # the example uses Debian's Python packages
_PROGRAMS: Final = ("flask", "gunicorn", "redis-server", "rq")
_OPTIONS: Final = ("--hostname=server-1", "--networks=auto", "--engine-addr=supervisor://")
_WIDTH: Final = 1100


def missing_requirement() -> str:
    """Return why the screenshot cannot be taken on this host, or an empty string if it can."""
    if missing := [name for name in _PROGRAMS if not shutil.which(name, path=_SYSTEM_PATH)]:
        return f"not installed: {', '.join(missing)}"
    return "network namespaces need root" if os.getuid() else skip_reason()


@click.command()
@click.argument("file", type=Path, default=_DOCS / "server/dashboard.png")
def main(file: Path) -> None:
    """Deploy the one-server example and save a screenshot of its dashboard."""
    if reason := missing_requirement():
        raise click.ClickException(reason)
    with lan() as net, NetNode(net.host(), *_OPTIONS) as node:
        node.root.chmod(0o755)  # the programs do not run as root
        node.environment["PATH"] = _SYSTEM_PATH
        enable_dashboard(node)
        node.run()
        _deploy(node)
        with in_network_namespace(node.host.name), browser(size=(_WIDTH, 900)) as page:
            open_dashboard(page, node)
            _capture(page, file)


def _deploy(node: NetNode) -> None:
    """Deploy the example and then a change, so that the stack has a history."""
    directory = node.root / "shop"
    shutil.copytree(_DOCS / "examples/one-server", directory)  # noqa: TID251 - trusted files
    (directory / "redis-password").write_text(secrets.token_hex())
    deploy = ("stack", "deploy", f"--compose-file={directory}/compose.yml", "--timeout=3m", "shop")
    _ctl(node, *deploy)
    with (directory / "app/shop.py").open("a") as source:
        source.write("# A change\n")
    _ctl(node, *deploy)
    node.ctl("service", "run", "shop_report")  # It is refused if a scheduled run is active.


def _ctl(node: NetNode, *args: str) -> None:
    if (result := node.ctl(*args)).returncode:
        raise click.ClickException(f"swarmctl {' '.join(args)} failed:\n{result.stderr}")


def _capture(page: Browser, file: Path) -> None:
    wait_text(page, row("shop_report"), ".note", "completed", seconds=150)
    for name in ("shop_redis", "shop_web", "shop_worker"):
        wait_text(page, row(name), ".memory", "MiB")
    wait_text(page, "document", "#problems", "^No problems detected")
    page.click(".history summary")
    page.save_screenshot(file, "body")


if __name__ == "__main__":
    main()
