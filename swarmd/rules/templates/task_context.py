"""The data that a task's templates can use: its service, its node, and the task itself."""

from typing import Final

from swarmd import api
from swarmd.api import images, tasks
from swarmd.api.networks import is_ingress
from swarmd.rules.templates.values import Struct

_SERVICE: Final = "struct { ID string; Name string; Labels map[string]string }"
_NODE: Final = "struct { ID string; Hostname string; Platform template.Platform }"
_TASK: Final = "struct { ID string; Name string; Slot string }"
_PROCESS: Final = "struct { ID string; Name string; Slot string; Port string; Address string }"


def context(task: api.Task, node: api.Node, port: int = 0) -> Struct:
    """Build the template context for a task.

    Fields that the node does not report are empty, and the slot of a global task is its node ID. A
    host process also gets its dynamically assigned port and its overlay network address.
    """
    service = task.service_annotations
    labels = dict(service.labels)
    slot = str(task.slot) if task.slot else task.node_id
    fields = {
        "Service": Struct(
            _SERVICE, {"ID": task.service_id, "Name": service.name, "Labels": labels}
        ),
        "Node": _node_struct(task.node_id, node.description),
        "Task": _task_struct(task, slot, port),
    }
    return Struct("*template.Context", fields)


def _task_struct(task: api.Task, slot: str, port: int) -> Struct:
    fields = {"ID": task.id, "Name": tasks.name(task), "Slot": slot}
    if not images.is_host(task.spec.container.image):
        return Struct(_TASK, fields)
    addresses = (
        attachment.addresses[0]
        for attachment in task.networks
        if attachment.addresses and not is_ingress(attachment.network)
    )
    address = next(addresses, "").partition("/")[0]
    return Struct(_PROCESS, fields | {"Port": str(port or ""), "Address": address})


def _node_struct(node_id: str, description: api.NodeDescription) -> Struct:
    platform = {"Architecture": description.platform.architecture, "OS": description.platform.os}
    return Struct(
        _NODE,
        {
            "ID": node_id,
            "Hostname": description.hostname,
            "Platform": Struct("template.Platform", platform),
        },
    )
