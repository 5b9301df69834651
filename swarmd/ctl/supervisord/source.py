"""Read a stack's supervisord.conf, and convert its programs to services in memory."""

import contextlib
import glob
import io
import os
import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from functools import cached_property
from pathlib import Path
from typing import Any, Final

from supervisor.dispatchers import default_handler
from supervisor.options import EventListenerPoolConfig, ServerOptions

from swarmd import api
from swarmd.ctl.compose.errors import ComposeError
from swarmd.ctl.compose.project import LoadContext, load_documents
from swarmd.ctl.compose.stack import Stack, build_stack
from swarmd.ctl.compose.yaml_reader import Document
from swarmd.ctl.importers import placeholders, supervisor, supervisor_file, supervisor_keys
from swarmd.ctl.importers.draft import Draft, Service, service_name
from swarmd.ctl.importers.owners import Owner
from swarmd.ctl.importers.sources import ConversionError, Location
from swarmd.ctl.importers.supervisor_file import Config, Program
from swarmd.ctl.supervisord import log_files, unit_settings
from swarmd.ctl.supervisord.predecessor import Predecessor
from swarmd.ctl.supervisord.settings import SERVICE, EndpointSettings, find_user
from swarmd.rules import supervisor_programs
from swarmd.state.stack_units import StackUnit
from swarmd.system.files.flushing import flush_user_files

_DAEMON_OPTIONS: Final = (
    "identifier loglevel logfile logfile_maxbytes logfile_backups pidfile user minfds minprocs"
)
_DEFAULT_HANDLER: Final = "supervisor.dispatchers:default_handler"


class Options(ServerOptions):  # type: ignore[misc]
    """Supervisor's options, except that a file cannot make them import any code."""

    def get_plugins(self, *_: object) -> list[object]:
        return []

    def import_spec(self, spec: str) -> Any:
        if spec != _DEFAULT_HANDLER:
            raise ValueError(f"result_handler={spec} is not loaded: remove that line")
        return default_handler


class Source:
    """The files at one moment. Use it with the owner's rights. Raises ConversionError."""

    def __init__(
        self,
        settings: EndpointSettings,
        variables: Mapping[str, str],
        record: StackUnit | None = None,
    ) -> None:
        self._settings = settings
        self._record = record
        self._variables = variables
        self.config = config = supervisor_file.read(
            Path(settings.file), {}, variables, is_local=True
        )
        if "supervisord" not in config.headers:
            reason = "has no [supervisord] section: deploy the file that includes it, or add one"
            raise ConversionError(reason, Location(settings.file))
        config.notices += supervisor.drop_node(config)
        _flush(config)
        self._check_variables()
        resolve_place(config, settings.predecessor, settings.directory)
        self.umask: int = config.daemon["umask"]
        handled = "user directory umask environment minfds minprocs"
        config.sections["supervisord"].consume(*handled.split(), "childlogdir", "identifier")

    def _check_variables(self) -> None:
        for program in self.config.programs:
            for name in placeholders.variable_names(f"{program.process}{self.config.daemon}"):
                raise ConversionError(
                    f"{program.name} needs the variable {name}: set it with"
                    " `swarmd deploy --env-file`",
                    program.section.peek("command")[-1].location,
                )

    @cached_property
    def parsed(self) -> Any:
        """The [supervisord] section with its groups and servers, as Supervisor reads them."""
        options = Options()
        options.here = self.config.directory
        options.environ_expansions = {f"ENV_{key}": text for key, text in self._variables.items()}
        try:
            with contextlib.chdir(self._settings.directory):
                return options.read_config(io.StringIO(self.config.text))
        except (ValueError, OSError) as error:
            reason = re.sub(r" \(file: .*?\)$|\. Available names: .*", "", str(error))
            section = "".join(re.findall(r"in section '(.*)'$", reason))
            raise ConversionError(reason, self.config.locate(section, "")) from error

    @property
    def daemon_options(self) -> dict[str, Any]:
        """The options of [supervisord] that only a deployment applies."""
        values = {name: getattr(self.parsed, name) for name in _DAEMON_OPTIONS.split()}
        if (old := self._settings.predecessor) and old.identifier:
            values["identifier"] = old.identifier
        return values | {"childlogdir": self.config.daemon["childlogdir"]}

    @property
    def listeners(self) -> list[Any]:
        groups = self.parsed.process_group_configs
        return [group for group in groups if isinstance(group, EventListenerPoolConfig)]

    @property
    def listener_processes(self) -> list[Any]:
        return [process for pool in self.listeners for process in pool.process_configs]

    def convert(self, deployed: Iterable[api.ServiceSpec], group: str | None = None) -> Stack:
        """Return the services of all programs or of one group. Deployed ones keep their names."""
        settings, config = self._settings, self.config
        names, taken = {}, {SERVICE}
        for spec in deployed:
            if identity := supervisor_programs.identify(spec.annotations):
                name = spec.annotations.name.removeprefix(f"{settings.stack}_")
                names[identity.group, identity.program] = name
                taken.add(name)
        selected = [program for program in config.programs if group in (None, program.group)]
        draft = Draft(config.files, [], list(config.notices))
        for program in selected:
            name = names.get((program.group, program.name)) or service_name(program.name, taken)
            taken.add(name)
            definition = self._define(program, name)
            notices = program.section.notices(supervisor.PROGRAM_HINTS)
            draft.services.append(Service(name, definition, notices))
        draft.notices += supervisor.other_sections(
            config, (*supervisor.ENDPOINT_SECTIONS, "ctlplugin:")
        )
        stack = build(settings, draft.services, {})
        # The node can start them by priority only if it gets the lowest first.
        ordered = sorted(stack.services.items(), key=lambda item: _priority(item[1]))
        return replace(stack, services=dict(ordered), notices=tuple(draft.warnings()))

    def _define(self, program: Program, name: str) -> dict[str, Any]:
        settings = self._settings
        program = log_files.with_paths(program, name, self.config, settings)
        definition = supervisor.define(program, self.config, Owner(settings.owner))
        if find_user(settings.owner).uid not in (0, os.getuid()):
            supervisor_keys.restrict(program, definition, settings.owner)
        environment = {key: settings.variables[key] for key in settings.inherited}
        if url := program.take("serverurl") or settings.url:
            environment["SUPERVISOR_SERVER_URL"] = url
        definition["environment"] = {
            **{key: placeholders.render_templates(value) for key, value in environment.items()},
            **definition["environment"],
        }
        definition["x-swarmd"]["breaker"] = "off"  # each process has its own `startretries`
        unit_settings.apply(definition, settings, self._record)
        definition["deploy"]["labels"][supervisor_programs.LABEL] = supervisor_programs.Identity(
            program.group,
            program.name,
            placeholders.render_templates(program.process.process_name),
            *program.priority,
            program.take("startretries"),
            " ".join(log_files.streams(program)),
        ).encode()
        return definition


def _flush(config: Config) -> None:
    """Sync the files and their deletions. A boot would remove the programs of an emptied one."""
    patterns = list(map(Path, config.patterns))
    directories = (name for path in patterns for name in glob.glob(str(path.parent)))  # noqa: PTH207
    flush_user_files([*patterns, *map(Path, (*config.files, *directories))])


def resolve_place(config: Config, old: Predecessor | None, directory: str) -> None:
    """Set the directory and umask that the programs inherit from a supervisord."""
    daemon = config.daemon
    if daemon["nodaemon"] or (old and old.is_foreground):
        daemon.update(nodaemon=False, directory="", umask=old.umask if old else 0o022)
    daemon["directory"] = str(Path(directory, daemon["directory"]))


def _priority(spec: api.ServiceSpec) -> tuple[int, int]:
    identity = supervisor_programs.identify(spec.annotations)
    assert identity is not None
    return identity.group_priority, identity.priority


def build(
    settings: EndpointSettings, services: Sequence[Service], secrets: Mapping[str, str | None]
) -> Stack:
    """Return a stack on the endpoint's node. A secret without a value keeps its stored one."""
    if not services:
        return Stack(settings.stack, {}, {}, {}, {}, {}, {}, ())
    values = {item.name: item.values(f"node.id == {settings.node_id}") for item in services}
    context = LoadContext(Path("/"), {}, lambda path: (secrets.get(path.name) or "").encode())
    declared = {
        name: {"file": name} if value else {"external": True, "name": f"{settings.stack}_{name}"}
        for name, value in secrets.items()
    }
    document = Document(settings.file, {"services": values, "secrets": declared})
    try:
        return build_stack(settings.stack, load_documents((document,), context), context)
    except ComposeError as error:  # its keys are those of the converted service
        reason = ": ".join(map(str, (*error.key_path[1:], error.reason)))
        raise ConversionError(reason, Location(settings.file)) from error
