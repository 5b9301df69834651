"""Redact keys, secrets and other sensitive fields before objects are displayed."""

from collections.abc import MutableMapping, Sequence
from typing import Any, Final

from google.protobuf.message import Message

from swarmd import api
from swarmd.api import conditions, task_labels
from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.api.protos.proxy_pb2 import ProxySettings
from swarmd.api.protos.revisions_pb2 import StackHistory
from swarmd.api.protos.settings_pb2 import Setting
from swarmd.common import masking
from swarmd.rules.settings import options

REDACTED: Final = "REDACTED"
_FREE_TEXT: Final = frozenset(
    {
        *("command", "args", "test", "labels", "options", "driver_attachment_opts", "source"),
        *("err", "message", "why", "cause", "reason", "reasons", "said", "warnings"),
    }
)
"""The fields in which variables are masked. Clients need names and IDs even if they equal one."""
_RESERVED_PREFIXES: Final = (options.PREFIX, "com.docker.")
_FREE_TEXT_LABELS: Final = (
    *(options.OPTIONS[name].label for name in ("artifact_setup", "schedule_on_failure")),
    task_labels.TaskLabel.MOVE_ERROR.key,
)


def redact(obj: Any, environment: Sequence[str] = ()) -> Any:
    """Return a redacted copy, or the object itself if it has nothing to hide.

    `environment` has the variables of the services whose errors the object may quote.
    """
    copy = type(obj)()
    copy.CopyFrom(obj)
    _redact_message(copy, environment)
    return obj if copy == obj else copy


def redact_text(text: str, environment: Sequence[str]) -> str:
    """Remove task output, the values of variables and recognizable credentials."""
    cause, output = conditions.split_output(text)
    if not output and text.partition("=")[2] == REDACTED:
        return text
    masked = masking.hide_credentials(masking.hide_values(cause, environment))
    return f"{masked}: {REDACTED}" if output else masked


def _redact_message(message: Message, inherited: Sequence[str]) -> None:
    """Visit every field, because specs and task errors are copied into many kinds of objects."""
    environment = _environment(message, inherited)
    if redactor := _REDACTORS.get(type(message)):
        redactor(message)
    for field, value in message.ListFields():
        masked = environment if field.name in _FREE_TEXT else ()
        if isinstance(value, str):
            setattr(message, field.name, redact_text(value, masked))
        elif isinstance(value, Message):
            _redact_message(value, environment)
        elif isinstance(value, MutableMapping) or hasattr(value, "extend"):
            _redact_items(value, environment, masked)


def _environment(message: Message, inherited: Sequence[str]) -> Sequence[str]:
    """Return the variables to mask. A spec uses only its own, so it looks the same everywhere."""
    match message:
        case api.ServiceSpec(task=spec) | api.Task(spec=spec) | (api.TaskSpec() as spec):
            return list(spec.container.env)
        case api.Service(spec=current, previous_spec=previous):
            return [*current.task.container.env, *previous.task.container.env]
        case _:
            return inherited


def _redact_items(items: Any, environment: Sequence[str], masked: Sequence[str]) -> None:
    for key in list(items) if isinstance(items, MutableMapping) else range(len(items)):
        if isinstance(item := items[key], Message):
            _redact_message(item, environment)
        elif isinstance(item, str):
            is_parsed = str(key).startswith(_RESERVED_PREFIXES) and key not in _FREE_TEXT_LABELS
            text = redact_text(item, () if is_parsed else masked)
            items[key] = REDACTED if masking.is_sensitive(str(key)) else text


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


def _redact_stack_history(history: StackHistory) -> None:
    """Hide the hashes of retired secrets, with which a weak value could be guessed."""
    history.ClearField("retired_secrets")


def _redact_container(container: api.ContainerSpec) -> None:
    container.env[:] = [f"{masking.variable_name(entry)}={REDACTED}" for entry in container.env]
    if container.pull_options.registry_auth:
        container.pull_options.registry_auth = REDACTED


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


def _redact_proxy(settings: ProxySettings) -> None:
    """Hide the include files, which can set a header to a token."""
    settings.includes.update(dict.fromkeys(settings.includes, REDACTED))


_REDACTORS: Final[dict[type, Any]] = {
    api.Cluster: _redact_cluster,
    api.Secret: _redact_payload,
    api.Config: _redact_payload,
    Deployment: _redact_deployment,
    api.ContainerSpec: _redact_container,
    api.Volume: _redact_volume,
    StackHistory: _redact_stack_history,
    Setting: _redact_setting,
    ProxySettings: _redact_proxy,
}
