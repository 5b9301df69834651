"""Remove from a response what a caller who is not an admin may not see.

Objects of other stacks are dropped. In the caller's stacks, only a deployer sees the values of
variables and other credentials, which it could read by deploying anyway.
"""

import functools
from collections.abc import Callable, Iterable
from typing import Any, Final

from google.protobuf.descriptor import Descriptor
from google.protobuf.message import Message

from swarmd import api
from swarmd.api.protos.access_pb2 import Grant
from swarmd.api.protos.alerts_pb2 import Alert, AlertTarget
from swarmd.api.protos.condition_pb2 import Warning as ClusterWarning
from swarmd.api.protos.data_pb2 import DataDirectory
from swarmd.api.protos.deployments_pb2 import Deployment, GetDeploymentResponse
from swarmd.api.protos.explain_pb2 import Placement
from swarmd.api.protos.governor_pb2 import Breaker
from swarmd.api.protos.journal_pb2 import JournalEntry, WatchJournalResponse
from swarmd.api.protos.maintenance_pb2 import TaskChange
from swarmd.api.protos.programs_pb2 import Program, ProgramEvent
from swarmd.api.protos.proxy_pb2 import DomainStatus
from swarmd.api.protos.revisions_pb2 import ListStackRevisionsResponse, Revision, RollbackTarget
from swarmd.api.protos.settings_pb2 import SettingsResponse
from swarmd.api.protos.states_pb2 import ServiceState
from swarmd.rules.runtime.task_logs import SLOT_ATTRIBUTE
from swarmd.rules.scheduling import node_problems
from swarmd.store import ReadTx, by
from swarmd.store.redaction import REDACTED, redact, redact_text
from workers.manager.common.history import service_history
from workers.manager.control.access import audit, targets
from workers.manager.control.access.permissions import Permissions
from workers.manager.control.access.scope import is_shared

_BATCHES: Final = {
    api.WatchMessage: "events",
    api.SubscribeLogsMessage: "messages",
    WatchJournalResponse: "entries",
}
"""An empty message of these streams has a meaning, so one that becomes empty is not sent."""


class Filter:
    """The view of one caller. A handler redacts a message, and returns whether it is visible."""

    def __init__(self, tx: ReadTx, permissions: Permissions) -> None:
        self._tx = tx
        self._permissions = permissions
        self._redacted_specs: dict[bytes, api.TaskSpec] = {}
        self._environments: dict[str, set[str]] = {}

    def apply(self, response: Any) -> Any:
        """Return a filtered copy, or None if it is a batch of which nothing remains.

        Raises RefusedError if the response is about a single object that is not visible.
        """
        result = type(response)()
        result.CopyFrom(response)
        if not self._visit(result):
            raise self._permissions.refuse("read this object", "the viewer role for its stack")
        field = _BATCHES.get(type(response))
        return None if field and getattr(response, field) and not getattr(result, field) else result

    def _visit(self, message: Message) -> bool:
        if handler := _HANDLERS.get(type(message)):
            return handler(self, message)
        for field, value in message.ListFields():
            if field.message_type is None or not needs_filter(field.message_type):
                continue
            if isinstance(value, Message):
                if not self._visit(value):
                    return False
                continue
            visible = [item for item in value if self._visit(item)]
            if len(visible) < len(value):
                del value[:]
                value.extend(visible)
        return True

    def _can_view(self, stack: str) -> bool:
        return self._permissions.has(Grant.VIEWER, stack)

    def _stack_of(self, service_id: str) -> str:
        """The stack of a removed service is unknown, so only a cluster-wide role covers it."""
        service = self._tx.services.get(service_id)
        return "" if service is None else targets.stack(service)

    def stack_object(self, obj: Any) -> bool:
        return self._redact(obj, {targets.stack(obj)})

    def rollback_target(self, target: RollbackTarget) -> bool:
        return not target.HasField("spec") or self.stack_object(target)

    def stack_history(self, response: ListStackRevisionsResponse) -> bool:
        response.rejected.clear()  # A digest can confirm a guessed password.
        return True

    def shareable(self, obj: Any) -> bool:
        """Show an object that a grant shares as a viewer sees it, so that clients find its ID."""
        if self.stack_object(obj):
            return True
        if is_visible := is_shared(obj, self._permissions.grants):
            obj.CopyFrom(redact(obj))
        return is_visible

    def task(self, task: api.Task) -> bool:
        """Redact each distinct spec only once, because a service can have thousands of tasks."""
        stack = targets.stack(task)
        if not self._can_view(stack) or self._permissions.has(Grant.DEPLOYER, stack):
            return self._can_view(stack)
        key = task.spec.SerializeToString()
        if key not in self._redacted_specs:
            self._redacted_specs[key] = redact(api.TaskSpec.FromString(key))
        task.spec.CopyFrom(api.TaskSpec(container=api.ContainerSpec(env=task.spec.container.env)))
        task.CopyFrom(redact(task))
        task.spec.CopyFrom(self._redacted_specs[key])
        return True

    def network(self, network: api.Network) -> bool:
        if targets.stack(network):
            return self.shareable(network)
        network.CopyFrom(redact(network))  # such as the ingress network, which all stacks use
        return True

    def cluster(self, cluster: api.Cluster) -> bool:
        public = api.RootCA(
            ca_cert=cluster.root_ca.ca_cert, ca_cert_hash=cluster.root_ca.ca_cert_hash
        )
        expiry = cluster.spec.ca_config.node_cert_expiry.seconds
        cluster.spec.ClearField("acceptance_policy")
        cluster.CopyFrom(redact(cluster))
        cluster.root_ca.CopyFrom(public)
        cluster.spec.ca_config.node_cert_expiry.seconds = expiry
        return True

    def _environment(self, service_id: str) -> set[str]:
        """Return the variables of all known versions of a service, since an error can be old."""
        if service_id not in self._environments:
            specs = [revision.spec for revision in service_history.stored(self._tx, service_id)]
            if service := self._tx.services.get(service_id):
                specs += [service.spec, service.previous_spec]
            entries = {entry for spec in specs for entry in spec.task.container.env}
            self._environments[service_id] = entries
        return self._environments[service_id]

    def _redact(self, message: Message, stacks: set[str], service_ids: Iterable[str] = ()) -> bool:
        """Redact a message about these services, and return whether their stacks are visible."""
        if not all(map(self._can_view, stacks)):
            return False
        if not all(self._permissions.has(Grant.DEPLOYER, stack) for stack in stacks):
            environment = [entry for key in service_ids for entry in self._environment(key)]
            message.CopyFrom(redact(message, environment))
        return True

    def _about_service(self, message: Message, service_id: str) -> bool:
        return self._redact(message, {self._stack_of(service_id)}, [service_id])

    def service_report(
        self, report: Alert | DomainStatus | JournalEntry | ServiceState | TaskChange
    ) -> bool:
        return self._about_service(report, report.service_id)

    def program(self, program: Program) -> bool:
        return self._about_service(program, program.state.service_id)

    def program_event(self, event: ProgramEvent) -> bool:
        return self.journal_entry(event.entry) and self._about_service(
            event, event.entry.service_id
        )

    def deployment(self, deployment: Deployment) -> bool:
        stored = self._tx.deployments.get(deployment.id) or deployment  # A list omits the members.
        members = (*stored.members, *stored.rollback_members)
        stacks = targets.deployment_stacks(self._tx, deployment)
        return self._redact(deployment, stacks, {member.service_id for member in members})

    def progress(self, progress: GetDeploymentResponse.Progress) -> bool:
        return self._redact(progress, {targets.stack(progress.service)}, [progress.service.id])

    def journal_entry(self, entry: JournalEntry) -> bool:
        if not entry.service_id:  # requests and refusals can name any stack
            entry.CopyFrom(redact(entry))
            return entry.what not in (audit.REQUESTED, audit.REFUSED) and (
                not entry.task_count or self._can_view("")
            )
        if entry.what == "exec":  # arguments can contain any credential
            entry.why = entry.why.partition(": ")[0]
        return self.service_report(entry)

    def data_directory(self, directory: DataDirectory) -> bool:
        return self._can_view(directory.stack)

    def breaker(self, breaker: Breaker) -> bool:
        return self._about_service(breaker, breaker.id)

    def placement(self, placement: Placement) -> bool:
        task = self._tx.tasks.get(placement.task_id) or api.Task()
        if not self._permissions.has(Grant.DEPLOYER, targets.stack(task)):
            placement.CopyFrom(redact(placement, task.spec.container.env))
        return True  # the request was checked

    def node(self, node: api.Node) -> bool:
        """Redact the node's problems, which can quote the error of any stack's task."""
        if self._permissions.has(Grant.DEPLOYER, ""):
            return True
        del node.description.volumes[:]  # They belong to no stack.
        for plugin in node.description.engine.plugins:
            if plugin.type == node_problems.PLUGIN:
                kind, _, text = plugin.name.partition(": ")
                assigned = self._tx.tasks.find(by.node(node.id))
                environment = [entry for task in assigned for entry in task.spec.container.env]
                is_hidden = kind == node_problems.ProblemKind.TASKS and not self._can_view("")
                plugin.name = f"{kind}: {REDACTED if is_hidden else redact_text(text, environment)}"
        node.CopyFrom(redact(node))
        return True

    def log_message(self, message: api.LogMessage) -> bool:
        for attribute in message.attrs:  # a log driver can be set to attach variables
            if attribute.key != SLOT_ATTRIBUTE:
                attribute.value = REDACTED
        return self._can_view(self._stack_of(message.context.service_id))

    def settings(self, response: SettingsResponse) -> bool:
        for name in [name for name in response.values if name.startswith("alert")]:
            del response.values[name]
        return True

    def cluster_wide(self, message: Message) -> bool:
        return self._redact(message, {""})

    def admin_only(self, _: Any) -> bool:
        return False


_HANDLERS: Final[dict[Any, Callable[[Filter, Any], bool]]] = {
    **dict.fromkeys((api.Service, api.Volume, Revision), Filter.stack_object),
    **dict.fromkeys((api.Secret, api.Config), Filter.shareable),
    **dict.fromkeys((api.Extension, api.Resource, AlertTarget), Filter.admin_only),
    api.Cluster: Filter.cluster,
    api.LogMessage: Filter.log_message,
    api.Network: Filter.network,
    api.Node: Filter.node,
    api.Task: Filter.task,
    Alert: Filter.service_report,
    Breaker: Filter.breaker,
    ClusterWarning: Filter.cluster_wide,
    DataDirectory: Filter.data_directory,
    Deployment: Filter.deployment,
    DomainStatus: Filter.service_report,
    GetDeploymentResponse.Progress: Filter.progress,
    JournalEntry: Filter.journal_entry,
    ListStackRevisionsResponse: Filter.stack_history,
    Placement: Filter.placement,
    Program: Filter.program,
    ProgramEvent: Filter.program_event,
    RollbackTarget: Filter.rollback_target,
    ServiceState: Filter.service_report,
    SettingsResponse: Filter.settings,
    TaskChange: Filter.service_report,
}


@functools.cache
def needs_filter(message: Descriptor) -> bool:
    """Return whether a message has a handler, or can contain one that does."""
    return any(message is kind.DESCRIPTOR for kind in _HANDLERS) or any(
        needs_filter(field.message_type) for field in message.fields if field.message_type
    )
