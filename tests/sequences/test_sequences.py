"""Run the sequences. Each failure includes a command that replays it."""

import subprocess
import sys

import pytest

from tests.sequences import plans
from tests.sequences.host import unmet_requirement
from tests.sequences.runner import Runner
from tests.support.paths import ROOT

pytestmark = pytest.mark.faults

PARTS = 4
SAMPLE = (
    "first-deploy; deploy-unhealthy web !power @started",
    "first-deploy; update db !manager @started; node-stop; node-run; rm shop !hangup @stopping",
)


@pytest.fixture(autouse=True)
def can_boot():
    if reason := unmet_requirement():
        pytest.skip(reason)


def assert_clean(selected):
    if failures := Runner().run(selected):
        pytest.fail("\n".join(failures), pytrace=False)


def test_model_imports_nothing_from_the_product():
    code = "import sys; sys.modules.update(swarmd=None, workers=None)\n"
    code += "import tests.sequences.operations"
    subprocess.run([sys.executable, "-c", code], cwd=ROOT, check=True)


def test_sample():
    assert_clean(map(plans.replay, SAMPLE))


@pytest.mark.parametrize("part", range(PARTS))
def test_enumeration(part):
    assert_clean(plans.enumeration()[part::PARTS])


def test_sequences_that_seeds_found():
    found = (
        "first-deploy !reboot @started",
        "first-deploy; canary worker; update web; rollback-canary shop",
    )
    assert_clean(map(plans.replay, found))


def test_seeds():
    assert_clean(plans.seeded(seed, 15) for seed in range(1, 9))


@pytest.mark.parametrize(
    ("steps", "violation"),
    [
        ("create bot; node-stop; node-run", "two copies at once"),
        ("first-deploy; deploy-unhealthy web !reboot @started", "wrong processes"),
        ("create bot; !power", "a failure caused no alert"),
    ],
    ids=["doubled-program", "no-rollback-after-reboot", "silent-power-cut"],
)
def test_known_fault_is_detected(steps, violation):
    runner = Runner(release="0.6.0", timeout=60, keeps_failed_hosts=False)
    (failure,) = runner.run([plans.replay(steps)])
    assert violation in failure.splitlines()[0]
    assert failure.endswith(f"--replay '{steps}' --release 0.6.0")
