"""Describe the service that a repeated `start NAME -- COMMAND` would change."""

from typing import Final

from google.protobuf import json_format

from swarmd import api
from swarmd.api.protos.programs_pb2 import GetStartedProgramResponse
from swarmd.api.protos.revisions_pb2 import RevisionNote
from swarmd.errors import AlreadyExistsError
from swarmd.rules import labels
from swarmd.rules.lifecycle import stopping
from swarmd.store import ReadTx
from workers.manager.common.history import service_history, stack_history

_ON_NODE: Final = "node.id=="


def describe(tx: ReadTx, service: api.Service, node_id: str) -> GetStartedProgramResponse:
    """Describe the program for a client on this node, or raise AlreadyExistsError."""
    spec = stopping.started(service.spec)
    name, constraints = spec.annotations.name, spec.task.placement.constraints
    advice = f"choose another name, or remove it with `swarmd rm {name}`"
    owner = _owner(tx, service)
    index = next((i for i, text in enumerate(constraints) if text.startswith(_ON_NODE)), None)
    if not owner or index is None:
        raise AlreadyExistsError(f"{name} already exists, and `start` cannot change it: {advice}")
    node = tx.nodes.get(constraints[index].removeprefix(_ON_NODE))
    if node and node.id != node_id:
        host = node.description.hostname or node.id
        raise AlreadyExistsError(f"{name} already exists on {host}: repeat this there, {advice}")
    constraints[index] = _ON_NODE + node_id
    return GetStartedProgramResponse(
        service_id=service.id,
        spec_version=service.spec_version.index,
        spec_json=json_format.MessageToJson(spec, preserving_proto_field_name=True),
        has_problem=node is None,
        started_by=owner,
    )


def _owner(tx: ReadTx, service: api.Service) -> str:
    """Return the user and directory of the `start` that created the service, or ""."""
    if stack_history.stack_of(service.spec):
        return ""
    if owner := service.spec.annotations.labels.get(labels.STARTED_BY):
        return owner
    # 0.6.0 stored no label, and adding one would change the spec. Only its `start` created a
    # service without a stack in an operation.
    first = service_history.read(tx, service)[0]
    if first.note.cause != RevisionNote.CREATE or not first.note.origin.deploys_stack:
        return ""
    container = first.spec.task.container
    return f"{container.user}:{container.dir}"
