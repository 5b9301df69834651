"""What could not be reported at the time is reported afterwards, with its own time."""

import os
import re
import signal
import time
from datetime import datetime

import pytest

from tests.fakes.running_node import freeze
from tests.support.nodes.cluster import RealNode, wait
from tests.support.servers.webhook import webhook
from tests.support.versions.start_methods import copies, start_program, wait_replaced

pytestmark = [pytest.mark.faults, pytest.mark.timeout(240)]


@pytest.fixture
def receiver():
    with webhook() as server:
        yield server


@pytest.fixture
def node(receiver):
    with RealNode("--engine-addr=supervisor://") as node:
        node.environment["TZ"] = "UTC"
        node.start()
        flags = (f"--alert-webhook=http://{receiver.address}/", "--alert-interval=1s")
        node.ctl("cluster", "update", *flags).check_returncode()
        yield node


def event_age(node, name, event, now):
    """Return how long before `now` the last such row of `explain` is dated."""

    def find():
        return re.findall(rf"(\d\d):(\d\d):(\d\d) +{event}", node.swarmd("explain", name).stdout)

    wait(find, f"the event {event}")
    hours, minutes, seconds = map(int, find()[-1])
    return (int(now) - (3600 * hours + 60 * minutes + seconds) + 43200) % 86400 - 43200


def let_time_pass(since):
    """Make the time of an event differ from that of its discovery."""
    wait(lambda: time.time() > since + 4, "four seconds")


def test_loss_of_supervisord_is_one_alert_and_a_restart(node, receiver):
    old = [start_program(node, name) for name in ("bot", "mailer")]
    began, pid = time.time(), node.supervisord_pid()
    os.kill(pid, signal.SIGKILL)
    wait(lambda: node.swarmd("status").returncode == 3, "the end of the node")
    let_time_pass(ended := time.time())
    node.start()
    wait_replaced(node, "bot", old)
    wait(lambda: "node.outage" in receiver.events(), "the alert", 60)
    (alert,) = (alert for alert in receiver.accepted if alert["event"] == "node.outage")
    found = re.search("lost its supervisord; last known alive at (.*); (.*)", alert["text"])
    assert began - 61 < datetime.fromisoformat(found[1]).timestamp() <= ended
    assert found[2] == "this stopped 2 programs: bot, mailer"
    assert event_age(node, "bot", "lost .*its supervisord went down", ended) >= 0
    assert "1 restart" in node.swarmd("status", "bot").stdout


def test_exit_while_the_node_is_stopped_has_its_own_time(node, receiver):
    pid = start_program(node, "bot")
    node.swarmd("stop").check_returncode()
    os.kill(pid, signal.SIGKILL)
    let_time_pass(killed_at := time.time())
    node.start()
    wait(lambda: receiver.events("bot") == ["service.exited"], "the alert")
    assert abs(event_age(node, "bot", "crashed", killed_at)) <= 1


def test_exit_without_a_manager_is_reported_with_its_cause(node, receiver):
    pid = start_program(node, "bot")
    parent, manager = node.pid, node.worker_pid("manager")
    freeze(parent)  # It would replace the manager.
    freeze(manager)
    try:
        os.kill(pid, signal.SIGKILL)
        killed_at = time.time()
        wait_replaced(node, "bot", [pid])
        let_time_pass(killed_at)
        os.kill(manager, signal.SIGKILL)
    finally:
        os.kill(parent, signal.SIGCONT)
    wait(lambda: receiver.events("bot") == ["service.exited"], "the alert", 60)
    assert "while swarmd could not report it" in receiver.accepted[-1]["text"]
    assert abs(event_age(node, "bot", "crashed .*exit 137", killed_at)) <= 1


@pytest.mark.parametrize("stops_node_first", [False, True])
def test_planned_stop_is_no_outage(node, receiver, stops_node_first):
    start_program(node, "bot")
    if stops_node_first:
        node.swarmd("stop").check_returncode()
    node.swarmd("stop", "--tasks").check_returncode()
    node.start()
    wait(lambda: copies(node, "bot"), "the program")
    event_age(node, "bot", "stopped .*its server was shut down", time.time())
    wait(lambda: "bot: running" in node.swarmd("status", "bot").stdout, "its state")
    assert "restart" not in node.swarmd("status", "bot").stdout
    assert "pending" not in node.swarmd("explain", "bot").stdout
    assert '"outages": []' in (node.state_dir / "worker/outages-v1.json").read_text()
    assert "critical" not in [alert["severity"] for alert in receiver.accepted]
