"""Jobs that run by the clock, on a real node."""

import json
import re
from collections.abc import Iterator

import pytest

from tests.support.cluster import RealNode, wait

pytestmark = pytest.mark.timeout(120)
JOB = ("--mode", "replicated-job", "--restart-condition", "none")


@pytest.fixture(scope="module")
def node() -> Iterator[RealNode]:
    with RealNode() as one:
        one.run()
        yield one


def create(node: RealNode, name: str, script: str, cron: str, *flags: str) -> str:
    """What is said when the job is made."""
    words = (
        f"--name={name}",
        f"--label=swarmd.cron={cron}",
        *JOB,
        *flags,
        "host",
        "sh",
        "-c",
        script,
    )
    done = node.ctl("service", "create", *words)
    assert 0 == done.returncode, done.stderr
    return done.stderr


def run_now(node: RealNode, name: str) -> tuple[int, str]:
    """The exit status, and what was said; on a slow machine it takes a second."""
    done = node.ctl("service", "run", name)
    return done.returncode, re.sub(r"after \d+s", "after 0s", done.stderr.strip())


def shown(node: RealNode, name: str) -> str:
    """When it runs next, as `service ls` has it."""
    found = node.ctl("service", "ls", "--format", "json").stdout.splitlines()
    return {one["Name"]: one["NextRun"] for one in map(json.loads, found)}[name]


def test_a_job_runs_by_its_schedule_again_and_again(node: RealNode):
    marks = node.root / "ran"
    create(node, "often", f"echo x >> {marks}", "@every 1s")
    wait(lambda: marks.exists() and len(marks.read_text()) >= 4, "two runs")
    told = node.ctl("explain", "often").stdout
    assert "began by its schedule" in told
    assert "completed after" in told


def test_a_job_is_run_now_and_tells_how_that_ended(node: RealNode):
    said = create(node, "yearly", "exit $(cat code)", "0 0 1 1 *", f"--workdir={node.root}")
    assert f"yearly runs next: {shown(node, 'yearly')}\n" == said
    (node.root / "code").write_text("0")
    assert (0, "yearly: run 1 completed after 0s") == run_now(node, "yearly")
    (node.root / "code").write_text("3")
    assert (1, "yearly: run 2 failed after 0s: exit code 3") == run_now(node, "yearly")


def test_a_failed_run_has_its_command_run(node: RealNode):
    mail = node.root / "mail"
    command = f'--label=swarmd.cron.on-failure=echo "$SWARMD_FAILURE" > {mail}'
    create(node, "fails", "exit 1", "@yearly", command)
    status, said = run_now(node, "fails")
    assert (1, "fails: run 1 failed after 0s: exit code 1") == (status, said)
    wait(lambda: mail.exists() and mail.read_text(), "the command")
    assert mail.read_text().startswith("run 1 failed after")
