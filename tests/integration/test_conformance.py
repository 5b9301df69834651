"""A real manager, held to what SwarmKit's manager answered to the same questions."""

import json
import re
import subprocess
import sys

import pytest

from tests.support.cluster import RealNode
from tests.support.paths import ROOT
from tests.swarmkit.compare import ANSWERS

PROBES_SECONDS = 240


def _documented() -> list[str]:
    """The probes in the table of docs/reference/compatibility.md."""
    text = (ROOT / "docs/reference/compatibility.md").read_text()
    return sorted(re.findall(r"^\| `([a-z-]+\.\w+)` \|", text, re.MULTILINE))


def _differing(output: str) -> list[str]:
    """The probes of which the report says that they differ; of wording it speaks too."""
    told = re.findall(r"^([a-z-]+\.\w+): (?!wording of )", output, re.MULTILINE)
    return sorted(set(told))


@pytest.mark.timeout(PROBES_SECONDS + 60)
def test_a_manager_differs_from_swarmkits_only_where_it_says_so() -> None:
    with RealNode() as node:
        node.run()
        command = [sys.executable, "-m", "tests.swarmkit.compare"]
        command += ["--control", f"unix:{node.socket}", "--remote", node.remote]
        ended = subprocess.run(
            command, capture_output=True, text=True, timeout=PROBES_SECONDS, check=False, cwd=ROOT
        )
    asked = json.loads(ANSWERS.read_text())["probes"]
    agreeing = len(asked) - len(_documented())
    assert _documented() == _differing(ended.stdout), ended.stdout + ended.stderr
    assert f"{agreeing} of {len(asked)} probes agree" == ended.stdout.splitlines()[-1]
