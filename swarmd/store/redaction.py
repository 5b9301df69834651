"""Redact keys, secrets and other sensitive fields before objects are displayed."""

from collections.abc import MutableMapping, Sequence
from typing import Any, Final

from google.protobuf.message import Message

from swarmd import api, masking
from swarmd.api import conditions
from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.api.protos.settings_pb2 import Setting
from swarmd.api.settings import options

REDACTED: Final = "REDACTED"


def redact(obj: Any) -> Any:
    """Return a redacted copy, or the object itself if it has nothing to hide."""
    copy = type(obj)()
    copy.CopyFrom(obj)
    _redact_message(copy)
    return obj if copy == obj else copy


def _redact_message(message: Message) -> None:
    """Visit every field, because specs and task errors are copied into many kinds of objects."""
    if redactor := _REDACTORS.get(type(message)):
        redactor(message)
    for field, value in message.ListFields():
        if isinstance(value, str):
            setattr(message, field.name, _redact_text(value))
        elif isinstance(value, Message):
            _redact_message(value)
        elif isinstance(value, MutableMapping):
            _redact_items(value, list(value))
        elif hasattr(value, "extend"):
            _redact_items(value, range(len(value)))


def _redact_items(items: Any, keys: Sequence[object]) -> None:
    for key in keys:
        if isinstance(item := items[key], Message):
            _redact_message(item)
        elif isinstance(item, str):
            items[key] = REDACTED if masking.is_sensitive(str(key)) else _redact_text(item)


def _redact_text(text: str) -> str:
    if text.partition("=")[2] == REDACTED:
        return text
    cause, output = conditions.split_output(text)
    return masking.hide_credentials(cause) + (f": {REDACTED}" if output else "")


def _redact_cluster(cluster: api.Cluster) -> None:
    """Clear every field that can contain a key."""
    for name in ("root_ca", "network_bootstrap_keys", "unlock_keys"):
        cluster.ClearField(name)
    cluster.spec.ClearField("ca_config")


def _redact_payload(obj: api.Secret | api.Config) -> None:
    obj.spec.data = REDACTED.encode()


def _redact_deployment(deployment: Deployment) -> None:
    for failure in deployment.failures:
        failure.output[:] = [REDACTED] if failure.output else []


def _redact_container(container: api.ContainerSpec) -> None:
    for words in filter(None, (container.command, container.args, container.healthcheck.test)):
        words[:] = [masking.hide_values(word, container.env) for word in words]
    container.env[:] = [f"{masking.variable_name(entry)}={REDACTED}" for entry in container.env]
    if container.pull_options.registry_auth:
        container.pull_options.registry_auth = REDACTED


def _redact_commands(annotations: api.Annotations, environment: Sequence[str]) -> None:
    for option in ("artifact_setup", "schedule_on_failure"):
        if (label := options.OPTIONS[option].label) in annotations.labels:
            annotations.labels[label] = masking.hide_values(annotations.labels[label], environment)


def _redact_service_spec(spec: api.ServiceSpec) -> None:
    _redact_commands(spec.annotations, spec.task.container.env)


def _redact_task(task: api.Task) -> None:
    _redact_commands(task.service_annotations, task.spec.container.env)
    if task.status.err:
        task.status.err = masking.hide_values(task.status.err, task.spec.container.env)


def _redact_volume(volume: api.Volume) -> None:
    """Hide the plugin's context, which may hold a password; the volume's secrets are references."""
    for key in volume.volume_info.volume_context:
        volume.volume_info.volume_context[key] = REDACTED
    for status in volume.publish_status:
        status.publish_context.update(dict.fromkeys(status.publish_context, REDACTED))


def _redact_setting(setting: Setting) -> None:
    """Hide the alert webhook and command, which often contain a token."""
    if setting.id in ("alert_webhook", "alert_command"):
        setting.value = REDACTED


_REDACTORS: Final[dict[type, Any]] = {
    api.Cluster: _redact_cluster,
    api.Secret: _redact_payload,
    api.Config: _redact_payload,
    Deployment: _redact_deployment,
    api.ContainerSpec: _redact_container,
    api.ServiceSpec: _redact_service_spec,
    api.Task: _redact_task,
    api.Volume: _redact_volume,
    Setting: _redact_setting,
}
