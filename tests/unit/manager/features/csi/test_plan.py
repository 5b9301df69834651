"""Property tests for volume planning with moving tasks, removed nodes and lost responses."""

from hypothesis import given, settings
from hypothesis import strategies as st

from swarmd import api
from tests.unit.manager.features.csi.cluster import Scope, Sharing, State, task, volume
from workers.manager.features.csi import outcomes, plan
from workers.manager.features.csi.plan import Action

NODES = ("n1", "n2", "n3")


class Model:
    """A stored volume and the nodes on which it is actually attached and mounted."""

    def __init__(self, scope: int) -> None:
        self.volume = volume(access_mode={"scope": scope, "sharing": Sharing.ALL, "mount": {}})
        self.nodes = set(NODES)
        self.needed: set[str] = set()
        self.exists = False
        self.attached: set[str] = set()
        self.mounted: set[str] = set()

    def settle(self) -> bool:
        """Update the publish statuses and return whether they changed."""
        before = list(self.volume.publish_status)
        statuses = plan.publish_statuses(self.volume, self.needed, self.nodes.__contains__)
        outcomes.set_statuses(self.volume, statuses)
        return before != statuses

    def act(self, *, response_lost: bool = False) -> bool:
        """Execute the first pending call and return whether there was one."""
        steps = plan.steps(self.volume)
        if not steps:
            return False
        step = steps[0]
        match step.action:
            case Action.CREATE:
                self.exists = True
                if not response_lost:
                    outcomes.mark_created(self.volume, api.VolumeInfo(volume_id="disk"))
            case Action.PUBLISH:
                self.attached.add(step.node_id)
                if not response_lost:
                    outcomes.mark_published(self.volume, step.node_id, {})
            case Action.UNPUBLISH:
                assert step.node_id not in self.mounted, "detached while still mounted"
                self.attached.discard(step.node_id)
                if not response_lost:
                    outcomes.mark_unpublished(self.volume, step.node_id)
            case Action.DELETE:
                raise AssertionError("unexpected deletion")
        return True

    def run_agents(self) -> bool:
        """Mount and unmount as agents would, and return whether anything changed."""
        before = (set(self.mounted), self.volume.SerializeToString(deterministic=True))
        for status in self.volume.publish_status:
            if status.node_id in self.nodes and status.state == State.PUBLISHED:
                self.mounted.add(status.node_id)
            elif status.node_id in self.nodes and status.state == State.PENDING_NODE_UNPUBLISH:
                self.mounted.discard(status.node_id)
                status.state = State.PENDING_UNPUBLISH
        return before != (self.mounted, self.volume.SerializeToString(deterministic=True))

    def move(self, node_id: str) -> None:
        """Add or remove a task on the node, respecting single-node scope like the scheduler."""
        if node_id in self.needed:
            self.needed.discard(node_id)
        elif node_id in self.nodes:
            is_single = self.volume.spec.access_mode.scope == Scope.SINGLE_NODE
            self.needed = {node_id} if is_single else self.needed | {node_id}

    def remove_node(self, node_id: str) -> None:
        self.nodes.discard(node_id)
        self.needed.discard(node_id)
        self.mounted.discard(node_id)


MOVES = st.tuples(
    st.sampled_from(["settle", "act", "lost response", "agents", "move", "lose"]),
    st.sampled_from(NODES),
)


@settings(max_examples=200)
@given(st.sampled_from([Scope.SINGLE_NODE, Scope.MULTI_NODE]), st.lists(MOVES, max_size=40))
def test_plan_converges_and_never_attaches_single_node_volume_twice(
    scope: int, moves: list[tuple[str, str]]
) -> None:
    model = Model(scope)
    for move, node_id in moves:
        match move:
            case "settle":
                model.settle()
            case "act":
                model.act()
            case "lost response":
                model.act(response_lost=True)
            case "agents":
                model.run_agents()
            case "move":
                model.move(node_id)
            case "lose":
                model.remove_node(node_id)
        assert scope == Scope.MULTI_NODE or len(model.attached) <= 1
    rounds = 0
    while any([model.settle(), model.act(), model.run_agents()]):
        rounds += 1
        assert rounds < 50, "the plan did not converge"
        assert scope == Scope.MULTI_NODE or len(model.attached) <= 1
    assert model.exists
    assert {(x.node_id, x.state) for x in model.volume.publish_status} == {
        (node_id, State.PUBLISHED) for node_id in model.needed
    }
    assert model.needed == model.attached == model.mounted


def test_only_active_tasks_need_volume() -> None:
    data = volume()
    states = api.TaskState
    in_use = {
        state: bool(plan.nodes_in_use([task(data, state=state)]))
        for state in (states.PENDING, states.ASSIGNED, states.RUNNING, states.COMPLETE)
    }
    expected = {
        states.PENDING: False,
        states.ASSIGNED: True,
        states.RUNNING: True,
        states.COMPLETE: False,
    }
    assert expected == in_use
