"""Compare two service specs, setting by setting.

A default that is written out equals one that is omitted, because Docker clients send both forms.
The values of environment variables and recognizable credentials never appear in the result.
"""

import shlex
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final, NamedTuple

from google.protobuf import text_format
from google.protobuf.message import Message

from swarmd import api
from swarmd.api import times
from swarmd.common import masking
from swarmd.rules import defaults
from swarmd.rules.labels import IMAGE_TAG, KEPT_DEFAULTS, OMITTED_FILES, STACK_IMAGE
from swarmd.rules.settings import options

HIDDEN: Final = "(hidden)"
_UNNAMED: Final = frozenset({"task", "container", "annotations", "replicated", "pull_options"})
"""Fields that add nothing to the name of a setting."""
_ORDERED: Final = frozenset({"command", "args", "test", "preferences", "nameservers", "search"})
_PROGRAM_NAMES: Final = ("SUPERVISOR_GROUP_NAME=", "SUPERVISOR_PROCESS_NAME=")
_FREE_TEXT: Final = ("command", "args", "test", "label", "options", "mounts", "setup", "on_failure")
_WELL_KNOWN: Final = "google.protobuf."


class Difference(NamedTuple):
    """A setting that differs. `old` is None if it was added, and `new` if it was removed."""

    setting: str
    key: str
    """The entry of a setting that has several, such as the name of a variable."""
    old: str | None
    new: str | None

    @property
    def name(self) -> str:
        return f"{self.setting} {self.key}".rstrip()

    @property
    def is_free_text(self) -> bool:
        """Whether the setting is passed to another program, and so can contain a credential."""
        return self.setting.endswith(_FREE_TEXT)


def compare(old: api.ServiceSpec, new: api.ServiceSpec) -> list[Difference]:
    """Return the differences between two specs."""
    if old == new:
        return []
    before, after = defaults.interpolate(old), defaults.interpolate(new)
    if not any(spec.task.restart.HasField("delay") for spec in (old, new)):
        after.task.restart.ClearField("delay")  # its default depends on the image
        before.task.restart.ClearField("delay")
    entries = (*old.task.container.env, *new.task.container.env)
    environment = [entry for entry in entries if not entry.startswith(_PROGRAM_NAMES)]
    return [_mask(change, environment) for change in _compare_messages("", before, after)]


def _mask(change: Difference, environment: list[str]) -> Difference:
    def hide(text: str) -> str:
        if change.is_free_text:
            if masking.is_sensitive(change.key):
                return HIDDEN
            text = masking.hide_values(text, environment)
        return masking.hide_credentials(text)

    if change.setting == "env":
        return change._replace(key=masking.variable_name(change.key))
    return change._replace(old=change.old and hide(change.old), new=change.new and hide(change.new))


def _compare_messages(path: str, old: Message, new: Message) -> Iterator[Difference]:
    for field in old.DESCRIPTOR.fields:
        before, after = _get(old, field), _get(new, field)
        if before == after:
            continue
        setting = path if field.name in _UNNAMED else f"{path}.{field.name}".lstrip(".")
        if field.name == "labels":
            yield from _compare_labels(
                before, after, of_container=isinstance(old, api.ContainerSpec)
            )
        elif field.name == "env":
            yield from _compare_maps("env", _variables(before), _variables(after), lambda _: HIDDEN)
        elif field.name in ("secrets", "configs"):
            yield from _compare_references(field.name.removesuffix("s"), before, after)
        elif field.name == "registry_auth":
            yield Difference(setting, "", HIDDEN if before else None, HIDDEN if after else None)
        elif isinstance(before, Mapping):
            yield from _compare_maps(setting, before, after)
        elif _is_list(before):
            yield from _compare_lists(setting, field, before, after)
        elif isinstance(before, Message) and not _is_value(field):
            yield from _compare_messages(setting, before, after)
        else:
            yield Difference(setting, "", _format(field, before), _format(field, after))


def _is_list(value: object) -> bool:
    return hasattr(value, "extend")


def _is_value(field: Any) -> bool:
    """Return whether the field is a duration or a wrapper, for which zero and unset differ."""
    return field.message_type is not None and field.message_type.full_name.startswith(_WELL_KNOWN)


def _get(message: Message, field: Any) -> Any:
    is_unset = _is_value(field) and not message.HasField(field.name)
    return None if is_unset else getattr(message, field.name)


def _variables(entries: list[str]) -> dict[str, str]:
    return {entry.partition("=")[0]: entry for entry in entries}


def _compare_maps(
    setting: str, old: Mapping[str, Any], new: Mapping[str, Any], show: Callable[[Any], str] = str
) -> Iterator[Difference]:
    for key in sorted({*old, *new}):
        if old.get(key) != new.get(key):
            before, after = (show(side[key]) if key in side else None for side in (old, new))
            yield Difference(setting, key, before, after)


def _compare_labels(
    old: Mapping[str, str], new: Mapping[str, str], *, of_container: bool
) -> Iterator[Difference]:
    for change in _compare_maps("container label" if of_container else "label", old, new):
        if option := options.BY_LABEL.get(change.key):
            yield change._replace(setting=option.name, key="")
        elif change.key not in (STACK_IMAGE, IMAGE_TAG, KEPT_DEFAULTS, OMITTED_FILES):
            yield change  # those only repeat other settings


def _compare_references(kind: str, old: Any, new: Any) -> Iterator[Difference]:
    """Compare the secrets or configs by target file, so that a new version is one change."""

    def show(reference: Any) -> str:
        return str(getattr(reference, f"{kind}_name"))

    before, after = ({item.file.name or show(item): item for item in side} for side in (old, new))
    for change in _compare_maps(kind, before, after, show):
        if change.old != change.new:
            yield change
            continue
        for detail in _compare_messages("", before[change.key], after[change.key]):
            values = detail.old, detail.new
            if detail.setting == "file.mode":
                values = f"{before[change.key].file.mode:04o}", f"{after[change.key].file.mode:04o}"
            yield Difference(kind, f"{change.key} {detail.setting}", *values)


def _compare_lists(setting: str, field: Any, old: Any, new: Any) -> Iterator[Difference]:
    before, after = ([_format(field, item) or "" for item in side] for side in (old, new))
    if field.name in _ORDERED:
        yield Difference(setting, "", shlex.join(before) or None, shlex.join(after) or None)
        return
    yield from (Difference(setting, "", item, None) for item in before if item not in after)
    yield from (Difference(setting, "", None, item) for item in after if item not in before)


def _format(field: Any, value: Any) -> str | None:
    if value is None or value == "":
        return None
    if field.enum_type is not None and value in field.enum_type.values_by_number:
        return str(field.enum_type.values_by_number[value].name).lower().replace("_", "-")
    if not isinstance(value, Message):
        return str(value).lower() if isinstance(value, bool) else str(value)
    if not _is_value(field):
        return text_format.MessageToString(value, as_one_line=True, as_utf8=True)
    wrapper: Any = value
    if hasattr(wrapper, "nanos"):
        return f"{times.seconds(wrapper):g}s"
    return str(wrapper.value).lower()


def describe(difference: Difference) -> str:
    """Return a line that starts with + if added, - if removed and ~ if changed."""
    old, new = difference.old, difference.new
    if old is None or new is None:
        sign, text = ("+", new) if old is None else ("-", old)
    else:
        sign, text = "~", HIDDEN if new == HIDDEN else f"{old} -> {new}"
    return f"{sign} {difference.name}: {text}"
