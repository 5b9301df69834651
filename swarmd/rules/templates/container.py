"""Template expansion for container specs.

The environment, hostname and mounts can contain templates. For a host process, so can the command,
arguments and working directory. All fields of a spec share one budget.
"""

import json
import re
from collections.abc import Callable, Iterator, MutableMapping, MutableSequence
from contextlib import contextmanager
from functools import partial
from typing import Final

from swarmd import api
from swarmd.common import masking
from swarmd.rules.templates.budget import Budget
from swarmd.rules.templates.errors import TemplateError
from swarmd.rules.templates.run import expand
from swarmd.rules.templates.values import Struct, raw

_Renderer = Callable[[str], str]
_CAUSE: Final = re.compile(
    r"unclosed \w+$|can't evaluate field|undefined variable|\w+ more than [0-9]+ \w+$"
)
_ESCAPE_HINT: Final = 'correct the template, or write {{"{{"}} for a literal {{'


def expand_container(
    spec: api.ContainerSpec, values: Struct, *, is_host_process: bool = False
) -> api.ContainerSpec:
    """Return a copy of the spec with its templates expanded.

    Raises TemplateError, naming the invalid field.
    """
    render = partial(_render, values=values, budget=Budget())
    container = api.ContainerSpec()
    container.CopyFrom(spec)
    with _error_context("expanding env failed"):
        container.env[:] = [_expand_env(entry, render) for entry in container.env]
    with _error_context("expanding mounts failed"):
        for mount in container.mounts:
            _expand_mount(mount, render)
    with _error_context("expanding hostname failed"):
        container.hostname = render(container.hostname)
    if is_host_process:
        _expand_process(container, render)
    return container


def _render(text: str, values: Struct, budget: Budget) -> str:
    """Expand text and replace invalid UTF-8, which `slice` can produce but a spec cannot store."""
    if "{{" not in text:  # fast path
        return text
    return raw(expand(text, values, budget=budget)).decode(errors="replace")


def _expand_env(entry: str, render: _Renderer) -> str:
    name, equals, value = entry.partition("=")
    with _error_context(f"expanding env {_quote(masking.variable_name(name))}"):
        return name + equals + _render_private(value, render)


def _render_private(value: str, render: _Renderer) -> str:
    """Expand a value that may be a password. Template errors quote parts of their input."""
    try:
        return render(value)
    except TemplateError as error:
        cause = match[0] if (match := _CAUSE.search(str(error))) else "invalid action"
        raise TemplateError(f"template: {cause}; {_ESCAPE_HINT}") from None


def _expand_mount(mount: api.Mount, render: _Renderer) -> None:
    with _error_context(f"expanding mount source {_quote(mount.source)}"):
        mount.source = render(mount.source)
    with _error_context(f"expanding mount target {_quote(mount.target)}"):
        mount.target = render(mount.target)
    with _error_context("expanding volume labels"):
        _expand_map(mount.volume_options.labels, render)
    with _error_context("expanding volume driver config"):
        _expand_map(mount.volume_options.driver_config.options, render)


def _expand_map(entries: MutableMapping[str, str], render: _Renderer) -> None:
    for key, value in list(entries.items()):
        with _error_context(f"expanding map entry {_quote(key)}"):
            entries[key] = _render_private(value, render)


def _expand_process(container: api.ContainerSpec, render: _Renderer) -> None:
    with _error_context("expanding command failed"):
        _expand_list(container.command, render)
    with _error_context("expanding args failed"):
        _expand_list(container.args, render)
    with _error_context("expanding dir failed"):
        container.dir = render(container.dir)


def _expand_list(items: MutableSequence[str], render: _Renderer) -> None:
    items[:] = [render(item) for item in items]


@contextmanager
def _error_context(context: str) -> Iterator[None]:
    try:
        yield
    except TemplateError as error:
        raise TemplateError(f"{context}: {error}") from error


def _quote(text: str) -> str:
    return json.dumps(text, ensure_ascii=False)
