"""Scheduled jobs on a real node."""

import json
import re
from collections.abc import Iterator

import pytest

from tests.support.nodes.cluster import RealNode, wait

pytestmark = pytest.mark.timeout(120)
JOB = ("--mode", "replicated-job", "--restart-condition", "none")


@pytest.fixture(scope="module")
def node() -> Iterator[RealNode]:
    with RealNode() as real_node:
        real_node.run()
        yield real_node


def create(node: RealNode, name: str, script: str, cron: str, *flags: str) -> str:
    """Create a scheduled job and return the command's stderr."""
    args = (
        f"--name={name}",
        f"--label=swarmd.cron={cron}",
        *JOB,
        *flags,
        "host",
        "sh",
        "-c",
        script,
    )
    result = node.ctl("service", "create", *args)
    assert 0 == result.returncode, result.stderr
    return result.stderr


def run_now(node: RealNode, name: str) -> tuple[int, str]:
    """Run a job and return the exit code and message, with the duration normalized to 0s."""
    result = node.ctl("service", "run", name)
    return result.returncode, re.sub(r"after \d+s", "after 0s", result.stderr.strip())


def next_run(node: RealNode, name: str) -> str:
    """Return the next run time shown by `service ls`."""
    lines = node.ctl("service", "ls", "--format", "json").stdout.splitlines()
    return {row["Name"]: row["NextRun"] for row in map(json.loads, lines)}[name]


def test_job_runs_repeatedly_on_schedule(node: RealNode):
    marks = node.root / "ran"
    create(node, "often", f"echo x >> {marks}", "@every 1s")
    wait(lambda: marks.exists() and len(marks.read_text()) >= 4, "two runs")
    explanation = node.ctl("explain", "--trace", "often").stdout
    assert "started on schedule" in explanation
    assert "completed after" in explanation


def test_manual_run_reports_outcome(node: RealNode):
    message = create(node, "yearly", "exit $(cat code)", "0 0 1 1 *", f"--workdir={node.root}")
    assert f"yearly runs next: {next_run(node, 'yearly')}\n" == message
    (node.root / "code").write_text("0")
    assert (0, "yearly: run 1 completed after 0s") == run_now(node, "yearly")
    (node.root / "code").write_text("3")
    assert (1, "yearly: run 2 failed after 0s: exit code 3") == run_now(node, "yearly")


def test_failed_run_triggers_on_failure_command(node: RealNode):
    mail = node.root / "mail"
    command = f'--label=swarmd.cron.on-failure=echo "$SWARMD_FAILURE" > {mail}'
    create(node, "fails", "exit 1", "@yearly", command)
    status, message = run_now(node, "fails")
    assert (1, "fails: run 1 failed after 0s: exit code 1") == (status, message)
    wait(lambda: mail.exists() and mail.read_text(), "the command")
    assert mail.read_text().startswith("run 1 failed after")
