"""Compare a real manager's responses with responses recorded from SwarmKit."""

import json
import re
import subprocess
import sys

import pytest

from tests.interop.swarmkit.compare import ANSWERS
from tests.support.nodes.cluster import RealNode
from tests.support.paths import ROOT

PROBES_SECONDS = 240


def _documented_differences() -> list[str]:
    """Return the probes listed in docs/reference/docker.md."""
    text = (ROOT / "docs/reference/docker.md").read_text()
    return sorted(re.findall(r"^\| `([a-z-]+\.\w+)` \|", text, re.MULTILINE))


def _reported_differences(output: str) -> list[str]:
    """Return the probes that differ by more than the wording of a message."""
    names = re.findall(r"^([a-z-]+\.\w+): (?!wording of )", output, re.MULTILINE)
    return sorted(set(names))


@pytest.mark.timeout(PROBES_SECONDS + 60)
def test_all_differences_from_swarmkit_are_documented() -> None:
    with RealNode() as node:
        node.run()
        command = [sys.executable, "-m", "tests.interop.swarmkit.compare"]
        command += ["--control", f"unix:{node.socket}", "--remote", node.remote]
        result = subprocess.run(
            command, capture_output=True, text=True, timeout=PROBES_SECONDS, check=False, cwd=ROOT
        )
    probes = json.loads(ANSWERS.read_text())["probes"]
    agreeing = len(probes) - len(_documented_differences())
    assert _documented_differences() == _reported_differences(result.stdout), (
        result.stdout + result.stderr
    )
    assert f"{agreeing} of {len(probes)} probes agree" == result.stdout.splitlines()[-1]
