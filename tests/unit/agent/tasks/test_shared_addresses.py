"""Which addresses of an old task affect a new one, and when a held socket is closed."""

import pytest

from swarmd import api
from swarmd.rules.lifecycle.health_checks import PACKET_MARK
from tests.support.objects import builders
from workers.agent.executors.supervisor.messages import HeldSocket
from workers.agent.networks.isolation.private_tasks import OUTBOUND_MARK
from workers.agent.tasks import shared_addresses
from workers.agent.tasks.probes.ownership import Listeners
from workers.agent.tasks.socket_retention import LINGER_SECONDS, SocketRetention

State = api.TaskState
AUTO_PORT = 20000


def task(command="server", check="", **labels):
    container = builders.container(command=command.split())
    container.healthcheck.test.extend(["CMD-SHELL", check] if check else [])
    labels = {f"swarmd.{name.replace('_', '-')}": text for name, text in labels.items()}
    return builders.task(builders.service("web", labels=labels, container_spec=container))


def listeners(*addresses):
    ports = {address: "127.0.0.1" for address in addresses if isinstance(address, int)}
    return Listeners(ports, frozenset(addresses) - ports.keys(), frozenset({4711}))


@pytest.mark.parametrize(
    ("new", "old", "addresses", "is_contested"),
    [
        (task("server unix:/run/a"), task("server unix:/run/a"), ["/run/a"], True),
        (task(), task(), ["/run/a"], True),
        (task(private_network="true"), task(), ["/run/a"], True),
        (task("server /run/a"), task(), ["/run/a", AUTO_PORT], True),
        (task("server /tmp/x.123456/conf"), task(), ["/tmp/x.123456/a"], True),
        (task("server /run/a.2"), task("server /run/a"), ["/run/a"], False),
        (task(socket="/run/a"), task(socket="/run/a"), ["/run/a"], False),
        (task(socket="/run/b"), task(), ["/run/control"], False),
        (task(), task(), ["/run/control", AUTO_PORT], False),
        (task(), task(), ["/tmp/.java_pid4711"], False),
        (task(), task(), ["/tmp/pymp-3k1x_9qa/listener-0a8b2c7d"], False),
    ],
)
def test_contested_path(new, old, addresses, is_contested):
    path = shared_addresses.contested_path(new, old, listeners(*addresses), AUTO_PORT)
    assert (addresses[0] if is_contested else "") == path


@pytest.mark.parametrize(
    ("new", "old", "own", "missing"),
    [
        (task(), [80], [], [80]),
        (task(), [80, 81], [80], [81]),
        (task(), [80], [80], []),
        (task(), [80], [81], []),
        (task(check="curl localhost:80"), [80], [81], [80]),
        (task(), [AUTO_PORT], [], []),
        (task(), [AUTO_PORT, 9100, 9101], [AUTO_PORT + 1], []),
        (task(socket="127.0.0.1:80"), [80], [], []),
        (task(private_network="true"), [80], [], []),
    ],
)
def test_missing_ports(new, old, own, missing):
    ports = shared_addresses.fixed_ports(new, task(), listeners(*old), AUTO_PORT)
    assert missing == shared_addresses.missing_ports(new, ports, listeners(*own), AUTO_PORT + 1)


@pytest.mark.parametrize(
    ("desired", "has_exited", "closed_after"),
    [
        (State.READY, False, None),
        (State.RUNNING, True, None),
        (State.REMOVE, False, None),
        (State.SHUTDOWN, True, LINGER_SECONDS),
        (State.REMOVE, True, 0),
    ],
)
def test_socket_outlasts_a_task_that_may_be_replaced(desired, has_exited, closed_after):
    retention, held, user = SocketRetention(), [HeldSocket("web", "/a")], task(socket="/a")
    user.desired_state = desired
    times = (now for now in range(60) if retention.due(held, [(user, has_exited)], now))
    assert closed_after == next(times, None)


def test_health_checks_are_not_masqueraded():
    assert PACKET_MARK != OUTBOUND_MARK
