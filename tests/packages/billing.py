"""On Debian 13, no reboot or power cut makes a billing job start twice for one due time.

The job logs to a ledger outside the server's disks, and writes to PostgreSQL. Its daily schedule is
moved to a few seconds ahead for each fault. With a short period, a repeated run would look like the
run of a due time that has passed during the boot.

Set BILLING_SEED for other moments. A seed fixes the delays, but not the server's speed.
"""

import json
import math
import os
import random
import re
import subprocess
import time
from datetime import datetime
from pathlib import Path

import pytest

from tests.support.faults import power
from tests.support.nodes.cluster import wait

pytestmark = pytest.mark.timeout(1800)

SEED = int(os.environ.get("BILLING_SEED", "1"))
CUSTOMERS = 10
COMPOSE = """
services:
  billing:
    image: host
    command: sh /srv/bill
    deploy: {mode: replicated-job}
    x-swarmd: {schedule: %S %M %H * * *}
"""
JOB = f"""
log() {{ echo "$(date +%s.%N) $1" >>/srv/ledger/runs; }}
log start
until pg_isready -q; do sleep 0.1; done
for customer in $(seq {CUSTOMERS}); do
  psql -qc "INSERT INTO charges VALUES ($customer)" || {{ log error; exit 1; }}
  sleep 0.2
done
log end
"""
INSTALL = """
    apt update; apt install postgresql /srv/dist/swarmd_*.deb
    su - postgres -c 'createuser root; createdb --owner root root'
    psql -c 'CREATE TABLE charges (customer int, at timestamptz DEFAULT now())'
    systemctl enable swarmd; swarmd start
    swarmctl cluster update --alert-command 'cat >>/srv/ledger/alerts'
    mkdir /srv/shop /srv/ledger
"""
RUN_ROW = re.compile(r"\d\d +schedule(?: \(.*?\))? +\S+ +\S+ +\S+ +(\w+)")
# The event that each fault follows, and the range of its delay in seconds.
MOMENTS = {
    "before the due time": ("due", -1.0, 0.0),
    "around the start": ("due", 0.0, 0.15),
    "at the first instruction": ("start", 0.0, 0.02),
    "during the run": ("start", 0.2, 2.0),
    "at the exit": ("end", 0.0, 0.05),
    "after the result": ("result", 0.0, 0.5),
}
FAULTS = [
    *((fault, moment) for fault in ("reboot", "power cut") for moment in MOMENTS),
    *(("power cut", "around the start"),) * 3,
    ("power cut", "at the first instruction"),
    ("power cut", "during the run"),
    ("reboot", "during the run"),
    ("two power cuts", "before the due time"),
    ("two power cuts", "during the run"),
]


class Shop:
    def __init__(self, cloud, ledger: Path):
        self._cloud = cloud
        self.ledger = ledger
        self.due_times = []
        self.server = cloud.add_server("shop", "10.0.0.1", disk="xfs-lost")
        (ledger / "runs").touch()
        (ledger / "alerts").touch()
        (self.server.tree / "srv/bill").write_text(JOB)
        self.server.check(f"install -d -m 700 /var/lib/swarmd/log; {INSTALL}")
        cloud.power_off(self.server)
        subprocess.run(
            ["sync", "-f", self.server.tree, self.server.tree / "var/lib/swarmd"], check=True
        )
        self.power_on()

    def power_on(self, *, wait=True):
        subprocess.run(
            ["mount", "--bind", self.ledger, self.server.tree / "srv/ledger"], check=True
        )
        self._cloud.power_on(self.server, wait=wait)

    def schedule(self):
        """Deploy a due time that is still ahead afterwards."""
        for lead in (4, 8, 16, 32):
            due = math.ceil(time.time() + lead)
            self.due_times.append(due)
            compose = self.server.check(f"date -d @{due} +'{COMPOSE}'")
            (self.server.tree / "srv/shop/compose.yml").write_text(compose)
            self.server.check("cd /srv/shop; swarmd deploy")
            if time.time() < due:
                return
            wait(lambda: self._update_status().get("state") != "UPDATING", "an idle job", 60)
        pytest.fail("each deployment has ended after its due time")

    def wait_for(self, event):
        """Return the time of an event of the current due time. That of `due` may be ahead."""
        if event == "due":
            return self.due_times[-1]
        if event == "result":
            self.server.wait("swarmctl service ls", 120)
            wait(self._has_result, "the result of the run", 120)
        else:
            wait(lambda: event in self.events(), f"the {event} of the run", 60)
        return time.time()

    def events(self):
        """Return what the job has logged since the current due time."""
        return self.by_due_time((self.ledger / "runs").read_text())[self.due_times[-1]]

    def charges(self):
        self.server.wait("pg_isready", 120)
        query = "SELECT extract(epoch FROM at), customer FROM charges ORDER BY at"
        return self.by_due_time(self.server.check(f"psql -AtF ' ' -c '{query}'"))

    def by_due_time(self, lines):
        """Group lines with a time and a word by the last due time before them."""
        groups = {due: [] for due in self.due_times}
        for moment, word in map(str.split, lines.splitlines()):
            groups[max(due for due in groups if due <= float(moment))].append(word)
        return groups

    def outcomes(self):
        """Return the outcome of each run that `swarmd explain` lists."""
        return RUN_ROW.findall(self.server.check("swarmd explain billing"))

    def _has_result(self):
        status = self._update_status()
        started_at = datetime.fromisoformat(status.get("started_at", "1970-01-01T00:00:00Z"))
        return started_at.timestamp() >= self.due_times[-1] and status["state"] != "UPDATING"

    def _update_status(self):
        report = self.server.check("swarmctl explain --format json shop_billing")
        return json.loads(report)["service"].get("update_status", {})


@pytest.fixture(scope="module")
def layered():
    if reason := power.unmet_requirement():
        pytest.skip(reason)
    return True


def inject(cloud, shop, fault, rng):
    if fault == "reboot":
        shop.server.run("reboot")
        cloud.finish_reboot(shop.server)
        return
    cloud.cut_power(shop.server)
    if fault == "two power cuts":  # The second one hits the recovery from the first.
        shop.power_on(wait=False)
        shop.server.wait("pgrep -f 'workers[.]agent'", 120)
        time.sleep(rng.uniform(0.0, 2.0))
        cloud.cut_power(shop.server)
    shop.power_on()


def check_starts(shop):
    """No due time has two starts, or two charges for one customer."""
    charges, everyone = shop.charges(), [str(number + 1) for number in range(CUSTOMERS)]
    for due, events in shop.by_due_time((shop.ledger / "runs").read_text()).items():
        assert events.count("start") <= 1, f"the run of {due} has started twice"
        assert charges[due] == everyone[: len(charges[due])]
        assert "start" in events or not charges[due]
        assert "end" not in events or charges[due] == everyone


def check_status(shop, outcome):
    if outcome == "succeeded":
        shop.server.wait("swarmd status --check", 60)
        return
    status, output = shop.server.run("swarmd status --check")
    assert (bool(status), outcome in output) == (True, True), output


def possible_outcomes(events, event):
    if event == "result":
        return {"succeeded"}
    if "end" in events:  # The fault can precede the exit, or its record.
        return {"succeeded", "interrupted"}
    if "error" in events:  # A shutdown can stop PostgreSQL first.
        return {"failed", "interrupted"}
    return {"interrupted"}


def test_job_never_starts_twice_for_one_due_time(cloud, tmp_path):
    rng, shop, history = random.Random(SEED), Shop(cloud, tmp_path), []
    for fault, moment in rng.sample(FAULTS, len(FAULTS)):
        event, *delays = MOMENTS[moment]
        delay = rng.uniform(*delays)
        shop.schedule()
        time.sleep(max(0.0, shop.wait_for(event) + delay - time.time()))
        inject(cloud, shop, fault, rng)
        shop.wait_for("result")

        check_starts(shop)
        *earlier, outcome = shop.outcomes()
        print(f"{fault} {moment} ({delay:+.3f} s): {shop.events()}, {outcome}")  # noqa: T201
        assert outcome in possible_outcomes(shop.events(), event)
        assert earlier.count("interrupted") == history.count("interrupted")
        check_status(shop, outcome)
        history.append(outcome)
    assert "interrupted" in history
    assert "interrupted" in (shop.ledger / "alerts").read_text()

    # Neither a reboot nor a deployment ends the problem. The next successful run does.
    shop.schedule()
    shop.wait_for("start")
    inject(cloud, shop, "power cut", rng)
    shop.wait_for("result")
    inject(cloud, shop, "reboot", rng)
    shop.wait_for("result")
    check_status(shop, "interrupted")
    shop.server.check("cd /srv/shop; swarmd deploy")
    check_status(shop, "interrupted")
    shop.schedule()
    shop.wait_for("result")
    assert shop.events() == ["start", "end"]
    check_status(shop, "succeeded")
    check_starts(shop)
