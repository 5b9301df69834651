"""Run the sequences. Each failure includes a command that replays it."""

import itertools
import subprocess
import sys

import pytest

from tests.sequences import plans
from tests.sequences.host import unmet_requirement
from tests.sequences.runner import Runner
from tests.support.paths import ROOT

pytestmark = pytest.mark.faults

PARTS = 4
FAILED_RUN = "first-deploy; run nightly; deploy; failing-run nightly; deploy-crashing worker"
NEW_SECRET = "first-deploy; update worker; update-secret worker; restart worker; rollback worker"
SAMPLE = {
    "first-deploy; deploy-unhealthy web !power @started": "ext4-lost",
    "first-deploy; update db !manager @started; node-stop; node-run;"
    " rm shop !hangup @stopping": "xfs-lost",
    "site-deploy queue !power @done; ctl-restart queue !power @stopping": "xfs-empty",
}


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
    assert_clean(itertools.starmap(plans.replay, SAMPLE.items()))


@pytest.mark.parametrize("part", range(PARTS))
def test_enumeration(part):
    assert_clean(plans.enumeration()[part::PARTS])


@pytest.mark.parametrize("disk", plans.DISKS)
def test_power_cuts(disk):
    assert_clean(plans.power_cuts(disk))


def test_sequences_that_seeds_found():
    found = (
        "first-deploy !reboot @started",
        "first-deploy; canary worker; update web; rollback-canary shop",
        f"{FAILED_RUN}; run nightly; failing-run nightly; update worker; deploy-unhealthy web",
        NEW_SECRET,
        "first-deploy; canary worker; correct-canary worker; promote worker; rollback worker",
        "first-deploy; deploy; deploy-crashing worker; deploy-same; rollback shop",
    )
    assert_clean(map(plans.replay, found))


def test_seeds():
    assert_clean(plans.seeded(seed, 15) for seed in range(1, 9))


@pytest.mark.parametrize(
    ("release", "disk", "steps", "violation"),
    [
        ("0.6.0", "ext4-lost", "create bot; node-stop; node-run", "two copies at once"),
        (
            "0.6.0",
            "ext4-lost",
            "first-deploy; deploy-unhealthy web !reboot @started",
            "wrong processes",
        ),
        ("0.6.0", "ext4-lost", "create bot; !power", "a failure caused no alert"),
        ("0.7.0", "xfs-empty", "site-deploy queue !power @done", "wrong processes"),
        ("0.7.0", "ext4-lost", FAILED_RUN, "a healthy service has another release"),
        ("0.7.0", "ext4-lost", NEW_SECRET, "a rollback has changed nothing"),
    ],
    ids=[
        *("doubled-program", "no-rollback-after-reboot", "silent-power-cut", "emptied-file"),
        *("release-before-last", "empty-rollback"),
    ],
)
def test_known_fault_is_detected(release, disk, steps, violation):
    runner = Runner(release=release, timeout=60, keeps_failed_hosts=False)
    (failure,) = runner.run([plans.replay(steps, disk)])
    assert violation in failure.splitlines()[0]
    assert failure.endswith(f"--replay '{steps}' --disk {disk} --release {release}")
