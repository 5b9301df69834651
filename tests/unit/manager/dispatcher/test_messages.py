"""Tests that messages contain the fields that Docker Engine reads without a nil check."""

from types import SimpleNamespace

from swarmd import api
from swarmd.security.identity import WORKER, Caller
from tests.support.objects import builders
from workers.manager.dispatcher.assignments import AssignmentSet
from workers.manager.dispatcher.messages import prepare_task, session_message
from workers.manager.relays.log_broker.subscriptions import Subscription

BARE = api.NetworkAttachment(network=api.Network(id="i"))


def is_complete(attachment: api.NetworkAttachment) -> bool:
    network = attachment.network
    return bool(network.driver_state.name) and network.ipam.HasField("driver")


def test_task_networks_have_drivers():
    task = builders.task(node_id="n", state=api.TaskState.ASSIGNED, networks=[BARE, {}])
    view = SimpleNamespace(tasks={task.id: task}, secrets={}, configs={}, volumes={})
    (change,) = AssignmentSet("n").update(view, [task.id])
    assert [True, True] == [
        is_complete(attachment) for attachment in change.assignment.task.networks
    ]
    assert BARE == task.networks[0], "the stored task must not be modified"


def test_generic_task_has_payload():
    task = builders.task(spec=api.TaskSpec(generic=api.GenericRuntimeSpec(kind="plugin")))
    assert prepare_task(task).spec.generic.HasField("payload")


def test_node_networks_have_drivers():
    node = builders.node(attachments=[BARE], attachment=BARE)
    nodes = SimpleNamespace(get=lambda _: node, find=lambda _: [])
    view = SimpleNamespace(clusters=SimpleNamespace(find=list), nodes=nodes)
    sent = session_message(view, Caller(node.id, WORKER, "c", "", local=False), "s", "m", 0).node
    assert [True, True] == [
        is_complete(attachment) for attachment in (*sent.attachments, sent.attachment)
    ]


def test_volume_has_driver_and_access_mode():
    published = api.VolumePublishStatus(node_id="n", state=api.VolumePublishStatus.State.PUBLISHED)
    volume = api.Volume(id="v", publish_status=[published])
    view = SimpleNamespace(tasks={}, secrets={}, configs={}, volumes={"v": volume})
    (change,) = AssignmentSet("n").update(view, ["v"])
    sent = change.assignment.volume
    assert (True, True) == (sent.HasField("driver"), sent.HasField("access_mode"))


def test_log_subscription_has_default_options():
    request = api.SubscribeLogsRequest(selector=api.LogSelector(service_ids=["s"]))
    message = Subscription("id", request.selector, request.options, 0.0).message("n")
    assert (True, True) == (message.HasField("selector"), message.HasField("options"))
