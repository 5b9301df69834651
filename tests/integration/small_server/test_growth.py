"""Nothing on a node grows with the number of tasks that it has run."""

import json
import os
import re
import shutil
from collections import Counter
from pathlib import Path

import psutil
import pytest

from swarmd.state.state_dir import StateDir
from tests.integration.networks.cluster import sh
from tests.support.network.networks import NetNode, lan
from tests.support.nodes import census
from tests.support.nodes.cluster import wait
from tests.support.nodes.exec_client import run_ctl
from tests.support.nodes.sandbox import Service, ctl, visible_directory
from tests.support.servers.docker_engine import IMAGE, docker_daemon
from workers.agent.executors.supervisor.credentials import CredentialStore

ROUNDS = 4
KINDS = {
    "plain": "host",
    "secret": "--secret=token --secret-env=TOKEN=token --config=settings host",
    "sandbox": "--sandbox --user=nobody --restart-memory=1g host",
    "limited": "--limit-memory=64m --limit-pids=50 host",
    "network": "--network=back host",
    "private": "--network=back --private-network host",
    "checked": "--health-cmd=true --health-interval=100ms host",
    "leased": "--node-loss=at-most-one host",
    "logged": "--log-opt=max-size=10k --runtime-directory={root.name}-{name} host",
    "data": "--data-directory host",
    "artifact": "--artifact={root}/app --artifact-setup=true host",
    "socket": "--socket={root}/{name}.sock host",
    "port": "--auto-port --publish=target=80,protocol=udp host",
    "container": f"--network=back --secret=token --stop-signal=KILL {IMAGE}",
}
JOBS = {
    "job": "--mode=replicated-job --sandbox --secret=token --network=back host echo done",
    "scheduled": "--mode=replicated-job --schedule=@yearly host echo done",
}
BOUNDED = re.compile(
    r"""manager:\ (
        History | _Entry                        # up to MAX_HISTORY_CHANGES
        | JournalPage | PageIndex | _Usage      # up to the journal's MAX_TOTAL_BYTES
        | Table | Index | SortedList            # hold those pages; other objects count by class
        | NodeInfo.failures | GroupKey | \(library\)\ deque  # for FAILURE_WINDOW_SECONDS
        | _Search.released                      # up to the size of the subnet
        | Deployment                            # up to 200
        | Deadlines                             # until they are due
        | \w+\.\w+\.(events|_)                  # a watcher's last batch, whose size varies
    )\b""",
    re.VERBOSE,
)


@pytest.fixture
def node():
    with visible_directory() as root, docker_daemon() as docker, lan() as net:
        engines = ("--engine-addr=supervisor://", f"--engine-addr={docker.address}")
        node = NetNode(net.host(str(docker._holder.pid)), "--networks=auto", *engines)
        node.state_dir = root / "state"
        node.environment["PYTHONPATH"] = str(node.root)
        shutil.copy(census.__file__, node.root / "sitecustomize.py")
        (root / "app").mkdir()
        (root / "app/file").touch()
        with node:
            node.start()
            yield node


def create(node, name: str, arguments: str) -> None:
    text = f"-d --name={name} --log-retention=1ms --restart-delay=1ms {arguments}"
    ctl(node, "service", "create", *text.format(root=node.state_dir.parent, name=name).split())


def run_round(node, number: int) -> None:
    """Replace a task of each permanent service, and run each kind as a new service."""
    names = [f"{kind}{number}" for kind in KINDS]
    for name, arguments in zip(names, KINDS.values(), strict=True):
        create(node, name, f"{arguments} sleep 1d")
    for command in "/missing", "false":
        failing = Service(
            node,
            "--restart-condition=none",
            "--log-retention=1ms",
            "--sandbox",
            "--secret=token",
            command=[command],
        )
        failing.final_status()
        node.remove_service(failing.id, settle=False)
    create(node, f"cron{number}", JOBS["scheduled"])
    for kind in KINDS:
        ctl(node, "service", "update", "-d", "--force", "--update-monitor=1ms", kind)
    node.settled()
    before = node.wait_running("", 2 * len(KINDS))
    ctl(node, "service", "signal", "KILL", *KINDS, *names)
    node.wait_running("", 2 * len(KINDS), exclude=before)
    for job in (*JOBS, f"cron{number}"):
        ctl(node, "service", "run", job)
    for flags in (), ("--one-off",):
        assert 0 == run_ctl(node, "exec", *flags, "sandbox", "true").returncode
    ctl(node, "service", "logs", "job")
    ctl(node, "status")
    ctl(node, "service", "rm", *names, f"cron{number}")
    node.settled()
    wait(lambda: not node.ctl("data", "rm", f"data{number}.1", node.id).returncode, "no data")


def measure(node) -> Counter:
    counts, state = Counter(), StateDir(node.state_dir)
    pids = {name: node.worker_pid(name) for name in ("manager", "agent", "names")}
    for name, pid in (pids | {"parent": node.pid, "supervisord": node.supervisord_pid()}).items():
        (result := node.root / f"{pid}.json").unlink(missing_ok=True)
        os.kill(pid, census.SIGNAL)
        wait(result.exists, f"the objects of {name}")
        objects = json.loads(result.read_text()) | {"descriptors": psutil.Process(pid).num_fds()}
        counts.update({f"{name}: {key}": value for key, value in objects.items()})
    runtime = {state.volatile.root, CredentialStore(state.root).directory("task").parent}
    for root in (node.state_dir.parent, *runtime, *node.cgroups()):
        for directory, directories, files in os.walk(root):
            top = Path(root, *Path(directory).relative_to(root).parts[:3])
            counts[re.sub(r"\w{25,}|\d+", "*", str(top))] += len(directories) + len(files)
    for command in ("nft list ruleset", "ip -o link", "ip -o address", "ip route show table all"):
        counts[command] = len(re.split("[,\n]", sh(node.host, command)))
    counts["processes"] = len(node.processes())
    return counts


def run_batch(node, batch: int) -> Counter:
    """Return the lowest of several counts, because the node cleans up in the background."""
    for number in range(batch * ROUNDS, (batch + 1) * ROUNDS):
        run_round(node, number)
    return measure(node) & measure(node) & measure(node)


def grown(before: Counter, after: Counter) -> set[str]:
    """Find growth by one in each round, or for a library's objects, by one for each kind."""
    return {
        key
        for key, growth in (after - before).items()
        if growth >= ROUNDS * (len(KINDS) if census.LIBRARY in key else 1)
        and not BOUNDED.match(key)
    }


@pytest.mark.timeout(600)
def test_twice_as_many_tasks_leave_nothing_more(node):
    ctl(node, "cluster", "update", "default", "--taskhistory=1")
    ctl(node, "network", "create", "--driver=overlay", "back")
    for kind, name in ("secret", "token"), ("config", "settings"):
        assert 0 == run_ctl(node, kind, "create", name, "-", stdin=b"text").returncode
    for name, arguments in KINDS.items():
        create(node, name, f"{arguments} sleep 1d")
    for name, arguments in JOBS.items():
        create(node, name, arguments)
    first, second = run_batch(node, 0), run_batch(node, 1)
    if leaks := grown(first, second):  # A cache that has just been filled does not grow again.
        third = run_batch(node, 2)
        leaks &= grown(second, third)
        assert {} == {key: (first[key], second[key], third[key]) for key in sorted(leaks)}
    assert not any(process["restarts"] for process in node.report["processes"])
