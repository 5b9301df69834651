"""Docker's names for protobuf enum values, such as "stop-first" for STOP_FIRST."""

from collections.abc import Mapping
from typing import Any, Final

from swarmd import api
from swarmd.errors import InvalidArgumentError
from swarmd.rules import volumes


def enum_label(enum: Any, value: int) -> str:
    """Return the lowercase, hyphenated name of a value, or its number if it is unknown."""
    return str(enum.Name(value) if value in enum.values() else value).lower().replace("_", "-")


class EnumNames:
    """A two-way mapping between the values of an enum and their names.

    Names are case-insensitive. An empty name maps to `empty`, or is invalid if that is None.
    `error` is the format of Docker's message for an invalid name, if Docker has one.
    """

    def __init__(
        self,
        enum: Any,
        overrides: Mapping[Any, str] | None = None,
        *,
        error: str = "",
        empty: int | None = 0,
        placeholder: str = "",
    ) -> None:
        self._names = {value: enum_label(enum, value) for value in enum.values()} | dict(
            overrides or {}
        )
        self._values = {name: value for value, name in self._names.items()}
        self._error = error
        self._empty = empty
        self.placeholder = placeholder
        """The name that the full form uses for a value that API responses omit."""

    def __iter__(self) -> Any:
        return iter(self._values)

    def name(self, value: int) -> str:
        return self._names.get(value, str(value))

    def value(self, name: str, field: str = "value") -> Any:
        """Return the value for a name. Raises InvalidArgumentError if there is none."""
        if not name and self._empty is not None:
            return self._empty
        if (canonical := name.lower().replace("_", "-")) in self._values:
            return self._values[canonical]
        if self._error:
            raise InvalidArgumentError(self._error.format(f'"{name}"', name))
        raise InvalidArgumentError(f'invalid {field} "{name}": must be one of {", ".join(self)}')


_Condition = api.RestartPolicy.RestartCondition
_Isolation = api.ContainerSpec.Isolation
_Publish = api.VolumePublishStatus.State
_Update = api.UpdateStatus.UpdateState

CONDITIONS: Final = EnumNames(
    _Condition, error="invalid RestartCondition: {}", empty=_Condition.ANY
)
FAILURE_ACTIONS: Final = EnumNames(
    api.UpdateConfig.FailureAction, error="unrecognized update failure action {1}"
)
ORDERS: Final = EnumNames(api.UpdateConfig.UpdateOrder, error="unrecognized update order {1}")
UPDATE_STATES: Final = EnumNames(
    _Update,
    {value: name.lower() for name, value in _Update.items()} | {_Update.UNKNOWN: ""},
    placeholder="unknown",
)
RESOLUTION_MODES: Final = EnumNames(
    api.EndpointSpec.ResolutionMode, error="invalid resolution mode: {}"
)
PROTOCOLS: Final = EnumNames(api.PortConfig.Protocol)
PUBLISH_MODES: Final = EnumNames(api.PortConfig.PublishMode)
ISOLATIONS: Final = EnumNames(
    _Isolation,
    {value: name.lower().removeprefix("isolation_") for name, value in _Isolation.items()},
)
MOUNT_TYPES: Final = EnumNames(api.Mount.Type, error="invalid MountType: {}")
PROPAGATIONS: Final = EnumNames(
    api.Mount.BindOptions.Propagation, error="invalid MountPropagation: {}"
)
SECCOMP_MODES: Final = EnumNames(
    api.Privileges.SeccompOpts.SeccompMode, error="invalid SeccompMode: {}"
)
APPARMOR_MODES: Final = EnumNames(
    api.Privileges.AppArmorOpts.AppArmorMode, error="invalid AppArmorMode: {}"
)
ROLES: Final = EnumNames(api.NodeRole, error="invalid Role: {}", empty=None)
AVAILABILITIES: Final = EnumNames(
    api.NodeSpec.Availability, error="invalid Availability: {}", empty=None
)
MEMBERSHIPS: Final = EnumNames(api.NodeSpec.Membership)
NODE_STATES: Final = EnumNames(api.NodeStatus.State)
REACHABILITIES: Final = EnumNames(api.RaftMemberStatus.Reachability)
TASK_STATES: Final = EnumNames(api.TaskState)
CA_PROTOCOLS: Final = EnumNames(api.ExternalCA.CAProtocol, error="invalid protocol: {}", empty=None)
VOLUME_SCOPES: Final = EnumNames(
    api.VolumeAccessMode.Scope, {value: name for name, value in volumes.SCOPES.items()}
)
VOLUME_SHARINGS: Final = EnumNames(
    api.VolumeAccessMode.Sharing, {value: name for name, value in volumes.SHARINGS.items()}
)
VOLUME_AVAILABILITIES: Final = EnumNames(api.VolumeSpec.VolumeAvailability)
PUBLISH_STATES: Final = EnumNames(
    _Publish, {_Publish.PENDING_UNPUBLISH: "pending-controller-unpublish"}
)
