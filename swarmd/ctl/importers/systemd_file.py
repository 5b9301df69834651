"""Find systemd units and their drop-ins, and expand specifiers, as in systemd.unit(5)."""

import grp
import os
import pwd
import re
import socket
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, NoReturn

from swarmd.ctl.importers import owners, placeholders, sources, systemd_syntax
from swarmd.ctl.importers.directives import Directive, Notice, Section
from swarmd.ctl.importers.sources import ConversionError, Location, Source

# Unit directories, highest priority first.
_SYSTEM_PATH: Final = (
    "etc/systemd/system.control",
    "run/systemd/system.control",
    "run/systemd/transient",
    "run/systemd/generator.early",
    "etc/systemd/system",
    "etc/systemd/system.attached",
    "run/systemd/system",
    "run/systemd/system.attached",
    "run/systemd/generator",
    "usr/local/lib/systemd/system",
    "usr/lib/systemd/system",
    "lib/systemd/system",
    "run/systemd/generator.late",
)
_USER_PATH: Final = (
    ".config/systemd/user.control",
    ".config/systemd/user",
    "/etc/xdg/systemd/user",
    "/etc/systemd/user",
    "/run/systemd/user",
    ".local/share/systemd/user",
    "/usr/local/share/systemd/user",
    "/usr/share/systemd/user",
    "/usr/local/lib/systemd/user",
    "/usr/lib/systemd/user",
)
_MACHINE_ID: Final = Path("/etc/machine-id")
_SYSTEM_SPECIFIERS: Final = {
    "t": "/run",
    "S": "/var/lib",
    "C": "/var/cache",
    "L": "/var/log",
    "E": "/etc",
    "D": "/usr/share",
    "T": "/tmp",  # noqa: S108 - defined by systemd
    "V": "/var/tmp",  # noqa: S108
    "h": "/root",
    "s": "/bin/sh",
    "u": "root",
    "U": "0",
    "g": "root",
    "G": "0",
    "%": "%",
}


@dataclass(slots=True)
class Unit:
    """A unit merged with its drop-ins. `account` is set for a unit of `systemctl --user`."""

    name: str
    account: pwd.struct_passwd | None = None
    aliases: list[str] = field(default_factory=list)
    files: list[str] = field(default_factory=list)
    sections: dict[str, Section] = field(default_factory=lambda: defaultdict(Section))
    notices: list[Notice] = field(default_factory=list)
    timers: list["Unit"] = field(default_factory=list)
    sockets: list["Unit"] = field(default_factory=list)

    @property
    def stem(self) -> str:
        return self.name.rpartition(".")[0]

    @property
    def location(self) -> Location:
        return Location(self.files[0])

    @property
    def service(self) -> Section:
        return self.sections["Service"]

    def add(self, source: Source) -> None:
        self.files.append(source.name)
        for section, directive in systemd_syntax.parse(source):
            self.sections[section].add(directive)

    def warn(self, text: str) -> None:
        self.notices.append(Notice(self.location, text))

    def take_words(
        self, *keys: str, split: Callable[[str], list[str]] = systemd_syntax.words
    ) -> Iterator[tuple[Directive, str]]:
        """Consume a list in [Service], and yield each expanded item with its directive."""
        for directive in self.service.take_list(*keys):
            with self.service.converting(directive):
                items = [self.expand(word) for word in split(directive.value)]
            yield from ((directive, item) for item in items)

    def expand(self, text: str, *, templated: bool = False) -> str:
        """Expand specifiers. If the result is `templated`, %H is the node that runs the task."""

        def replace(match: re.Match[str]) -> str:
            if match[1] == "H" and templated:
                return placeholders.HOSTNAME
            if match[1] == "m" and _MACHINE_ID.exists():
                return _MACHINE_ID.read_text().strip()
            value = self._specifiers().get(match[1])
            if value is None:
                raise ValueError(f"unsupported specifier {match[0]}: write its value, or %% for %")
            return value

        return re.sub("%([A-Za-z0-9%])", replace, text)

    def _specifiers(self) -> dict[str, str]:
        prefix, _, instance = self.stem.partition("@")
        parts = {"p": prefix, "i": instance, "j": prefix.rpartition("-")[2]}
        fragment = Path(self.files[0]).absolute()
        return {
            **_SYSTEM_SPECIFIERS,
            **(_user_specifiers(self.account) if self.account else {}),
            **parts,
            **{key.upper(): _unescape_name(value) for key, value in parts.items()},
            "n": self.name,
            "N": self.stem,
            "f": "/" + _unescape_name(instance or prefix).lstrip("/"),
            "d": f"/run/credentials/{self.name}",
            "y": str(fragment),
            "Y": str(fragment.parent),
            "H": socket.gethostname(),
            "l": socket.gethostname().partition(".")[0],
        }


def _unescape_name(text: str) -> str:
    return systemd_syntax.unquote(text.replace("-", "/"))


def _user_specifiers(account: pwd.struct_passwd) -> dict[str, str]:
    try:
        group = grp.getgrgid(account.pw_gid).gr_name
    except KeyError:
        group = str(account.pw_gid)
    return {
        "t": f"/run/user/{account.pw_uid}",
        "S": f"{account.pw_dir}/.local/state",
        "C": f"{account.pw_dir}/.cache",
        "L": f"{account.pw_dir}/.local/state/log",
        "E": f"{account.pw_dir}/.config",
        "D": f"{account.pw_dir}/.local/share",
        "h": account.pw_dir,
        "s": account.pw_shell,
        "u": account.pw_name,
        "U": str(account.pw_uid),
        "g": group,
        "G": str(account.pw_gid),
    }


def load_all(arguments: Sequence[str], run_as: str = "") -> list[Unit]:
    """Load units by path or name, and return the services with their timers and sockets."""
    loaded = {}
    for argument in arguments:
        if not argument.endswith((".service", ".timer", ".socket")):
            raise ConversionError("is not a .service, .timer or .socket", Location(argument))
        loader = _Loader(argument, run_as)
        unit = loader.load(Path(argument).name)
        loaded[unit.name] = unit, loader
    services = {name: entry for name, entry in loaded.items() if name.endswith(".service")}
    for activator, loader in loaded.values():
        if activator.name.endswith(".service"):
            continue
        is_timer = activator.name.endswith(".timer")
        if not is_timer:
            _check_socket(activator)
        section, key = ("Timer", "Unit") if is_timer else ("Socket", "Service")
        name = (
            activator.sections[section].parse(activator.expand, key) or f"{activator.stem}.service"
        )
        if not name.endswith(".service"):
            raise ConversionError(f"starts {name}, which is not a service", activator.location)
        unit = services[name][0] if name in services else loader.load(name)
        unit = services.setdefault(unit.name, (unit, loader))[0]
        (unit.timers if is_timer else unit.sockets).append(activator)
    for unit, loader in services.values():
        loader.report_activators(unit)
    return [unit for unit, _ in services.values()]


def _check_socket(unit: Unit) -> None:
    if not unit.sections["Socket"].peek("ListenStream"):
        raise ConversionError("has no ListenStream=, so there is no socket to pass", unit.location)
    if unit.sections["Socket"].parse(systemd_syntax.boolean, "Accept"):
        reason = "has Accept=yes, but a task cannot be started for each connection"
        raise ConversionError(reason, unit.location)


class _Loader:
    """Load units from the search path that a command-line argument belongs to.

    For ROOT/lib/systemd/system/web.service that is the search path below ROOT, so a copy of
    another host's files can be converted too.
    """

    def __init__(self, argument: str, run_as: str) -> None:
        path = Path(argument)
        self._directory = path.parent
        directory = Path(os.path.normpath(path.absolute().parent))
        if directory.suffix in (".wants", ".requires"):
            directory = directory.parent
        local = _find([path.parent], path.name)
        if local is None and "/" in argument:
            _raise_not_found([path.parent], Location(argument))
        self._owner, self._account = None, None
        base, search_path = Path("/"), list[str](_SYSTEM_PATH)
        if run_as or directory.match("systemd/user"):
            self._owner = owners.resolve(run_as, local)
            self._account = _account(self._owner.name, argument)
            base, search_path = Path(self._account.pw_dir), list(_USER_PATH)
        relative = next((entry for entry in search_path if directory.match(entry)), "")
        if relative and not relative.startswith("/"):
            base = directory.parents[relative.count("/")]
        self._installed_path = [base / entry for entry in search_path]
        installed = _find(self._installed_path, path.name)
        self._is_installed = bool(
            relative or local is None or (installed and _target(installed) == _target(local))
        )
        self._path = self._installed_path if self._is_installed else [path.parent]

    def load(self, name: str) -> Unit:
        requested = Location(str(self._directory / name))
        if "@." in name:
            example = name.replace("@.", "@NAME.")
            raise ConversionError(f"is a template: name an instance, as in {example}", requested)
        path = _find(self._path, name)
        if path is None:
            _raise_not_found(self._path, requested)
        local = _find([self._directory], name)
        if is_masked := _target(path) == Path(os.devnull):
            if local is None or _target(local) == Path(os.devnull):
                raise ConversionError("is masked: pass the path of the real unit file", requested)
            path = local
        elif path.is_symlink() and (aliased := _find(self._path, _target(path).name)):
            name, path = _instantiate(aliased.name, name), aliased
        unit = Unit(name, self._account, self._aliases(name, path))
        unit.add(sources.read(path))
        if is_masked:
            unit.warn("is masked in systemd, but the converted service will run")
        if local and _target(local).name == path.name and _target(local) != _target(path):
            unit.warn(f"overrides {local} and is converted instead")
        self._add_drop_ins(unit)
        if name.endswith(".service"):
            self._report_user(unit)
        return unit

    def _aliases(self, name: str, path: Path) -> list[str]:
        required = self._is_installed  # a home directory may be searchable but not readable
        entries = (entry for parent in self._path for entry in _list(parent, required=required))
        links = (link for link in entries if link.is_symlink() and _target(link).name == path.name)
        names = {
            _instantiate(link.name, name) for link in links if not re.search(r"@[^.]", link.name)
        }
        return sorted(names - {name})

    def _add_drop_ins(self, unit: Unit) -> None:
        for path in _drop_ins(self._path, unit, ".d"):
            if path.suffix == ".conf":
                unit.add(sources.read(path))
        for key in ("Wants", "Requires"):
            for link in _drop_ins(self._path, unit, f".{key.lower()}"):
                unit.sections["Unit"].add(Directive(key, link.name, Location(str(link))))
        if not self._is_installed:
            for path in _drop_ins(self._installed_path, unit, ".d", required=False):
                unit.warn(f"is not the installed unit file, so {path} is not applied")

    def _report_user(self, unit: Unit) -> None:
        if self._owner:
            unit.notices += self._owner.notices(unit.files[0])
        elif not self._is_installed and not unit.service.peek("User", "DynamicUser"):
            unit.warn("runs as root; use --run-as USER if this is a unit of `systemctl --user`")

    def report_activators(self, unit: Unit) -> None:
        """Warn about other units that start this service."""
        for kind, advice in (
            ("socket", "pass it as an argument, unless the program opens its own socket"),
            ("path", "file changes do not start the service"),
            ("timer", "pass the timer as an argument to keep the schedule"),
        ):
            path = _find(self._path, f"{unit.stem}.{kind}")
            if path and not {"timer": unit.timers, "socket": unit.sockets}.get(kind):
                unit.warn(f"{path.name} is not converted: {advice}")


def _account(user: str, argument: str) -> pwd.struct_passwd:
    try:
        return pwd.getpwuid(int(user)) if user.isdecimal() else pwd.getpwnam(user)
    except KeyError as error:
        reason = f"user {user} does not exist on this host: use --run-as with an existing user"
        raise ConversionError(reason, Location(argument)) from error


def _template(name: str) -> str:
    return re.sub(r"@.*\.", "@.", name)


def _instantiate(template: str, name: str) -> str:
    """Insert the instance of `name` into a template's name."""
    return template.replace("@.", f"@{Path(name).stem.partition('@')[2]}.")


def _target(path: Path) -> Path:
    return Path(os.path.realpath(path))


def _find(directories: Sequence[Path], name: str) -> Path | None:
    paths = (directory / file for file in (name, _template(name)) for directory in directories)
    return next(filter(os.path.lexists, paths), None)


def _raise_not_found(directories: Sequence[Path], location: Location) -> NoReturn:
    """Report a unit as missing, unless it may be in a directory that cannot be read."""
    for directory in directories:
        _list(directory)
    raise ConversionError("no such unit file", location)


def _list(directory: Path, *, required: bool = True) -> list[Path]:
    """List a directory. A `required` one must be readable, because it may hold restrictions."""
    try:
        return [path for path in directory.iterdir() if not path.name.startswith(".")]
    except (FileNotFoundError, NotADirectoryError):
        return []
    except OSError as error:
        if not required:
            return []
        reason = sources.describe_unreadable(error)
        raise ConversionError(reason, Location(str(directory))) from error


def _drop_ins(
    directories: Sequence[Path], unit: Unit, suffix: str, *, required: bool = True
) -> list[Path]:
    """Return drop-ins sorted by file name. If names are equal, the highest priority wins."""
    kind = unit.name.rpartition(".")[2]
    groups = [_drop_in_names(name) for name in (unit.name, *unit.aliases)]
    by_name: dict[str, Path] = {}
    for names in (*groups, [kind]):
        for directory in directories:
            for name in names:
                for path in _list(directory / f"{name}{suffix}", required=required):
                    by_name.setdefault(path.name, path)
    return [by_name[name] for name in sorted(by_name)]


def _drop_in_names(name: str) -> list[str]:
    """Return the names whose drop-ins apply: a-b@x.service, a-b@.service, a-.service and so on."""
    stem, _, kind = name.rpartition(".")
    prefix, _, instance = stem.partition("@")
    parents = [prefix[: dash.end()] for dash in re.finditer("-", prefix)][::-1]
    names = [name, _template(name), *(f"{parent}.{kind}" for parent in parents)]
    if instance:
        names += [f"{parent}@{part}.{kind}" for parent in parents for part in (instance, "")]
    return names
