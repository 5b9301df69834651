"""Build valid API objects for tests. Any message field can be passed by keyword.

service(name="web", replicas=2)             generates an ID, and a name if it is omitted
task(service=web, slot=1, node_id="n1")     copies the service's spec and annotations
node(labels={"zone": "a"}, spec={...})      a keyword replaces the entire field
"""

import itertools
from collections.abc import Mapping, Sequence
from random import Random
from typing import Any, Final, TypeVar

from google.protobuf.message import Message

from swarmd import api
from swarmd.api import times
from swarmd.common import ids

_M = TypeVar("_M", bound=Message)
_rng: Final = Random(0)
_counter: Final = itertools.count(1)
GIB: Final = 1 << 30
NANO: Final = 1_000_000_000


def new_id() -> str:
    """Return the next object ID from a deterministic sequence."""
    return ids.new_id(_rng)


def annotations(kind: str, name: str | None, labels: Mapping[str, str] | None) -> api.Annotations:
    return api.Annotations(name=name or f"{kind}-{next(_counter)}", labels=dict(labels or {}))


def container(
    image: str = "host", command: Sequence[str] = ("sleep", "60"), **fields: Any
) -> api.ContainerSpec:
    return api.ContainerSpec(image=image, command=command, **fields)


def quick_restart() -> api.RestartPolicy:
    """Return a policy that always restarts, with a delay of 0.1 s."""
    policy = api.RestartPolicy(condition=api.RestartPolicy.RestartCondition.ANY)
    policy.delay.FromMilliseconds(100)
    return policy


def service(
    name: str | None = None,
    *,
    replicas: int | None = 1,
    labels: Mapping[str, str] | None = None,
    container_spec: api.ContainerSpec | None = None,
    task_spec: api.TaskSpec | None = None,
    **fields: Any,
) -> api.Service:
    """Build a replicated service, or a global service if `replicas` is None."""
    if replicas is None:
        mode: dict[str, Any] = {"global": api.GlobalService()}
    else:
        mode = {"replicated": api.ReplicatedService(replicas=replicas)}
    spec = api.ServiceSpec(
        annotations=annotations("service", name, labels),
        task=task_spec or api.TaskSpec(container=container_spec or container()),
        **mode,
    )
    return _replace_fields(
        api.Service(id=new_id(), spec=spec, spec_version=api.Version(index=1)), fields
    )


def task(
    service: api.Service | None = None,
    *,
    state: api.TaskState.ValueType = api.TaskState.NEW,
    desired_state: api.TaskState.ValueType = api.TaskState.RUNNING,
    **fields: Any,
) -> api.Task:
    """Build a task, optionally as a replica of `service`."""
    message = api.Task(
        id=new_id(),
        spec=api.TaskSpec(container=container()),
        status=api.TaskStatus(state=state, message="created"),
        desired_state=desired_state,
        slot=1,
    )
    if service is not None:
        message.service_id = service.id
        message.spec.CopyFrom(service.spec.task)
        message.service_annotations.CopyFrom(service.spec.annotations)
        message.spec_version.CopyFrom(service.spec_version)
    return _replace_fields(message, fields)


def node(
    name: str | None = None,
    *,
    role: api.NodeRole.ValueType = api.NodeRole.WORKER,
    state: api.NodeStatus.State.ValueType = api.NodeStatus.State.READY,
    availability: api.NodeSpec.Availability.ValueType = api.NodeSpec.Availability.ACTIVE,
    labels: Mapping[str, str] | None = None,
    cpus: float = 4,
    memory_bytes: int = 8 * GIB,
    **fields: Any,
) -> api.Node:
    """Build a ready, active and accepted Linux node with `name` as its hostname."""
    hostname = name or f"node-{next(_counter)}"
    spec = api.NodeSpec(
        annotations=api.Annotations(labels=dict(labels or {})),
        desired_role=role,
        membership=api.NodeSpec.Membership.ACCEPTED,
        availability=availability,
    )
    description = api.NodeDescription(
        hostname=hostname,
        platform=api.Platform(architecture="x86_64", os="linux"),
        resources=api.Resources(nano_cpus=int(cpus * NANO), memory_bytes=memory_bytes),
    )
    status = api.NodeStatus(state=state, addr="127.0.0.1")
    message = api.Node(id=new_id(), spec=spec, description=description, status=status, role=role)
    return _replace_fields(message, fields)


def cluster(
    name: str = "default", *, labels: Mapping[str, str] | None = None, **fields: Any
) -> api.Cluster:
    """Build a cluster with SwarmKit's default task history, heartbeat and certificate expiry."""
    spec = api.ClusterSpec(
        annotations=annotations("cluster", name, labels),
        orchestration=api.OrchestrationConfig(task_history_retention_limit=5),
        dispatcher=api.DispatcherConfig(heartbeat_period=times.duration(5)),
        ca_config=api.CAConfig(node_cert_expiry=times.duration(90 * 24 * 3600)),
    )
    return _replace_fields(api.Cluster(id=new_id(), spec=spec), fields)


def secret(
    name: str | None = None,
    *,
    data: bytes = b"hidden",
    labels: Mapping[str, str] | None = None,
    **fields: Any,
) -> api.Secret:
    spec = api.SecretSpec(annotations=annotations("secret", name, labels), data=data)
    return _replace_fields(api.Secret(id=new_id(), spec=spec), fields)


def config(
    name: str | None = None,
    *,
    data: bytes = b"plain",
    labels: Mapping[str, str] | None = None,
    **fields: Any,
) -> api.Config:
    spec = api.ConfigSpec(annotations=annotations("config", name, labels), data=data)
    return _replace_fields(api.Config(id=new_id(), spec=spec), fields)


def network(
    name: str | None = None, *, labels: Mapping[str, str] | None = None, **fields: Any
) -> api.Network:
    spec = api.NetworkSpec(annotations=annotations("network", name, labels))
    return _replace_fields(api.Network(id=new_id(), spec=spec), fields)


def extension(
    name: str | None = None, *, labels: Mapping[str, str] | None = None, **fields: Any
) -> api.Extension:
    message = api.Extension(id=new_id(), annotations=annotations("extension", name, labels))
    return _replace_fields(message, fields)


def resource(
    kind: str,
    name: str | None = None,
    *,
    labels: Mapping[str, str] | None = None,
    **fields: Any,
) -> api.Resource:
    message = api.Resource(
        id=new_id(), kind=kind, annotations=annotations("resource", name, labels)
    )
    return _replace_fields(message, fields)


def volume(
    name: str | None = None, *, labels: Mapping[str, str] | None = None, **fields: Any
) -> api.Volume:
    spec = api.VolumeSpec(annotations=annotations("volume", name, labels))
    return _replace_fields(api.Volume(id=new_id(), spec=spec), fields)


def _replace_fields(message: _M, fields: Mapping[str, Any]) -> _M:
    for name, value in fields.items():
        message.ClearField(name)
        message.MergeFrom(type(message)(**{name: value}))
    return message
