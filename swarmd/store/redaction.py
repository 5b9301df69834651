"""Redact keys, secrets and other sensitive fields before objects are displayed."""

from typing import Any, Final

from swarmd import api
from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.api.protos.revisions_pb2 import Revision
from swarmd.api.protos.settings_pb2 import Setting

REDACTED: Final = "REDACTED"


def redact(obj: Any) -> Any:
    """Return a redacted copy, or the object itself if its kind has no sensitive fields."""
    redactor = _REDACTORS.get(type(obj))
    if redactor is None:
        return obj
    copy = type(obj)()
    copy.CopyFrom(obj)
    redactor(copy)
    return copy


def _redact_cluster(cluster: api.Cluster) -> None:
    """Clear every field that can contain a key."""
    for name in ("root_ca", "network_bootstrap_keys", "unlock_keys"):
        cluster.ClearField(name)
    cluster.spec.ClearField("ca_config")


def _redact_payload(obj: api.Secret | api.Config) -> None:
    obj.spec.data = REDACTED.encode()


def _redact_service(service: api.Service) -> None:
    _redact_container(service.spec.task)
    if service.HasField("previous_spec"):
        _redact_container(service.previous_spec.task)


def _redact_revision(revision: Revision) -> None:
    _redact_container(revision.spec.task)


def _redact_deployment(deployment: Deployment) -> None:
    for failure in deployment.failures:
        failure.output[:] = [REDACTED] if failure.output else []


def _redact_task(task: api.Task) -> None:
    _redact_container(task.spec)


def _redact_container(spec: api.TaskSpec) -> None:
    container = spec.container
    if spec.WhichOneof("runtime") != "container":
        return
    if container.env:
        container.env[:] = [f"{entry.partition('=')[0]}={REDACTED}" for entry in container.env]
    if container.pull_options.registry_auth:
        container.pull_options.registry_auth = REDACTED


def _redact_volume(volume: api.Volume) -> None:
    """Hide the plugin's context, which may hold a password; the volume's secrets are references."""
    for key in volume.volume_info.volume_context:
        volume.volume_info.volume_context[key] = REDACTED


def _redact_setting(setting: Setting) -> None:
    """Hide the alert webhook and command, which often contain a token."""
    if setting.id in ("alert_webhook", "alert_command"):
        setting.value = REDACTED


_REDACTORS: Final[dict[type, Any]] = {
    api.Cluster: _redact_cluster,
    api.Secret: _redact_payload,
    api.Config: _redact_payload,
    api.Service: _redact_service,
    Revision: _redact_revision,
    Deployment: _redact_deployment,
    api.Task: _redact_task,
    api.Volume: _redact_volume,
    Setting: _redact_setting,
}
