"""No missing or damaged file of the Docker executor or of networking stops the agent."""

from collections.abc import Callable
from pathlib import Path
from random import Random

import pytest

from swarmd import api
from swarmd.api.protos.discovery_pb2 import FollowResponse, FoundNode
from swarmd.rules.scheduling.node_problems import ProblemKind
from swarmd.state import cache_files
from swarmd.state.state_dir import StateDir
from tests.fakes.clock import FakeClock
from workers.agent.common.problems import Problems
from workers.agent.executors.choose import choose_engines
from workers.agent.executors.docker import ownership
from workers.agent.networks.discovery import Discovery
from workers.agent.networks.host import NetworkHost
from workers.agent.networks.isolation.forwarding import Forwarding
from workers.agent.networks.overlay.driver import OverlayDriver
from workers.agent.networks.overlay.encryption import Encryption
from workers.agent.networks.routing import Routing
from workers.names.setup import load_snapshot

ENGINE = "unix:///nonexistent/docker.sock"
FILES = ("containers-of", "containers-of.copy", "containers-at", "containers-abandoned")
FILES += ("engines-seen.json", "discovery", "attachments", "forwarding")
DAMAGE: dict[str, Callable[[Path], object]] = {
    "missing": lambda path: path.unlink(missing_ok=True),
    "empty": lambda path: path.write_bytes(b""),
    "zeros": lambda path: path.write_bytes(bytes(4096)),
    "random": lambda path: path.write_bytes(Random(1).randbytes(4096)),
    "other JSON": lambda path: path.write_text(f'{{"{ENGINE}": [1]}}'),
}


@pytest.fixture
def state_dir(tmp_path) -> StateDir:
    directory = StateDir(tmp_path)
    directory.make()
    choose_engines([ENGINE], directory, FakeClock(), Random(0))
    return directory


@pytest.mark.parametrize("damage", DAMAGE)
@pytest.mark.parametrize("name", FILES)
def test_components_start_and_keep_their_identity(state_dir, name, damage):
    owner, clock, problems = ownership.read_owner(state_dir), FakeClock(), Problems()
    DAMAGE[damage](state_dir.tasks_db.with_name(name))
    assert "supervisor" in choose_engines([], state_dir, clock, Random(1)).names
    choose_engines([ENGINE], state_dir, clock, Random(1), problems=problems)
    assert owner == state_dir.container_owner.read_text()
    assert ENGINE in ownership.engines(state_dir)
    assert {} == problems.current
    routing = Routing("n1", Discovery(clock, Random(0)), state_dir, NetworkHost(), clock)
    assert not routing.view.value.is_known
    encryption = Encryption("n1", state_dir.wireguard_key)
    driver = OverlayDriver(
        "n1",
        routing.view,
        state_dir.attachments,
        clock,
        host=NetworkHost(),
        encryption=encryption,
        problems=problems,
    )
    assert "n1" == driver.node.id
    assert FollowResponse() == load_snapshot(state_dir).discovery
    assert "lo" not in Forwarding(state_dir.attachments.parent).interfaces()


def test_loss_of_both_owner_files_is_reported(state_dir):
    for path in state_dir.container_owner.parent.glob("containers-of*"):
        path.write_bytes(b"\xff")
    problems = Problems()
    assert ownership.ensure_owner(state_dir, Random(1), problems) == ownership.read_owner(state_dir)
    assert [ProblemKind.STATE] == list(problems.current)


def test_changed_bit_or_truncation_never_yields_other_records():
    message = FollowResponse(nodes=[FoundNode(id="n1", addresses={"net": "10.0.0.2"})])
    data = cache_files.encode(message)
    variants = [data[:length] for length in range(len(data))]
    variants += [
        (int.from_bytes(data) ^ 1 << bit).to_bytes(len(data)) for bit in range(8 * len(data))
    ]
    for variant in variants:
        loaded = cache_files.load(FollowResponse, Path("file"), lambda data=variant: data)
        assert loaded is None or list(loaded.nodes) in ([], list(message.nodes))


def test_cache_files_are_compatible_with_earlier_releases():
    node = api.Node(id="n1")
    assert node == cache_files.load(api.Node, Path("file"), node.SerializeToString)
    assert "n1" == api.Node.FromString(cache_files.encode(node)).id
