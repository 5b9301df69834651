"""Run the sequences. Each failure includes a command that replays it."""

import itertools
import subprocess
import sys

import pytest

from tests.sequences import plans
from tests.sequences.host import unmet_requirement
from tests.sequences.operations import QUEUES
from tests.sequences.runner import Runner
from tests.support.paths import ROOT

pytestmark = pytest.mark.faults

PARTS = 4
JOB_CASES = "books|job|schedule|pause|resume|cache|await"
OTHER_CASES = f"^(?!crm|.*({JOB_CASES}))"
FAILED_RUN = "first-deploy; run nightly; deploy; failing-run nightly; deploy-crashing worker"
NEW_SECRET = "first-deploy; update worker; update-secret worker; restart worker; rollback worker"
SAMPLE = {
    "first-deploy; deploy-unhealthy web !power @started": "ext4-lost",
    "first-deploy; update db !manager @started; node-stop; node-run;"
    " rm shop !hangup @stopping": "xfs-lost",
    "site-deploy queue !power @done; ctl-restart queue !power @stopping": "xfs-empty",
}
JOBS = (
    (
        "open-books; schedule billing; await-run billing !power @running; pause billing;"
        " change-cache cache; resume billing; rename-job billing; unschedule billing"
    ),
    "open-failing-books export; deploy-books; run-job export !reboot @running; deploy-books",
    (
        "open-books; add-job sync; break-job sync; rm-job export; rollback-books;"
        " add-job prepare; !reboot"
    ),
    (
        "first-deploy-awaited !reboot @migrating; deploy-migration !power @migrating;"
        " deploy-migration; rollback shop"
    ),
)
SHAPES = (
    "crm-broken-build front; crm-broken-migration tally; crm-unhealthy sender; crm-rename front",
    "crm-profile debug; crm-rename tally; crm-rollback; crm-failing-rollback; crm-drop debug",
    "crm-unpruned-drop tally; crm-stop tally; crm-leave tally; crm-only-rename sender",
    "crm-rename sender !power @stopping; crm-rename tally !manager @migrating",
    "; ".join(QUEUES[:3]),
    "; ".join(QUEUES[3:]),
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
    code += "import tests.sequences.operations, tests.sequences.records"
    subprocess.run([sys.executable, "-c", code], cwd=ROOT, check=True)


def test_sample():
    assert_clean(itertools.starmap(plans.replay, SAMPLE.items()))


@pytest.mark.parametrize("part", range(PARTS))
def test_enumeration(part):
    assert_clean(plans.enumeration(OTHER_CASES)[part::PARTS])


@pytest.mark.parametrize("disk", plans.DISKS)
def test_power_cuts(disk):
    assert_clean(plans.power_cuts(disk, OTHER_CASES))


def test_job_enumeration():
    assert_clean(plans.enumeration(JOB_CASES))


def test_job_power_cuts():
    assert_clean(plans.power_cuts(plans.DISKS[0], JOB_CASES))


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


def test_jobs():
    assert_clean(map(plans.replay, JOBS))


def test_shapes():
    assert_clean(plans.replay(f"crm-open; {steps}") for steps in SHAPES)


def test_shape_enumeration():
    assert_clean(plans.enumeration("^crm"))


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
        ("0.8.0", "ext4-lost", "create bot; crm-open", "started before its migration"),
    ],
    ids=[
        *("doubled-program", "no-rollback-after-reboot", "silent-power-cut", "emptied-file"),
        *("release-before-last", "empty-rollback", "worker-before-migration"),
    ],
)
def test_known_fault_is_detected(release, disk, steps, violation):
    assert_detected(release, disk, steps, violation)


@pytest.mark.parametrize(
    ("steps", "violation"),
    [
        ("open-books; run-job billing !power @running", "an interrupted run was repeated"),
        ("first-deploy-awaited !power @migrating", "an interrupted run was repeated"),
        ("open-books; failing-job billing", "a job ran more often than its policy allows"),
        ("open-books; unschedule billing", "a job ran without a cause"),
        ("open-books; change-cache cache", "a job ran without a cause"),
        ("first-deploy; deploy-migration; rollback shop", "a job ran without a cause"),
    ],
    ids=[
        *("interrupted-run", "interrupted-migration", "endless-retries"),
        *("removed-schedule", "changed-dependency", "migration-in-rollback"),
    ],
)
def test_ledger_detects_known_fault(steps, violation):
    assert_detected("0.8.0", "ext4-lost", steps, violation)


def assert_detected(release, disk, steps, violation):
    runner = Runner(release=release, timeout=60, keeps_failed_hosts=False)
    (failure,) = runner.run([plans.replay(steps, disk)])
    assert violation in failure.splitlines()[0]
    assert failure.endswith(f"--replay '{steps}' --disk {disk} --release {release}")
