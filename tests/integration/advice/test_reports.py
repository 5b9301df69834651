"""Run the commands that messages recommend for more information."""

import pytest

from tests.integration.advice.steps import create, wait_output
from tests.support.manual.advice import follow, signature
from tests.support.manual.source_advice import REPORTS, recommendations


@pytest.fixture(scope="module", autouse=True)
def _service(node):
    create(node, "web", script="echo hello; exec sleep 1000")
    wait_output(node, "service logs web", "hello")


@pytest.mark.parametrize(("command", "expected"), REPORTS.items())
def test_report(node, command, expected):
    for line in {line for line in recommendations() if signature(line) == command}:
        name = "web" if " service " in line else "one"
        omitted = [name] if " service " in line and line == command else []
        text = "hello" if line.startswith("swarmd logs ") else expected
        assert text in follow(node, f"`{line}`", command, *omitted, VALUE=name, NAME="web")
