"""Run the commands in docs/cluster/failures.md on three hosts.

The hosts are network namespaces, which requires root. They are killed, suspended or partitioned one
at a time while clients modify services and configs, and the call history is checked for
linearizability. A failure reports the random seed. To inject faults for an hour:

    SWARMD_KILLING_SECONDS=3600 deploy/test tests/faults/test_three_managers.py -k random_faults
"""

import itertools
import os
import random
import re
import shutil
import signal
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from swarmd import api
from swarmd.security.key_file import is_encrypted
from swarmd.state.state_dir import StateDir
from tests.support.apps.shop import SHOP
from tests.support.consistency.fault_injector import FaultInjector
from tests.support.consistency.quorum import (
    WRONG_KEY,
    Managers,
    get_node,
    host_pids,
    signal_all,
    skip_reason,
    wait_quorum_error,
)
from tests.support.consistency.registers import Services
from tests.support.manual.doc_page import DocPage, Operator
from tests.support.network.networks import Lan, lan
from tests.support.nodes.cluster import wait

PAGE = DocPage(
    "cluster/failures.md", "cluster/maintenance.md", "cluster/certificates.md", "server/upgrade.md"
)
TESTED_ELSEWHERE = {
    "swarmctl cluster resume",
    "swarmctl cluster update",
    "swarmctl cluster update --heartbeatperiod 10s",
    "swarmctl node inspect",
    "swarmctl node retire NODE",
    *PAGE.blocks("Add managers")[0].splitlines(),
}
"""Commands that other tests run."""
KILLING_SECONDS = float(os.environ.get("SWARMD_KILLING_SECONDS", "25"))
_ROUND_SECONDS = 60.0  # the history is checked after each round
_TASKS = 6
_versions = itertools.count(1)
_host_numbers = itertools.count(11)  # last octet of new addresses

pytestmark = [pytest.mark.faults, pytest.mark.timeout(600)]


class DocumentedCluster(Managers):
    """Three managers controlled through documented commands, and their network."""

    net: Lan
    nodes: list[Operator]

    def node_rows(self) -> list[str]:
        """Return the rows of `swarmctl node ls` on the first manager."""
        return self.nodes[0].ctl("node", "ls").stdout.splitlines()[1:]

    def other_services(self) -> set[str]:
        services = self.nodes[0].call("ListServices", api.ListServicesRequest()).services
        return {service.id for service in services} - {self.service}

    def remove_other_services(self) -> None:
        for service in self.other_services():
            self.nodes[0].remove_service(service)


@pytest.fixture(scope="module")
def cluster() -> Iterator[DocumentedCluster]:
    if skip_reason():
        pytest.skip(skip_reason())
    with (
        lan() as net,
        Operator(net.host(), "one", PAGE) as one,
        Operator(net.host(), "two", PAGE) as two,
        Operator(net.host(), "three", PAGE) as three,
    ):
        managers = DocumentedCluster([one, two, three])
        managers.net = net
        form(one, two, three)
        managers.wait_healthy()
        managers.service = one.create_service("sleep", "10000", replicas=_TASKS)
        one.wait_running(managers.service, _TASKS)
        yield managers


def form(one: Operator, two: Operator, three: Operator) -> None:
    """Start the first manager and join the other two concurrently."""
    one.run_documented("swarmd start --advertise-remote-api 10.0.0.1:4242")
    token = one.run_documented("swarmctl cluster join-token -q manager").stdout
    for node in (one, two, three):
        (node.root / "token").write_text(token)
    command = (
        "swarmd start --advertise-remote-api 10.0.0.2:4242 "
        "--join-addr 10.0.0.1:4242 --join-token-file token"
    )
    with ThreadPoolExecutor() as pool:
        second = pool.submit(two.run_documented, command)
        pool.submit(three.run_documented, command, **{"10.0.0.2": "10.0.0.3"}).result()
        second.result()


@pytest.fixture
def managers(cluster: DocumentedCluster) -> Iterator[DocumentedCluster]:
    """Provide a healthy cluster, and restore its managers and services after the test."""
    cluster.wait_healthy()
    yield cluster
    cluster.wait_healthy()
    cluster.remove_other_services()
    cluster.nodes[0].wait_running(cluster.service, _TASKS)


@pytest.fixture
def slow_heartbeats(managers: DocumentedCluster) -> Iterator[DocumentedCluster]:
    """Let a node be offline for a minute before its tasks are rescheduled."""
    managers.nodes[0].set_heartbeat_period(20)
    yield managers
    managers.wait_healthy()
    managers.nodes[0].set_heartbeat_period(5)


def test_every_documented_command_is_covered() -> None:
    source = re.sub(r'"\n\s+"', "", Path(__file__).read_text())
    assert set() == {
        command for command in PAGE.commands - TESTED_ELSEWHERE if f'"{command}"' not in source
    }


def test_node_ls_shows_one_leader_and_two_followers(managers: DocumentedCluster) -> None:
    for node in managers.nodes:
        rows = [
            line.split() for line in node.run_documented("swarmctl node ls").stdout.splitlines()[1:]
        ]
        assert 3 == len(rows)
        assert ["Leader", "Reachable", "Reachable"] == sorted(line[-2] for line in rows)


def test_status_shows_quorum_details(managers: DocumentedCluster) -> None:
    for node in managers.nodes:
        _, *details = quorum_line(node.run_documented("swarmd status --all").stdout)
        # A busy machine can trigger alarms.
        details = [detail for detail in details if not detail.startswith("etcd alarms")]
        assert ["etcd disk", "etcd memory", "lag"] == sorted(
            re.sub(r" [\d.]+( [KM]iB)?$", "", detail) for detail in details
        )

    def roles() -> list[str]:
        return sorted(
            quorum_line(node.swarmd("status", "--all").stdout)[0] for node in managers.nodes
        )

    # Leadership can change between the status calls.
    wait(lambda: ["etcd follower", "etcd follower", "etcd leader"] == roles(), "exactly one leader")


def quorum_line(output: str) -> list[str]:
    (line,) = re.findall(r"^quorum +(.*)$", output, re.MULTILINE)
    return str(line).split("; ")


@pytest.mark.usefixtures("slow_heartbeats")
@pytest.mark.timeout(600 + 4 * KILLING_SECONDS)
def test_cluster_stays_consistent_under_random_faults(managers: DocumentedCluster) -> None:
    injector = FaultInjector(managers, managers.net, managers.service, random.Random(0))
    remaining = KILLING_SECONDS
    try:
        while remaining > 0:
            with managers.load(2) as configs, managers.load(2, registers=Services()) as services:
                injector.run(min(remaining, _ROUND_SECONDS))
            configs.check()
            check_services(managers, services.check())
            remaining -= _ROUND_SECONDS
    except BaseException as error:
        error.add_note("\n".join(injector.events))
        raise


@pytest.mark.usefixtures("slow_heartbeats")
def test_dependencies_and_schedules_survive_faults(
    managers: DocumentedCluster, tmp_path: Path
) -> None:
    """Check that dependencies start in order and that the job keeps running, once per tick."""
    first, file, runs = managers.nodes[0], tmp_path / "shop.yml", tmp_path / "nights"
    tmp_path.chmod(0o777)
    stack = SHOP.replace("image: host", "image: host\n    user: root")
    file.write_text(stack.replace("MARKS", str(tmp_path)))
    deployed = first.ctl("stack", "deploy", "-c", str(file), "shop")
    assert 0 == deployed.returncode, deployed.stderr
    for seed in range(2):
        FaultInjector(managers, managers.net, managers.service, random.Random(seed)).run(8)
        seen = len(runs.read_text().split()) if runs.exists() else 0
        wait(lambda seen=seen: len(runs.read_text().split()) > seen + 1, "two more runs")
    times = [int(line) for line in runs.read_text().split()]
    assert len(times) == len(set(times))
    assert ["done"] == (tmp_path / "migrated").read_text().split()
    again = first.ctl("stack", "deploy", "-c", str(file), "shop")  # waits for convergence
    assert 0 == again.returncode, again.stderr


def check_services(managers: DocumentedCluster, services: dict[str, api.Service]) -> None:
    """Check that exactly these services exist and converge, then remove them."""
    assert managers.other_services() == {service.id for service in services.values()}
    wait(lambda: is_converged(managers, services.values()), "convergence")
    managers.remove_other_services()


def is_converged(managers: DocumentedCluster, services: Iterable[api.Service]) -> bool:
    """Return whether the reported tasks match both the specs and the live processes."""
    state = api.TaskState.RUNNING
    running = [
        task
        for task in managers.nodes[0].tasks()
        if task.status.state == task.desired_state == state
    ]
    alive = set().union(*(node.task_processes().values() for node in managers.nodes))
    return {task.id for task in running} == alive and all(
        [list(service.spec.task.container.env)] * service.spec.replicated.replicas
        == [list(task.spec.container.env) for task in running if task.service_id == service.id]
        for service in services
    )


@pytest.mark.usefixtures("slow_heartbeats")
def test_rolling_upgrade_under_load(managers: DocumentedCluster) -> None:
    version, one = f"9.{next(_versions)}.0", managers.nodes[0]
    before = one.running(managers.service)
    with managers.load(2) as configs, managers.load(1, registers=Services()) as services:
        for node in (*managers.followers, managers.leader):
            node.install(version)
            node.run_documented("swarmd restart")
            managers.wait_healthy()
            wait(lambda node=node: has_version(managers, node, version), "the new version")
            configs.wait_written(20)
            services.wait_written(2)
    configs.check()
    check_services(managers, services.check())
    assert before == one.running(managers.service)


def has_version(managers: DocumentedCluster, node: Operator, version: str) -> bool:
    return any({node.id, version} <= set(line.split()) for line in managers.node_rows())


def test_manager_leaves_and_is_removed(managers: DocumentedCluster) -> None:
    one, _, three = managers.nodes
    removed_id = three.id
    three.run_documented("swarmd leave")
    join(three, one)
    wait(
        lambda: (
            [removed_id, "three", "Down"] in [line.split()[:3] for line in managers.node_rows()]
        ),
        "Down",
    )
    one.run_documented("swarmctl node rm NODE", NODE=removed_id)
    assert 3 == len(managers.node_rows())


def test_lost_manager_is_removed(managers: DocumentedCluster) -> None:
    one, _, three = managers.nodes
    flags = ("--name=db", "--data-directory", "--constraint=node.hostname==three")
    db = one.ctl("service", "create", *flags, "--update-monitor=1ms", "host", "sleep", "999")
    (task_id,) = one.running(db.stdout.split()[0])
    three.kill_all()
    wait(lambda: "unreachable" in one.ctl("node", "ls").stdout.lower(), "the loss of three")
    one.run_documented("swarmctl node demote NODE", NODE="three")
    one.run_documented("swarmctl node rm --force NODE", NODE="three")
    assert 0 == one.ctl("service", "rm", "db").returncode

    three.spawn()  # The host was not lost after all.
    wait(lambda: any(three.state_dir.glob("worker/removed-*")), "the refusal")
    wait(lambda: task_id not in three.task_processes().values(), "the stop of the database")
    three.kill_all()
    shutil.rmtree(three.state_dir)
    assert 2 == len(managers.node_rows())
    join(three, one)


def join(node: Operator, other: Operator) -> None:
    """Join a host that is not in any cluster."""
    command = "swarmd join --join-addr 10.0.0.1:4242 --join-token-file token"
    node.run_documented(command, **{"10.0.0.1:4242": other.address})


def test_manager_rejoins_with_new_address(managers: DocumentedCluster) -> None:
    three = managers.nodes[2]
    three.run_documented("swarmd stop")
    three.change_address(next(_host_numbers))
    three.run_documented("swarmd start")
    managers.wait_healthy()
    wait(
        lambda: all(three.address in addresses(node) for node in managers.nodes),
        "the new address on every manager",
    )


def addresses(node: Operator) -> str:
    return (node.state_dir / "etcd/quorum.json").read_text()


@pytest.mark.usefixtures("slow_heartbeats")
def test_all_addresses_change_at_once(managers: DocumentedCluster) -> None:
    before = managers.nodes[0].running(managers.service)
    for node in managers.nodes:
        node.run_documented("swarmd stop")
        node.change_address(next(_host_numbers))
    one, two, three = managers.nodes
    command = "swarmd start --join-addr 10.0.0.2:4242"
    joins = [(one, two.address), (two, three.address), (three, one.address)]
    with ThreadPoolExecutor() as pool:
        starts = [
            pool.submit(node.run_documented, command, **{"10.0.0.2:4242": address})
            for node, address in joins
        ]
        for start in starts:
            start.result()
    managers.wait_healthy()
    assert before == one.running(managers.service)


def test_damaged_etcd_data_is_reported_with_recovery_steps(managers: DocumentedCluster) -> None:
    one, _, three = managers.nodes
    old = three.id
    three.run_documented("swarmd stop")
    (log,) = (three.state_dir / "etcd/data/member/wal").glob("0000*.wal")
    original = log.read_bytes()
    written = original.rstrip(b"\0")
    log.write_bytes(written[:100] + bytes(len(written) - 200) + written[-100:])
    refused = three.run_documented("swarmd start", status=1)
    assert str(three.state_dir / "etcd/data") in refused.stderr
    assert "swarmd leave --force" in refused.stderr
    assert "must be demoted" in one.ctl("node", "rm", "--force", old).stderr
    one.run_documented("swarmctl node demote OLD", OLD=old)
    wait(lambda: get_node(one, old).role == api.NodeRole.WORKER, "demoted")
    one.run_documented("swarmctl node rm --force OLD", OLD=old)
    log.write_bytes(original)  # a removed member is rejected even with intact data
    refused = three.run_documented("swarmd start", status=1)
    assert f"node {old}" in refused.stderr
    assert "swarmd leave --force" in refused.stderr
    three.run_documented("swarmd leave --force")
    join(three, one)
    managers.wait_healthy()
    assert 3 == len(managers.node_rows())


@pytest.mark.usefixtures("slow_heartbeats")
def test_autolocked_managers_require_unlock_after_restart(managers: DocumentedCluster) -> None:
    one = managers.nodes[0]
    before = one.running(managers.service)
    output = one.run_documented("swarmctl cluster update --autolock").stdout
    key = re.search(r"SWMKEY-1-\S+", output)
    assert key is not None, output
    key_paths = [StateDir(node.state_dir).node_key for node in managers.nodes]
    wait(lambda: all(is_encrypted(path) for path in key_paths), "encrypted keys")
    for node in managers.nodes:
        node.run_documented("swarmd stop")
    for node in managers.nodes:
        assert "locked" in node.run_documented("swarmd start").stdout
        assert "locked" in node.run_documented("swarmd status", status=4).stdout
    assert "locked: unlock it with `swarmd unlock`" in one.ctl("node", "ls").stderr
    wrong = one.run_documented("swarmd unlock", stdin=f"{WRONG_KEY}\n", status=1)
    assert "wrong unlock key" in wrong.stderr
    one.run_documented("swarmd unlock", stdin=f"{key[0]}\n")
    message = wait_quorum_error(one)
    assert "2 of the 3 managers cannot be reached" in message
    for node in managers.others(one):
        assert f"at {node.address}" in message
    assert "Start or unlock the missing managers" in message
    for node in managers.others(one):
        node.run_documented("swarmd unlock", stdin=f"{key[0]}\n")
    managers.wait_healthy()
    assert [] == [node for node in managers.nodes if key[0] in node.log]
    assert before == one.running(managers.service)
    one.run_documented("swarmctl cluster update --no-autolock")
    wait(lambda: not any(is_encrypted(path) for path in key_paths), "unencrypted keys")


def test_force_new_cluster_keeps_acknowledged_writes(managers: DocumentedCluster) -> None:
    one, two, three = managers.nodes
    lost = f"{three.id} at {three.address}"
    with managers.load(6) as load:
        three.kill_all()  # every write now requires both remaining managers
        load.wait_written(20)
        two.kill_all()
        wait(lambda: 4 == one.swarmd("status").returncode, "no quorum")
        wait_quorum_error(one)  # a leader serves reads until its lease expires
        assert "no quorum" in one.run_documented("swarmctl node ls", status=1).stderr
        one.run_documented("swarmd stop")
        one.run_documented("swarmd start --force-new-cluster")
        load.wait_written()
    load.check()
    wait(lambda: 0 == one.swarmd("status").returncode, "the next report of the quorum")
    output = one.run_documented("swarmd status --all").stdout
    assert "forced new cluster without" in output
    assert lost in output
    assert "the others were demoted to workers" in one.log
    # The tasks of the lost managers are listed as running until those nodes are down.
    wait(lambda: _TASKS == len(one.task_processes()), "all tasks on the survivor", 120)
    one.wait_running(managers.service, _TASKS)

    two.spawn()
    wait(lambda: two.is_ready() and two.report["role"] == "worker", "back as a worker")
    one.run_documented("swarmctl node promote NODE", NODE="two")
    one.run_documented("swarmctl node rm --force NODE", NODE="three")
    three.run_documented("swarmd leave --force")
    join(three, one)
    managers.wait_healthy()
    signal_all(host_pids(one), signal.SIGKILL)  # the option must have no effect on a restart
