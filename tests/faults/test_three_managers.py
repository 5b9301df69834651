"""Run the commands in docs/operations/high-availability.md on three hosts.

The hosts are network namespaces, which needs root. One after the other is killed, stopped or cut
off, while clients create, change and remove services and configs; in the end every call's answer is
held against the rules. A failure names the seed that chose the faults. To go on for an hour:

    SWARMD_KILLING_SECONDS=3600 deploy/test tests/faults/test_three_managers.py -k every_few_seconds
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
from tests.integration.test_autolock import WRONG_KEY
from tests.support.cluster import wait
from tests.support.doc_page import DocPage, Operator
from tests.support.fault_injector import FaultInjector
from tests.support.networks import Lan, lan
from tests.support.quorum import (
    FAILOVER_SECONDS,
    Managers,
    get_node,
    host_pids,
    signal_all,
    skip_reason,
    wait_quorum_error,
)
from tests.support.registers import Services
from tests.support.shop import SHOP

PAGE = DocPage(
    "operations/high-availability.md", "operations/upgrading.md", "operations/security.md"
)
ELSEWHERE = {"swarmctl node inspect"}
"""Commands of which the page only says that they are there; other tests type them."""
KILLING_SECONDS = float(os.environ.get("SWARMD_KILLING_SECONDS", "25"))
_AT_ONCE_SECONDS = 60.0  # of history that is checked as one
_TASKS = 6
_versions = itertools.count(1)
_numbers = itertools.count(11)  # of hosts, in their network

pytestmark = [pytest.mark.faults, pytest.mark.timeout(600)]


class Three(Managers):
    """`net` connects them; `service` is one that nobody touches."""

    net: Lan
    nodes: list[Operator]

    def listed(self) -> list[str]:
        """The lines of `swarmctl node ls`, by the first of them."""
        return self.nodes[0].ctl("node", "ls").stdout.splitlines()[1:]

    def other_services(self) -> set[str]:
        found = self.nodes[0].call("ListServices", api.ListServicesRequest()).services
        return {one.id for one in found} - {self.service}

    def remove_other_services(self) -> None:
        for one in self.other_services():
            self.nodes[0].remove_service(one)


@pytest.fixture(scope="module")
def formed() -> Iterator[Three]:
    if skip_reason():
        pytest.skip(skip_reason())
    with (
        lan() as net,
        Operator(net.host(), "one", PAGE) as one,
        Operator(net.host(), "two", PAGE) as two,
        Operator(net.host(), "three", PAGE) as three,
    ):
        managers = Three([one, two, three])
        managers.net = net
        form(one, two, three)
        managers.wait_healthy()
        managers.service = one.create_service("sleep", "10000", replicas=_TASKS)
        one.wait_running(managers.service, _TASKS)
        yield managers


def form(one: Operator, two: Operator, three: Operator) -> None:
    """The others both at once."""
    one.run_documented("swarmd start --advertise-remote-api 10.0.0.1:4242")
    shown = one.run_documented("swarmctl cluster inspect default").stdout
    token = re.search(r"Manager *: (SWMTKN-1-\S+)", shown)
    assert token is not None, shown
    for node in (one, two, three):
        (node.root / "token").write_text(token[1])
    words = (
        "swarmd start --advertise-remote-api 10.0.0.2:4242 "
        "--join-addr 10.0.0.1:4242 --join-token-file token"
    )
    with ThreadPoolExecutor() as pool:
        second = pool.submit(two.run_documented, words)
        pool.submit(three.run_documented, words, **{"10.0.0.2": "10.0.0.3"}).result()
        second.result()


@pytest.fixture
def managers(formed: Three) -> Iterator[Three]:
    """Whole before the test, and whole again after it, with as many tasks, and no other service."""
    formed.wait_healthy()
    yield formed
    formed.wait_healthy()
    formed.remove_other_services()
    formed.nodes[0].wait_running(formed.service, _TASKS)


@pytest.fixture
def patient(managers: Three) -> Iterator[Three]:
    """A node may be away for a minute, as on a busy machine, until its tasks are given up."""
    managers.nodes[0].set_heartbeat_period(20)
    yield managers
    managers.wait_healthy()
    managers.nodes[0].set_heartbeat_period(5)


def test_every_command_on_the_page_is_typed_here() -> None:
    source = re.sub(r'"\n\s+"', "", Path(__file__).read_text())
    assert set() == {one for one in PAGE.commands - ELSEWHERE if f'"{one}"' not in source}


def test_three_managers_are_listed_and_one_of_them_leads(managers: Three) -> None:
    for node in managers.nodes:
        found = [
            line.split() for line in node.run_documented("swarmctl node ls").stdout.splitlines()[1:]
        ]
        assert 3 == len(found)
        assert ["Leader", "Reachable", "Reachable"] == sorted(line[-2] for line in found)


def test_each_says_how_it_is(managers: Three) -> None:
    for node in managers.nodes:
        _, *facts = quorum_line(node.run_documented("swarmd status").stdout)
        facts = [one for one in facts if not one.startswith("etcd alarms")]  # of a busy machine
        assert ["etcd disk", "etcd memory", "lag"] == sorted(
            re.sub(r" [\d.]+( [KM]iB)?$", "", one) for one in facts
        )

    def parts() -> list[str]:
        return sorted(quorum_line(node.swarmd("status").stdout)[0] for node in managers.nodes)

    # They are asked one after the other, and the lead may move meanwhile.
    wait(lambda: ["follows", "follows", "leads"] == parts(), "one that leads")


def quorum_line(shown: str) -> list[str]:
    (line,) = re.findall(r"^quorum +(.*)$", shown, re.MULTILINE)
    return str(line).split("; ")


@pytest.mark.usefixtures("patient")
@pytest.mark.timeout(600 + 4 * KILLING_SECONDS)
def test_any_one_machine_is_killed_every_few_seconds(managers: Three) -> None:
    seed = random.randrange(1_000_000)
    killing = FaultInjector(managers, managers.net, managers.service, random.Random(seed))
    left = KILLING_SECONDS
    try:
        while left > 0:
            with managers.load(2) as configs, managers.load(2, registers=Services()) as services:
                killing.run(min(left, _AT_ONCE_SECONDS))
            configs.check()
            assert configs.longest_gap() < FAILOVER_SECONDS
            check_services(managers, services.check())
            left -= _AT_ONCE_SECONDS
    except BaseException as error:
        error.add_note("\n".join([f"seed {seed}", *killing.events]))
        raise


def test_a_shop_and_its_nightly_job_go_on_through_kills(managers: Three, tmp_path: Path) -> None:
    """Nothing runs before what it waits for, no night comes twice, and there is always a next."""
    first, file, nights = managers.nodes[0], tmp_path / "shop.yml", tmp_path / "nights"
    tmp_path.chmod(0o777)
    file.write_text(SHOP.replace("MARKS", str(tmp_path)))
    deployed = first.ctl("stack", "deploy", "-c", str(file), "shop")
    assert 0 == deployed.returncode, deployed.stderr
    for seed in range(2):
        FaultInjector(managers, managers.net, managers.service, random.Random(seed)).run(8)
        seen = len(nights.read_text().split()) if nights.exists() else 0
        wait(lambda seen=seen: len(nights.read_text().split()) > seen + 1, "two nights more")
    times = [int(one) for one in nights.read_text().split()]
    assert len(times) == len(set(times))
    assert ["done"] == (tmp_path / "migrated").read_text().split()
    again = first.ctl("stack", "deploy", "-c", str(file), "shop")  # waits until all is as asked
    assert 0 == again.returncode, again.stderr


def check_services(managers: Three, services: dict[str, api.Service]) -> None:
    """Each of these has exactly the tasks it asks for, no other service is there; then none is."""
    assert managers.other_services() == {one.id for one in services.values()}
    wait(lambda: is_as_asked(managers, services.values()), "exactly the tasks that were asked for")
    managers.remove_other_services()


def is_as_asked(managers: Three, services: Iterable[api.Service]) -> bool:
    """By the managers' word, and by the processes that live."""
    state = api.TaskState.RUNNING
    wanted = [
        task
        for task in managers.nodes[0].tasks()
        if task.status.state == task.desired_state == state
    ]
    alive = set().union(*(node.task_processes().values() for node in managers.nodes))
    return {task.id for task in wanted} == alive and all(
        [list(one.spec.task.container.env)] * one.spec.replicated.replicas
        == [list(task.spec.container.env) for task in wanted if task.service_id == one.id]
        for one in services
    )


@pytest.mark.usefixtures("patient")
def test_they_are_upgraded_one_after_the_other_under_load(managers: Three) -> None:
    version, one = f"9.{next(_versions)}.0", managers.nodes[0]
    before = one.running(managers.service)
    with managers.load(2) as configs, managers.load(1, registers=Services()) as services:
        for node in (*managers.followers, managers.leader):
            node.install(version)
            node.types("swarmd restart")
            managers.wait_healthy()
            wait(lambda node=node: has_version(managers, node, version), "the new version")
            configs.wait_written(20)
            services.wait_written(2)
    configs.check()
    assert configs.longest_gap() < FAILOVER_SECONDS
    check_services(managers, services.check())
    assert before == one.running(managers.service)


def has_version(managers: Three, node: Operator, version: str) -> bool:
    return [version] == [line.split()[-1] for line in managers.listed() if node.id in line]


def test_a_host_is_taken_away(managers: Three) -> None:
    one, _, three = managers.nodes
    gone = three.id
    three.run_documented("swarmd leave")
    join(three, one)
    wait(
        lambda: [gone, "three", "Down"] in [line.split()[:3] for line in managers.listed()], "Down"
    )
    one.run_documented("swarmctl node rm NODE", NODE=gone)
    assert 3 == len(managers.listed())


def test_a_lost_manager_is_forgotten(managers: Three) -> None:
    one, _, three = managers.nodes
    three.kill_all()
    shutil.rmtree(three.state_dir)
    one.run_documented("swarmctl node demote NODE", NODE="three")
    one.run_documented("swarmctl node rm --force NODE", NODE="three")
    assert 2 == len(managers.listed())
    join(three, one)


def join(node: Operator, other: Operator) -> None:
    """On a host that is of no cluster."""
    words = "swarmd join --join-addr 10.0.0.1:4242 --join-token-file token"
    node.run_documented(words, **{"10.0.0.1:4242": other.address})


def test_a_manager_comes_back_with_another_address(managers: Three) -> None:
    three = managers.nodes[2]
    three.run_documented("swarmd stop")
    three.change_address(next(_numbers))
    three.run_documented("swarmd start")
    managers.wait_healthy()
    wait(lambda: all(three.address in addresses(node) for node in managers.nodes), "known to all")


def addresses(node: Operator) -> str:
    return (node.state_dir / "etcd/quorum.json").read_text()


@pytest.mark.usefixtures("patient")
def test_all_addresses_change_at_once(managers: Three) -> None:
    before = managers.nodes[0].running(managers.service)
    for node in managers.nodes:
        node.run_documented("swarmd stop")
        node.change_address(next(_numbers))
    one, two, three = managers.nodes
    words = "swarmd start --join-addr 10.0.0.2:4242"
    ways = [(one, two.address), (two, three.address), (three, one.address)]
    with ThreadPoolExecutor() as pool:
        starts = [
            pool.submit(node.run_documented, words, **{"10.0.0.2:4242": at}) for node, at in ways
        ]
        for start in starts:
            start.result()
    managers.wait_healthy()
    assert before == one.running(managers.service)


def test_damaged_data_of_etcd_is_named_with_the_way_out(managers: Three) -> None:
    one, _, three = managers.nodes
    old = three.id
    three.run_documented("swarmd stop")
    (log,) = (three.state_dir / "etcd/data/member/wal").glob("0000*.wal")
    sound = log.read_bytes()
    written = sound.rstrip(b"\0")
    log.write_bytes(written[:100] + bytes(len(written) - 200) + written[-100:])
    refused = three.run_documented("swarmd start", status=1)
    assert str(three.state_dir / "etcd/data") in refused.stderr
    assert "swarmd leave --force" in refused.stderr
    assert "must be demoted" in one.ctl("node", "rm", "--force", old).stderr
    one.run_documented("swarmctl node demote OLD", OLD=old)
    wait(lambda: get_node(one, old).role == api.NodeRole.WORKER, "demoted")
    one.run_documented("swarmctl node rm --force OLD", OLD=old)
    log.write_bytes(sound)  # who was removed stays out, sound or not
    refused = three.run_documented("swarmd start", status=1)
    assert f"node {old}" in refused.stderr
    assert "swarmd leave --force" in refused.stderr
    three.run_documented("swarmd leave --force")
    join(three, one)
    managers.wait_healthy()
    assert 3 == len(managers.listed())


@pytest.mark.usefixtures("patient")
def test_each_locked_manager_is_unlocked_after_a_start(managers: Three) -> None:
    one = managers.nodes[0]
    before = one.running(managers.service)
    shown = one.run_documented("swarmctl cluster update --autolock").stdout
    key = re.search(r"SWMKEY-1-\S+", shown)
    assert key is not None, shown
    sealed = [StateDir(node.state_dir).node_key for node in managers.nodes]
    wait(lambda: all(is_encrypted(path) for path in sealed), "sealed everywhere")
    for node in managers.nodes:
        node.run_documented("swarmd stop")
    for node in managers.nodes:
        assert "locked" in node.run_documented("swarmd start").stdout
        assert "locked" in node.run_documented("swarmd status", status=4).stdout
    assert "locked: unlock it with `swarmd unlock`" in one.ctl("node", "ls").stderr
    wrong = one.run_documented("swarmd unlock", stdin=f"{WRONG_KEY}\n", status=1)
    assert "wrong unlock key" in wrong.stderr
    one.run_documented("swarmd unlock", stdin=f"{key[0]}\n")
    said = wait_quorum_error(one)
    assert "2 of the 3 managers cannot be reached" in said
    assert [True, True] == [f"at {node.address}" in said for node in managers.others(one)]
    assert "unlock those that are locked" in said
    for node in managers.others(one):
        node.run_documented("swarmd unlock", stdin=f"{key[0]}\n")
    managers.wait_healthy()
    assert [] == [node for node in managers.nodes if key[0] in node.log]
    assert before == one.running(managers.service)
    one.run_documented("swarmctl cluster update --no-autolock")
    wait(lambda: not any(is_encrypted(path) for path in sealed), "open everywhere")


def test_one_goes_on_alone_with_all_that_it_acknowledged(managers: Three) -> None:
    one, two, three = managers.nodes
    lost = f"{three.id} at {three.address}"
    with managers.load(6) as load:
        three.kill_all()  # from here on the two others need each other for every write
        load.wait_written(20)
        two.kill_all()
        wait(lambda: 4 == one.swarmd("status").returncode, "no quorum")
        assert "no quorum" in one.run_documented("swarmctl node ls", status=1).stderr
        one.run_documented("swarmd stop")
        one.run_documented("swarmd start --force-new-cluster")
        load.wait_written()
    load.check()
    shown = one.run_documented("swarmd status").stdout
    assert "forced to go on without" in shown
    assert lost in shown
    assert "others' nodes are workers" in one.log
    one.wait_running(managers.service, _TASKS)

    two.spawn()
    wait(lambda: two.is_ready() and two.report["role"] == "worker", "back as a worker")
    one.run_documented("swarmctl node promote NODE", NODE="two")
    one.run_documented("swarmctl node rm --force NODE", NODE="three")
    three.run_documented("swarmd leave --force")
    join(three, one)
    managers.wait_healthy()
    signal_all(host_pids(one), signal.SIGKILL)  # started with that option again: it does no more
