"""Remove from a response what a caller who is not an admin may not see.

Objects of other stacks are dropped. In the caller's stacks, only a deployer sees the values of
variables and other credentials, which it could read by deploying anyway.
"""

import functools
from collections.abc import Callable
from typing import Any, Final

from google.protobuf.descriptor import Descriptor
from google.protobuf.message import Message

from swarmd import api, masking
from swarmd.api.protos.access_pb2 import Grant
from swarmd.api.protos.alerts_pb2 import Alert, AlertTarget
from swarmd.api.protos.condition_pb2 import Warning as ClusterWarning
from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.api.protos.governor_pb2 import Breaker
from swarmd.api.protos.journal_pb2 import JournalEntry, WatchJournalResponse
from swarmd.api.protos.revisions_pb2 import Revision
from swarmd.api.protos.settings_pb2 import SettingsResponse
from swarmd.api.runtime.task_logs import SLOT_ATTRIBUTE
from swarmd.store import ReadTx
from swarmd.store.redaction import REDACTED, redact
from workers.manager.access import audit, targets
from workers.manager.access.permissions import Permissions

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

    def _can_view_service(self, service_id: str) -> bool:
        """The stack of a removed service is unknown, so only a cluster-wide role covers it."""
        service = self._tx.services.get(service_id)
        return self._can_view("" if service is None else targets.stack(service))

    def stack_object(self, obj: Any) -> bool:
        stack = targets.stack(obj)
        if not self._can_view(stack):
            return False
        if not self._permissions.has(Grant.DEPLOYER, stack):
            obj.CopyFrom(redact(obj))
        return True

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
            return self.stack_object(network)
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

    def _hide_values(self, text: str, service_id: str) -> str:
        """Mask a service's variables in a message, which may quote a task's error."""
        service = self._tx.services.get(service_id)
        environment = service.spec.task.container.env if service else ()
        return masking.hide_credentials(masking.hide_values(text, environment))

    def deployment(self, deployment: Deployment) -> bool:
        for failure in deployment.failures:
            for member in deployment.members:
                if member.name == failure.service:
                    failure.message = self._hide_values(failure.message, member.service_id)
                    deployment.cause = self._hide_values(deployment.cause, member.service_id)
        return all(map(self._can_view, targets.deployment_stacks(self._tx, deployment)))

    def journal_entry(self, entry: JournalEntry) -> bool:
        if not entry.service_id:  # requests and refusals can name any stack
            return entry.what not in (audit.REQUESTED, audit.REFUSED) and (
                not entry.task_count or self._can_view("")
            )
        if entry.what == "exec":  # arguments can contain any credential
            entry.why = entry.why.partition(": ")[0]
        entry.why = self._hide_values(entry.why, entry.service_id)
        return self._can_view_service(entry.service_id)

    def alert(self, alert: Alert) -> bool:
        alert.message = self._hide_values(alert.message, alert.service_id)
        return self._can_view_service(alert.service_id)

    def breaker(self, breaker: Breaker) -> bool:
        breaker.reason = self._hide_values(breaker.reason, breaker.id)
        return self._can_view_service(breaker.id)

    def log_message(self, message: api.LogMessage) -> bool:
        for attribute in message.attrs:  # a log driver can be set to attach variables
            if attribute.key != SLOT_ATTRIBUTE:
                attribute.value = REDACTED
        return self._can_view_service(message.context.service_id)

    def settings(self, response: SettingsResponse) -> bool:
        for name in [name for name in response.values if name.startswith("alert")]:
            del response.values[name]
        return True

    def cluster_wide(self, _: Any) -> bool:
        return self._can_view("")

    def admin_only(self, _: Any) -> bool:
        return False


_HANDLERS: Final[dict[Any, Callable[[Filter, Any], bool]]] = {
    **dict.fromkeys(
        (api.Service, api.Secret, api.Config, api.Volume, Revision), Filter.stack_object
    ),
    **dict.fromkeys((api.Extension, api.Resource, AlertTarget), Filter.admin_only),
    api.Cluster: Filter.cluster,
    api.LogMessage: Filter.log_message,
    api.Network: Filter.network,
    api.Task: Filter.task,
    Alert: Filter.alert,
    Breaker: Filter.breaker,
    ClusterWarning: Filter.cluster_wide,
    Deployment: Filter.deployment,
    JournalEntry: Filter.journal_entry,
    SettingsResponse: Filter.settings,
}


@functools.cache
def needs_filter(message: Descriptor) -> bool:
    """Return whether a message has a handler, or can contain one that does."""
    return any(message is kind.DESCRIPTOR for kind in _HANDLERS) or any(
        needs_filter(field.message_type) for field in message.fields if field.message_type
    )
