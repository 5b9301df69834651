"""Read supervisord.conf and its includes with Supervisor's own parser.

Users and directories are not checked, because the file may come from another host.

`%(ENV_NAME)s` remains a variable in `command`, `directory`, `environment`, `user` and log paths, so
passwords are not written to the Compose file. Elsewhere it is read from the caller's environment.
The `fixed` variables are expanded everywhere, and so is the host's name if the result `is_local`.
"""

import configparser
import glob
import io
import os
import re
import socket
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from types import SimpleNamespace
from typing import Any, Final

from supervisor import datatypes
from supervisor.options import ServerOptions, UnhosedConfigParser, expand

from swarmd.ctl.importers import placeholders, sources
from swarmd.ctl.importers.directives import Directive, Notice, Section
from swarmd.ctl.importers.sources import ConversionError, Location, Source

PROGRAM_SECTIONS: Final = ("program:", "fcgi-program:")
KEY_PREFIX: Final = "swarmd"
_DEFAULT_PRIORITY: Final = 999
_EXPANSION: Final = re.compile(r"%%|%\((\w+)\)([-+ #0-9.]*)([a-zA-Z])", re.ASCII)
_UNSET: Final = re.compile(r"for '(?:.*\.)?(\w+)' contains names \('ENV_(.+?)'\)", re.DOTALL)


class Process(SimpleNamespace):
    """The parsed options of a process, in place of Supervisor's ProcessConfig."""

    def __init__(self, _options: Any, **settings: Any) -> None:
        super().__init__(**settings)

    def __lt__(self, other: object) -> bool:
        """Keep the original order when Supervisor sorts processes."""
        return False


@dataclass(frozen=True, slots=True)
class Program:
    """A program in one group. `process` has placeholders for values that differ by process."""

    name: str
    group: str
    section: Section
    process: Process
    count: int
    priority: tuple[int, int]

    def take(self, option: str) -> Any:
        """Consume an option and return its parsed value or default."""
        self.section.consume(option)
        return getattr(self.process, option)


@dataclass(slots=True)
class Config:
    """A configuration with its includes. `daemon` holds the values that programs inherit."""

    directory: str
    fixed: Collection[str] = ()
    text: str = field(default="", repr=False)
    """All files as one, without the [include] section."""
    files: list[str] = field(default_factory=list)
    patterns: list[str] = field(default_factory=list)
    """Those of the [include] section, as absolute paths."""
    sections: dict[str, Section] = field(default_factory=lambda: {"supervisord": Section()})
    headers: dict[str, Location] = field(default_factory=dict)
    daemon: dict[str, Any] = field(default_factory=dict)
    programs: list[Program] = field(default_factory=list)
    notices: list[Notice] = field(default_factory=list)

    def inherited(self, option: str) -> Any:
        """Consume an option of [supervisord] and return its parsed value or default."""
        self.sections["supervisord"].consume(option)
        return self.daemon[option]

    def locate(self, section: str, option: str) -> Location:
        """Return the location of an option, or else of its section."""
        if section in self.sections and (directives := self.sections[section].peek(option)):
            return directives[-1].location
        return self.headers.get(section, Location(self.files[0]))


class _Parser(UnhosedConfigParser):  # type: ignore[misc]
    """Supervisor's parser, extended to record line numbers and the last option requested."""

    def __init__(self, config: Config) -> None:
        self.last_requested = ("", "")
        self._config = config
        self._new_option = ""
        super().__init__()

    def optionxform(self, option: str) -> str:
        self._new_option = option.lower()
        return self._new_option

    def saneget(self, section: str, option: str, *default: Any, **keywords: Any) -> Any:
        self.last_requested = section, option
        if default and option in ("user", "stdout_logfile", "stderr_logfile"):
            return default[0]  # Supervisor would look these up on the current host
        return super().saneget(section, option, *default, **keywords)

    def load(self, path: Path) -> None:
        source = sources.read(path, inline_comments=True)
        self._config.files.append(source.name)
        options: list[tuple[str, str, Location]] = []
        try:
            self.read_file(self._track_lines(source, options), source.name)
        except configparser.MissingSectionHeaderError as error:
            reason = f"{error.line.strip()!r} comes before the first [section]"
            raise ConversionError(reason, Location(source.name, error.lineno)) from error
        except configparser.ParsingError as error:
            location, line = source.lines()[error.errors[0][0] - 1]
            reason = f"{line.strip()!r} is neither [section] nor name=value"
            raise ConversionError(reason, location) from error
        for section, option, location in options:
            directive = Directive(option, self.get(section, option), location)
            self._config.sections[section].add(directive)
        self.expand_here(_directory_of(path))

    def _track_lines(
        self, source: Source, options: list[tuple[str, str, Location]]
    ) -> Iterator[str]:
        """Feed lines to configparser, which calls `optionxform` if a line starts an option."""
        section, option_indent = "", None
        for location, line in source.lines():
            self._new_option = ""
            yield line
            indent = len(line) - len(line.lstrip())
            header = self.SECTCRE.match(re.split(r"\s[;#]", line)[0].strip())
            if self._new_option:
                options.append((section, self._new_option, location))
                option_indent = indent
            elif header and (option_indent is None or indent <= option_indent):
                section, option_indent = header["header"], None
                self._config.headers[section] = location
                self._config.sections.setdefault(section, Section())


def read(
    path: Path, environment: Mapping[str, str], fixed: Mapping[str, str], *, is_local: bool = False
) -> Config:
    """Read a main or an included file. Raise ConversionError if supervisord would reject it."""
    config = Config(_directory_of(path), {*fixed, "host_node_name"} if is_local else set(fixed))
    parser = _Parser(config)
    parser.expansions = {f"ENV_{name}": value for name, value in {**environment, **fixed}.items()}
    parser.expansions |= {"here": config.directory, "host_node_name": socket.gethostname()}
    parser.load(path)
    try:
        for included in _includes(config, parser):
            parser.load(included)
        parser.remove_section("include")
        parser.write(merged := io.StringIO())
        config.text = merged.getvalue()
        _read_daemon(config, parser)
        _apply_defaults(config)
        config.programs = [_program(config, parser, *member) for member in _members(config, parser)]
    except ConversionError:
        raise
    except ValueError as error:
        section, option = parser.last_requested
        if named := re.search(r"^Format string .* for '(?:.*\.)?(\w+)'", str(error), re.DOTALL):
            option = named[1]
        raise ConversionError(_shorten(error), config.locate(section, option)) from error
    return config


def _directory_of(path: Path) -> str:
    return os.path.normpath(path.absolute().parent)


def _includes(config: Config, parser: _Parser) -> list[Path]:
    if not parser.has_section("include"):
        return []
    patterns = parser.saneget("include", "files", None)
    if patterns is None:
        raise ValueError("[include] has no files=")
    config.sections["include"].consume("files")
    paths: list[Path] = []
    for pattern in patterns.split():
        names = sorted(glob.glob(pattern, root_dir=config.directory))  # noqa: PTH207 - may be absolute
        config.patterns.append(str(Path(config.directory, pattern)))
        location = config.locate("include", "files")
        config.notices += (Notice(location, text) for text in _unreadable(config, pattern))
        if not names:
            config.notices.append(Notice(location, f"no file matches {pattern}"))
        paths += (Path(config.directory, name) for name in names)
    return paths


def _unreadable(config: Config, pattern: str) -> Iterator[str]:
    """Describe each directory that glob silently skips because it lacks permission."""
    for part in (Path(pattern), *Path(pattern).parents):
        for name in glob.glob(str(part.parent), root_dir=config.directory):  # noqa: PTH207
            directory = Path(config.directory, name)
            try:
                if glob.has_magic(part.name):
                    os.scandir(directory).close()
                else:
                    (directory / part.name).lstat()
            except OSError as error:
                if isinstance(error, PermissionError):
                    yield f"{directory} {sources.describe_unreadable(error)}"


def _apply_defaults(config: Config) -> None:
    """Copy the options of [DEFAULT] to each program, so that they are accounted for there."""
    defaults = config.sections.pop("DEFAULT", Section()).peek("*")
    for name, section in config.sections.items():
        if name.startswith(PROGRAM_SECTIONS):
            config.sections[name] = Section([*defaults, *section.peek("*")])


def _read_daemon(config: Config, parser: _Parser) -> None:
    if not parser.has_section("supervisord"):
        parser.add_section("supervisord")
    for option, default, parse in (
        ("user", "", str),
        ("directory", "", str),
        ("childlogdir", "", str),
        ("nodaemon", "false", datatypes.boolean),
        ("umask", "022", datatypes.octal_type),
        ("minfds", "0", datatypes.integer),
        ("minprocs", "0", datatypes.integer),
        ("environment", "", datatypes.dict_of_key_value_pairs),
    ):
        text = parser.saneget("supervisord", option, default, do_expand=False)
        if option in ("user", "directory", "childlogdir", "environment"):
            text = _defer(parser.get("supervisord", option, fallback=default), option, config.fixed)
        config.daemon[option] = parse(expand(text, parser.expansions, option))
    for name, value in config.daemon["environment"].items():
        parser.expansions[f"ENV_{name}"] = value


def _members(config: Config, parser: _Parser) -> Iterator[tuple[str, str, int | None]]:
    """Yield each program's section, group and group priority. It runs once in each group."""
    grouped = set()
    for section in parser.sections():
        if not section.startswith("group:"):
            continue
        config.sections[section].consume("programs", "priority")
        priority = datatypes.integer(parser.saneget(section, "priority", _DEFAULT_PRIORITY))
        for name in datatypes.list_of_strings(parser.saneget(section, "programs", None)):
            member = next(
                filter(parser.has_section, (kind + name for kind in PROGRAM_SECTIONS)), ""
            )
            if not member:
                location = config.locate(section, "programs")
                raise ConversionError(f"there is no [program:{name}]", location)
            grouped.add(member)
            yield member, _name(section), priority
    for section in parser.sections():
        if section.startswith(PROGRAM_SECTIONS) and section not in grouped:
            parser.last_requested = section, ""
            yield section, _name(section), None


def _name(section: str) -> str:
    return str(datatypes.process_or_group_name(section.partition(":")[2]))


def _program(
    config: Config, parser: _Parser, section: str, group: str, group_priority: int | None
) -> Program:
    first_number = datatypes.integer(parser.saneget(section, "numprocs_start", 0))
    count = datatypes.integer(parser.saneget(section, "numprocs", 1))
    if count < 1:  # a disabled program: parse one process and start none
        parser.set(section, "numprocs", "1")
    inherited = {*config.daemon["environment"], *config.fixed}
    own = re.findall(r"(?:^|,)\s*(\w+)\s*=", parser.get(section, "environment", fallback=""))
    for option in ("command", "directory", "environment"):
        if parser.has_option(section, option):
            defined = inherited if option == "environment" else inherited.union(own)
            text = _defer(parser.get(section, option), option, defined, first_number)
            parser.set(section, option, text)
    options = ServerOptions()
    options.here, options.environ_expansions = config.directory, parser.expansions
    process = options._processes_from_section(parser, section, group, Process)[0]  # noqa: SLF001
    parser.set(section, "numprocs", str(count))
    name = _name(section)
    expansions = parser.expansions | {f"ENV_{key}": process.environment.get(key) for key in own}
    expansions |= {"program_name": name, "group_name": group, "numprocs": count}
    for option, default in (
        ("user", ""),
        ("process_name", "%(program_name)s"),
        ("stdout_logfile", "auto"),
        ("stderr_logfile", "auto"),
    ):
        text = parser.get(section, option, fallback=default)
        defined = inherited if option == "user" else inherited.union(own)
        text = _defer(text, option, defined, first_number)
        setattr(process, option, expand(text, expansions, option))
    process.own_keys = {}
    for option in (key for key in parser.options(section) if key.startswith(KEY_PREFIX)):
        parser.last_requested = section, option
        text = _defer(parser.get(section, option), option, inherited.union(own), first_number)
        process.own_keys[option] = expand(text, expansions, option)
    process.socket = ""
    if section.startswith("fcgi-"):
        process.socket = parser.saneget(section, "socket", "", expansions={"program_name": name})
        if not process.socket:
            raise ValueError(f"[{section}] has no socket=")
        for option in ("socket_owner", "socket_mode"):
            setattr(process, option, parser.saneget(section, option, ""))
    config.sections[section].consume("numprocs", "numprocs_start", "priority")
    priority = (process.priority if group_priority is None else group_priority, process.priority)
    return Program(name, group, config.sections[section], process, max(count, 0), priority)


def _defer(text: str, option: str, defined: Collection[str], first_number: int = 0) -> str:
    """Replace expansions that depend on the environment, node or replica with placeholders."""

    def replace(match: re.Match[str]) -> str:
        key, flags, verb = match.groups("")
        name = key.removeprefix("ENV_")
        if name != key and name.isidentifier() and name not in defined and flags + verb == "s":
            # An empty user would mean root, and an empty directory would mean /.
            return placeholders.variable(name, allow_empty=option not in ("user", "directory"))
        if key == "host_node_name" and key not in defined and option != "user":
            return placeholders.HOSTNAME
        if key == "process_num" and option != "user":
            return placeholders.template(_process_number(first_number, flags, verb))
        return match[0]

    return _EXPANSION.sub(replace, text)


def _process_number(first_number: int, flags: str, verb: str) -> str:
    """Return a template for `%(process_num)d` that is also correct for replicas added later."""
    if verb not in "diusroxX":
        raise ValueError(f"%(process_num){flags}{verb} is not an integer format")
    number = f"add .Task.Slot {first_number - 1}"
    if verb in "sr":
        flags = flags.lstrip("0")  # Python pads strings with spaces
    if flags or verb in "oxX":
        return f'printf "%{flags}{verb if verb in "oxX" else "d"}" ({number})'
    return ".Task.Slot" if first_number == 1 else number


def _shorten(error: Exception) -> str:
    """Return Supervisor's error message without its list of all available names."""
    if unset := _UNSET.search(str(error)):
        return f"{unset[1]} needs the variable {unset[2]}: set it to the value supervisord uses"
    message = re.sub(r"\. Available names: .*", "", str(error), flags=re.DOTALL)
    return placeholders.render_variables(placeholders.render_templates(message))
