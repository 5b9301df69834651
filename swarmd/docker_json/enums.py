"""The words that Docker has for the wire's enums: stop-first is STOP_FIRST."""

from collections.abc import Mapping
from typing import Any, Final

from swarmd import api
from swarmd.api import volumes
from swarmd.errors import InvalidArgumentError


def enum_label(enum: Any, value: int) -> str:
    """STOP_FIRST is stop-first; the bare number of a value that only newer peers know."""
    return str(enum.Name(value) if value in enum.values() else value).lower().replace("_", "-")


class EnumNames:
    """An enum's words, both ways.

    Words are case-insensitive. An empty word means `empty`, or is invalid if that is None.
    `refused` is Docker's error message for an invalid word, if it has one.
    """

    def __init__(
        self,
        enum: Any,
        spelt: Mapping[Any, str] | None = None,
        *,
        refused: str = "",
        empty: int | None = 0,
        nothing: str = "",
    ) -> None:
        self._words = {value: enum_label(enum, value) for value in enum.values()} | dict(
            spelt or {}
        )
        self._values = {word: value for value, word in self._words.items()}
        self._refused = refused
        self._empty = empty
        self.nothing = nothing
        """The whole shape's word where a reply has none."""

    def __iter__(self) -> Any:
        return iter(self._values)

    def name(self, value: int) -> str:
        return self._words.get(value, str(value))

    def value(self, word: str, field: str = "value") -> Any:
        """Raises InvalidArgumentError, in Docker's words."""
        if not word and self._empty is not None:
            return self._empty
        if (canonical := word.lower().replace("_", "-")) in self._values:
            return self._values[canonical]
        if self._refused:
            raise InvalidArgumentError(self._refused.format(f'"{word}"', word))
        raise InvalidArgumentError(f'invalid {field} "{word}": must be one of {", ".join(self)}')


_Condition = api.RestartPolicy.RestartCondition
_Isolation = api.ContainerSpec.Isolation
_Publish = api.VolumePublishStatus.State
_Update = api.UpdateStatus.UpdateState

CONDITIONS: Final = EnumNames(
    _Condition, refused="invalid RestartCondition: {}", empty=_Condition.ANY
)
FAILURE_ACTIONS: Final = EnumNames(
    api.UpdateConfig.FailureAction, refused="unrecognized update failure action {1}"
)
ORDERS: Final = EnumNames(api.UpdateConfig.UpdateOrder, refused="unrecognized update order {1}")
UPDATE_STATES: Final = EnumNames(
    _Update,
    {value: name.lower() for name, value in _Update.items()} | {_Update.UNKNOWN: ""},
    nothing="unknown",
)
RESOLUTION_MODES: Final = EnumNames(
    api.EndpointSpec.ResolutionMode, refused="invalid resolution mode: {}"
)
PROTOCOLS: Final = EnumNames(api.PortConfig.Protocol)
PUBLISH_MODES: Final = EnumNames(api.PortConfig.PublishMode)
ISOLATIONS: Final = EnumNames(
    _Isolation,
    {value: name.lower().removeprefix("isolation_") for name, value in _Isolation.items()},
)
MOUNT_TYPES: Final = EnumNames(api.Mount.Type, refused="invalid MountType: {}")
PROPAGATIONS: Final = EnumNames(
    api.Mount.BindOptions.Propagation, refused="invalid MountPropagation: {}"
)
SECCOMP_MODES: Final = EnumNames(
    api.Privileges.SeccompOpts.SeccompMode, refused="invalid SeccompMode: {}"
)
APPARMOR_MODES: Final = EnumNames(
    api.Privileges.AppArmorOpts.AppArmorMode, refused="invalid AppArmorMode: {}"
)
ROLES: Final = EnumNames(api.NodeRole, refused="invalid Role: {}", empty=None)
AVAILABILITIES: Final = EnumNames(
    api.NodeSpec.Availability, refused="invalid Availability: {}", empty=None
)
MEMBERSHIPS: Final = EnumNames(api.NodeSpec.Membership)
NODE_STATES: Final = EnumNames(api.NodeStatus.State)
REACHABILITIES: Final = EnumNames(api.RaftMemberStatus.Reachability)
TASK_STATES: Final = EnumNames(api.TaskState)
CA_PROTOCOLS: Final = EnumNames(
    api.ExternalCA.CAProtocol, refused="invalid protocol: {}", empty=None
)
VOLUME_SCOPES: Final = EnumNames(
    api.VolumeAccessMode.Scope, {value: word for word, value in volumes.SCOPES.items()}
)
VOLUME_SHARINGS: Final = EnumNames(
    api.VolumeAccessMode.Sharing, {value: word for word, value in volumes.SHARINGS.items()}
)
VOLUME_AVAILABILITIES: Final = EnumNames(api.VolumeSpec.VolumeAvailability)
PUBLISH_STATES: Final = EnumNames(
    _Publish, {_Publish.PENDING_UNPUBLISH: "pending-controller-unpublish"}
)
