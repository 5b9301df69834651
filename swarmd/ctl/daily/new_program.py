"""Describe the command of `start NAME -- COMMAND` as a new or changed service."""

import json
import os
import shlex
import shutil
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final, NotRequired, TypedDict

from swarmd.common.environment import UNBUFFERED
from swarmd.common.text import NAME, NAME_RULE, is_unicode
from swarmd.ctl import release_links
from swarmd.ctl.daily import shell_path
from swarmd.ctl.json_base import Fields
from swarmd.ctl.json_client import Manager
from swarmd.ctl.json_messages import GetStartedProgramResponse
from swarmd.ctl.output.render import echo_lines, echo_wrapped, warn_wrapped, wrap_text
from swarmd.ctl.release_links import leads_to
from swarmd.errors import AlreadyExistsError, InvalidArgumentError
from swarmd.rpc.local_socket import invoking_user
from swarmd.rules.display import words

_MONITOR: Final = "2s"  # how long a start or restart waits to see that the program keeps running
_MAX_VARIABLES: Final = 8


class _Annotations(TypedDict):
    name: str
    labels: NotRequired[dict[str, str]]


class _Container(TypedDict, total=False):
    image: str
    command: list[str]
    args: list[str]
    env: list[str]
    dir: str
    user: str


class _Task(TypedDict):
    container: _Container
    restart: NotRequired[Fields]
    placement: NotRequired[Fields]


class Spec(TypedDict):
    """A service spec as JSON. It stays a dictionary, so that a change keeps all other fields."""

    annotations: _Annotations
    task: _Task
    replicated: NotRequired[Fields]
    update: NotRequired[Fields]


class NewProgram:
    """A command as it would run in the user's shell. Raises InvalidArgumentError if it cannot."""

    def __init__(self, name: str, command: Sequence[str], workdir: str = "") -> None:
        self.name = name
        self.current = GetStartedProgramResponse()
        """The program that an earlier command has created, if any."""
        self._command = command
        self._old_path: str | None = None
        self._keeps_path = False
        self._user = invoking_user()
        self._directory = _choose_directory(workdir)
        if not NAME.fullmatch(name):
            example = "-".join(NAME.findall(name)) or "site"
            raise InvalidArgumentError(f"invalid name {name!a}: use {NAME_RULE}, as in {example}")
        for text in (self._directory, *command):
            if not is_unicode(text):
                raise InvalidArgumentError(f"{text!a} is not UTF-8 text")

    def read_spec(self, manager: Manager, node_id: str) -> Spec:
        """Return the spec to start from: the program's own, or else the defaults."""
        found = manager.call("Programs/GetStartedProgram", name=self.name)
        self.current = GetStartedProgramResponse(found)
        if not self.current:
            return self._default_spec(node_id)
        user, _, directory = self.current.started_by.partition(":")
        spec: Spec = json.loads(self.current.spec_json)
        stored = spec["task"]["container"].get("dir", "")
        is_here = leads_to(directory, self._directory) or leads_to(stored, self._directory)
        if user != self._user or not is_here:
            raise AlreadyExistsError(
                f"{self.name} already exists, and was started by {user} in {directory}: repeat"
                f" this there, choose another name, or remove it with `swarmd rm {self.name}`"
            )
        if not release_links.has_link(Path(self._directory)) and leads_to(stored, self._directory):
            self._directory = stored  # a relative command keeps leading through the link
        self._old_path = read_variables(spec).get("PATH")
        return spec

    def _default_spec(self, node_id: str) -> Spec:
        container = _Container(image="host", dir=literal(self._directory), user=self._user)
        spec: Spec = {
            "annotations": {"name": self.name},
            "task": {
                "container": container,
                "restart": {"condition": "ANY"},
                "placement": {"constraints": [f"node.id=={node_id}"]},
            },
            "replicated": {"replicas": 1},
            "update": {"parallelism": 1, "monitor": _MONITOR},
        }
        write_variables(spec, {UNBUFFERED: "1"})
        return spec

    def set_command(self, spec: Spec, *, has_own_path: bool) -> None:
        """Set the command, and with it the shell's PATH unless a flag has set one.

        The same words keep their executable and PATH, so that another shell changes nothing.
        """
        container, variables = spec["task"]["container"], read_variables(spec)
        if not has_own_path and self._is_same_command(spec) and self._can_run(spec):
            self._keeps_path = True
            return
        path = variables.get("PATH")
        if not has_own_path:
            self._keeps_path = self._lacks_environment(path)
        if not (has_own_path or self._keeps_path):
            path = None
            if new_path := self._new_path():
                write_variables(spec, variables | {"PATH": literal(new_path)})
        # In a release, the node finds the executable. This directory has only its source.
        executable = self._command[0] if _has_release(spec) else self.find_executable(path)
        container["args"] = list(map(literal, (executable, *self._command[1:])))
        container.pop("command", None)

    def _can_run(self, spec: Spec) -> bool:
        """Return whether the program works, and could start again. nvm deletes old versions."""
        executable = _stored_command(spec)[0].replace(words.LITERAL_BRACES, "{{")
        is_missing = executable.startswith("/") and not os.path.exists(executable)  # noqa: PTH110 - never raises
        return not (self.current.has_problem or is_missing)

    def _lacks_environment(self, own_path: str | None) -> bool:
        """Return whether this shell merely lacks the program's virtual environment or the like."""
        additions = set(shell_path.read().split(":")) - shell_path.SYSTEM_DIRECTORIES
        if not own_path or additions.difference(own_path.split(":")):
            return False
        found = shutil.which(self._command[0], path=own_path)
        return bool(found) and (
            shell_path.is_from_sudo() or found != shutil.which(self._command[0])
        )

    def _new_path(self) -> str:
        """Return the shell's PATH. Under sudo, `/x/bin/npm` must still find `/x/bin/node`."""
        directory = shell_path.lasting(Path(self._directory, self._command[0]).parent)
        is_installed = "/" in self._command[0] and directory.endswith("/bin")
        if (
            shell_path.is_from_sudo()
            and is_installed
            and directory not in shell_path.SYSTEM_DIRECTORIES
        ):
            return f"{directory}:{shell_path.read()}"
        return shell_path.read()

    def _is_same_command(self, spec: Spec) -> bool:
        typed, *arguments = map(literal, self._command)
        stored, *others = _stored_command(spec)
        if arguments != others or stored == typed:
            return arguments == others
        if "/" in typed:
            file = shell_path.lasting_file(Path(literal(self._directory), typed))
            return stored == file and not _has_release(spec)
        directory, name = os.path.split(stored)
        path = read_variables(spec).get("PATH")  # a spec that 0.6.0 has stored has none
        return name == typed and (path is None or directory in path.split(":"))

    def find_executable(self, path: str | None = None) -> str:
        """Search the PATH. A link to a file is kept, as a virtual environment depends on it."""
        name = self._command[0]
        if not (found := shutil.which(name, path=path)):
            raise InvalidArgumentError(_describe_missing(name))
        if not is_unicode(file := shell_path.lasting_file(Path(self._directory, found))):
            raise InvalidArgumentError(f"{file!a} is not UTF-8 text")
        return file

    def request(self, spec: Spec) -> Fields:
        """Return the fields of the operation that creates or changes the program."""
        if not (current := self.current):
            return {"spec": spec, "started_by": f"{self._user}:{self._directory}"}
        return {
            "action": "SERVICE_CHANGE",
            "spec": spec,
            "started_by": current.started_by,
            "service_ids": [current.service_id],
            "spec_version": current.spec_version,
        }

    def show(self, spec: Spec, differences: Sequence[str], hostname: str) -> None:
        """Print how a new program runs, or what changes. Of the values, show only PATH's."""
        container, variables = spec["task"]["container"], read_variables(spec)
        lines = [("" if index else "Changes", text) for index, text in enumerate(differences)]
        if not self.current:
            place = f"in {container.get('dir') or 'its release'}, on {hostname}"
            lines = [
                ("Command", shlex.join(container["args"])),
                ("Runs", f"as {container.get('user') or self._user}, {place}"),
                ("Variables", words.listed(sorted(variables), _MAX_VARIABLES)),
            ]
        has_shell_path = variables.get("PATH", "") == literal(self._new_path())
        for title, text in lines:
            echo_wrapped(text.replace(words.LITERAL_BRACES, "{{"), f"{title:<10}")
        if has_shell_path and variables.get("PATH") != self._old_path:
            echo_lines(*wrap_text(self._new_path(), "PATH      ", max_lines=1))
        if self._keeps_path and not (has_shell_path or shell_path.is_from_sudo()):
            note = f"{self.name} keeps its PATH. To use the one of this shell, add --env PATH"
            echo_wrapped(note, "Note: ", err=True)

    def warn_about_link(self, spec: Spec) -> None:
        """Warn if the directory or the executable stays in this release when its link moves."""
        real = release_links.resolve(Path(self._directory))
        directory, executable = spec["task"]["container"].get("dir"), Path(_stored_command(spec)[0])
        if directory == str(real) and (link := release_links.find_unnamed_link(real)):
            warn_wrapped(
                f"{self.name} stays in {real}, even if {link} is switched to another release."
                f" To follow that link, repeat this with --workdir {shlex.quote(str(link))}"
            )
        elif directory and Path(directory).is_symlink() and executable.is_relative_to(real):
            warn_wrapped(
                f"{self.name} keeps running {executable}, even if {directory} is switched to"
                f" another release. To follow that link, write ./{executable.relative_to(real)}"
            )


def _stored_command(spec: Spec) -> list[str]:
    container = spec["task"]["container"]
    return [*container.get("command", ()), *container.get("args", ())] or [""]


def _has_release(spec: Spec) -> bool:
    return "swarmd.artifact" in spec["annotations"].get("labels", {})


def read_variables(spec: Spec) -> dict[str, str | None]:
    """Return the variables by name. One without a value is unset for the program."""
    entries = (entry.partition("=") for entry in spec["task"]["container"].get("env", ()))
    return {name: value if equals else None for name, equals, value in entries}


def write_variables(spec: Spec, variables: Mapping[str, str | None]) -> None:
    spec["task"]["container"]["env"] = [
        name if value is None else f"{name}={value}" for name, value in variables.items()
    ]


def literal(text: str) -> str:
    """Keep the node from expanding the text as a template."""
    return text.replace("{{", words.LITERAL_BRACES)


def _choose_directory(workdir: str) -> str:
    """Return the current directory, by the name that --workdir or the shell has for it."""
    if warning := release_links.describe_stale_shell():
        warn_wrapped(warning)
    directory = str(release_links.working_directory())
    return workdir if leads_to(workdir, directory) else directory


def _describe_missing(name: str) -> str:
    hint = "check the name, or give its full path"
    if os.path.isfile(name):  # noqa: PTH113 - never raises
        hint = f"name its interpreter, or make it executable and write ./{os.path.relpath(name)}"
    elif "=" in name:
        name = f"{name.partition('=')[0]}=..."
        hint = "to set variables, put --env NAME=VALUE or --env-file FILE before the --"
    elif " " in name:
        hint = "remove the quotes, or begin with `sh -c`"
    elif "/" not in name and os.environ.get("SUDO_USER"):
        hint = (
            f"sudo has replaced your PATH with {os.environ.get('PATH', '')}. To keep yours, write"
            ' `sudo env PATH="$PATH"` in place of `sudo`'
        )
    return f"{name!r} is not an executable program: {hint}"
