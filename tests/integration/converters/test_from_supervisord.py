"""Run the example and the equivalent commands of docs/migration/from-supervisord.md."""

import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.cluster import RealNode
from tests.support.doc_page import DocPage
from tests.support.ports import free_port

pytestmark = pytest.mark.timeout(300)
GUIDE = DocPage("migration/from-supervisord.md")
CONFIG, SETUP = GUIDE.blocks("Convert and deploy")
EQUIVALENTS = dict(re.findall(r"^\| `([^`]+)` \| `(swarm[^`]+)` \|$", GUIDE.text, re.MULTILINE))


class Shell:
    """A user's shell in a directory with the example configuration."""

    def __init__(self, node: RealNode) -> None:
        self._directory = node.root / "home"
        self._directory.mkdir()
        (self._directory / "supervisord.conf").write_text(CONFIG)
        self._environment = node.environment | {
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
            "PORT": str(free_port()),
            "SWARMD_STATE_DIR": str(node.state_dir),
        }

    def run(self, line: str) -> str:
        """Run a command that must succeed, and return its output."""
        result = subprocess.run(
            ["sh", "-c", line],
            cwd=self._directory,
            env=self._environment,
            capture_output=True,
            text=True,
            timeout=90,
            check=False,
        )
        assert 0 == result.returncode, f"{line}: {result.stderr}"
        return result.stdout

    def follow(self, line: str) -> str:
        """Return the first line of output, then interrupt the command."""
        with subprocess.Popen(
            line.split(),
            cwd=self._directory,
            env=self._environment,
            stdout=subprocess.PIPE,
            text=True,
        ) as running:
            assert running.stdout is not None
            first = running.stdout.readline()
            running.send_signal(signal.SIGINT)
        return first


@pytest.fixture
def shell() -> Iterator[Shell]:
    with RealNode() as node:
        node.start()
        yield Shell(node)


def test_documented_commands_work(shell: Shell):
    for line in SETUP.splitlines():
        if not line.startswith("supervisorctl"):
            shell.run(line)
    output = {
        original: shell.follow(command) if "--follow" in command else shell.run(command)
        for original, command in EQUIVALENTS.items()
    }
    assert 24 == len(output)
    assert {"shop_web.1", "shop_queue.1", "shop_queue.2"} <= set(output["status"].split())
    assert "job done by worker" in output["tail -f queue:*"]
    assert "Serving HTTP" in output["fg web"]
    assert "Creating service shop_queue" in output["add queue"]
    assert "Unchanged service shop_web" in output["update"]
