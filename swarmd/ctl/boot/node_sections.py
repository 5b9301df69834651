"""Find the sections that run a node in the configuration of the operator's own supervisord.

This reads the files, because that supervisord may be stopped or require a password.
"""

import configparser
import contextlib
import glob
import os
import re
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from supervisor import datatypes

from swarmd.state import locations
from swarmd.state.state_dir import supervisord_socket

_USUAL_FILES: Final = ("/etc/supervisor/supervisord.conf", "/etc/supervisord.conf")
_FILE_FLAG: Final = re.compile(r"\0(?:-[nskt]*c\0?|--conf\w*[=\0])([^\0]+)")
_NODE_COMMAND: Final = re.compile(r"""(^|[\s/'"])swarmd['"]?(\s+run\b|\s+-|$)""")


class Section(NamedTuple):
    """A program section that runs a node."""

    name: str
    file: Path
    state_dir: Path
    autostart: bool
    conf: Path
    """The main configuration file of its supervisord."""
    socket: str
    """The Unix socket of its supervisord, or ""."""
    is_supervisord_running: bool

    def __str__(self) -> str:
        return f"[{self.name}] in {self.file}"

    @property
    def removal(self) -> str:
        return f"delete {self}, and run `supervisorctl update`"


def find(state_dir: Path) -> list[Section]:
    """Return the sections that run the node of a state directory."""
    return [section for section in find_all() if _is_same(section.state_dir, state_dir)]


def find_all() -> Iterator[Section]:
    """Yield the sections in the usual files, and in those of the running supervisords."""
    running = set(_running_confs())
    for conf in sorted({*map(Path, _USUAL_FILES), *filter(None, running)}):
        main = _read(conf)
        socket = main.get("unix_http_server", "file", fallback="")
        is_running = conf in running or (None in running and str(conf) in _USUAL_FILES)
        patterns = main.get("include", "files", fallback="").split()
        included = (name for item in patterns for name in glob.glob(str(conf.parent / item)))  # noqa: PTH207
        for file in (conf, *map(Path, sorted(included))):
            for name, keys in _read(file).items():
                if name.startswith("program:") and _NODE_COMMAND.search(keys.get("command", "")):
                    with contextlib.suppress(ValueError):  # supervisord refuses the file too
                        root = state_dir_of(keys, locations.default().state_dir)
                        autostart = datatypes.boolean(keys.get("autostart", "true"))
                        if not _is_same(socket, supervisord_socket(root)):  # swarmd's own
                            yield Section(name, file, root, autostart, conf, socket, is_running)


def parse(path: Path) -> configparser.RawConfigParser:
    """Parse one file of a supervisord. May raise OSError, ValueError or configparser.Error."""
    conf = configparser.RawConfigParser(inline_comment_prefixes=(";", "#"), strict=False)
    conf.read_string(path.read_text(encoding="utf-8-sig").replace("%(here)s", str(path.parent)))
    return conf


def state_dir_of(section: Mapping[str, str], default: str | Path) -> Path:
    """Return the state directory that a section selects. May raise ValueError."""
    variables = datatypes.dict_of_key_value_pairs(section.get("environment", ""))
    flag = re.search(r"\s(?:--state-dir|-d)[=\s]+[\"']?([^\s\"']+)", section.get("command", ""))
    return Path(flag[1] if flag else variables.get("SWARMD_STATE_DIR", default))


def conf_argument(command: Sequence[str]) -> Path | None:
    """Return the configuration file on a supervisord's command line, if any."""
    return next(map(Path, conf_arguments(command)), None)


def conf_arguments(command: Sequence[str]) -> list[str]:
    return _FILE_FLAG.findall("\0".join(command))


def _running_confs() -> Iterator[Path | None]:
    """Yield the file of each supervisord of root or this user, or None if it uses a default."""
    import psutil  # noqa: PLC0415 - slow to import

    for process in psutil.process_iter():
        with contextlib.suppress(psutil.Error):
            command = process.cmdline()
            is_supervisord = any(word.endswith("supervisord") for word in command[:4])
            if is_supervisord and process.uids().real in (0, os.getuid()):
                conf = conf_argument(command)
                yield conf if conf is None or conf.is_absolute() else process.cwd() / conf


def _read(path: Path) -> configparser.RawConfigParser:
    with contextlib.suppress(OSError, ValueError, configparser.Error):
        if path.is_file():
            return parse(path)
    return configparser.RawConfigParser()


def _is_same(path: str | Path, other: Path) -> bool:
    return os.path.realpath(path) == os.path.realpath(other)
