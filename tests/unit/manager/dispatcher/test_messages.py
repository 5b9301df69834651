"""What Docker Engines read unchecked is in every message, whatever the store has."""

from types import SimpleNamespace

from swarmd import api
from swarmd.security.identity import WORKER, Caller
from tests.support import builders
from workers.manager.dispatcher.assignments import AssignmentSet
from workers.manager.dispatcher.messages import prepare_task, session_message
from workers.manager.log_broker.subscriptions import Subscription

BARE = api.NetworkAttachment(network=api.Network(id="i"))


def is_whole(attachment: api.NetworkAttachment) -> bool:
    network = attachment.network
    return bool(network.driver_state.name) and network.ipam.HasField("driver")


def test_a_tasks_networks_have_drivers():
    task = builders.task(node_id="n", state=api.TaskState.ASSIGNED, networks=[BARE, {}])
    view = SimpleNamespace(tasks={task.id: task}, secrets={}, configs={}, volumes={})
    (change,) = AssignmentSet("n").update(view, [task.id])
    assert [True, True] == [is_whole(one) for one in change.assignment.task.networks]
    assert BARE == task.networks[0], "what is stored stays as it is"


def test_a_task_of_another_runtime_has_a_payload():
    task = builders.task(spec=api.TaskSpec(generic=api.GenericRuntimeSpec(kind="plugin")))
    assert prepare_task(task).spec.generic.HasField("payload")


def test_a_nodes_own_networks_have_drivers():
    node = builders.node(attachments=[BARE], attachment=BARE)
    nodes = SimpleNamespace(get=lambda _: node, find=lambda _: [])
    view = SimpleNamespace(clusters=SimpleNamespace(find=list), nodes=nodes)
    told = session_message(view, Caller(node.id, WORKER, "c", "", local=False), "s", "m", 0).node
    assert [True, True] == [is_whole(one) for one in (*told.attachments, told.attachment)]


def test_a_volume_has_a_driver_and_an_access_mode():
    published = api.VolumePublishStatus(node_id="n", state=api.VolumePublishStatus.State.PUBLISHED)
    volume = api.Volume(id="v", publish_status=[published])
    view = SimpleNamespace(tasks={}, secrets={}, configs={}, volumes={"v": volume})
    (change,) = AssignmentSet("n").update(view, ["v"])
    told = change.assignment.volume
    assert (True, True) == (told.HasField("driver"), told.HasField("access_mode"))


def test_who_asks_for_logs_without_options_asks_with_the_usual_ones():
    request = api.SubscribeLogsRequest(selector=api.LogSelector(service_ids=["s"]))
    asked = Subscription("id", request.selector, request.options).message("n")
    assert (True, True) == (asked.HasField("selector"), asked.HasField("options"))
