"""The systemd user unit of a personal node.

Without lingering, a logout would stop the unit. It therefore has lingering as a condition, so that
it can always be installed, and takes effect after `loginctl enable-linger`.
"""

import contextlib
import os
import pwd
import re
import sys
from pathlib import Path
from typing import Final

from swarmd.launcher import swarmd_command
from swarmd.state import locations
from swarmd.state.state_dir import READABLE_DIR, make_directory, update_file
from swarmd.system.files.flushing import flush

UNIT: Final = "swarmd.service"
_LINGERING: Final = Path("/var/lib/systemd/linger")
_LOGIND: Final = Path("/run/systemd/seats")
_HEADER: Final = "# `swarmd start` overwrites this file. For changes: systemctl --user edit swarmd"
_VARIABLES: Final = ("PATH", "PYTHONPATH", "TMPDIR", "XDG_CONFIG_HOME", "XDG_STATE_HOME")
_TEXT: Final = """{header}
[Unit]
Description=swarmd personal node
# The unit does nothing without lingering, or once swarmd or its state is removed.
ConditionPathExists={lingering}
ConditionFileIsExecutable={program}
{state_condition}
StartLimitIntervalSec=0

[Service]
Type=notify
NotifyAccess=exec
Environment={variables}
ExecStart={start}
ExecReload={reload}
ExecStop={stop}
KillMode=mixed
TimeoutStartSec=120
TimeoutStopSec=120
Restart=on-failure
RestartSec=5
RestartPreventExitStatus=78
OOMPolicy=continue
LimitCORE=0
TasksMax=infinity
Delegate=yes

[Install]
WantedBy=default.target
"""
_NEEDS_ESCAPE: Final = re.compile(r"""[\\"'$\x00-\x1f\x7f\udc80-\udcff]""")


def is_personal(state_dir: Path) -> bool:
    """Return whether this is the state directory of the user's default personal node."""
    return locations.of_state_dir(state_dir) is not locations.SYSTEM


def configuration() -> Path:
    return Path(locations.personal().state_dir, "supervisord.conf")


def is_lingering() -> bool:
    return (_LINGERING / account().pw_name).exists()


def is_installed() -> bool:
    """Return whether the user's unit is the one that `install` has written for this node."""
    return _state_condition() in _read().splitlines()


def is_enabled() -> bool:
    return is_installed() and _link().is_symlink()


def starts_at_boot() -> bool:
    """Return whether the unit is enabled, and the user's systemd lingers and works."""
    return is_enabled() and is_lingering() and Path(f"/run/user/{os.geteuid()}/systemd").exists()


def install() -> bool:
    """Write the unit, unless it cannot work or another one has its name. Return whether it changed.

    Only a new unit is enabled, so that `systemctl --user disable` lasts.
    """
    old, is_free = _read(), is_installed() or not os.path.lexists(path())
    if not is_free or (text := _choose_text()) in ("", old):
        return False
    with contextlib.suppress(OSError):  # the user is then advised to use a crontab
        make_directory(_link().parent, READABLE_DIR)
        update_file(path(), text.encode())
        if not old:
            _link().symlink_to(path())
            flush(_link().parent)
    return True


def is_expected() -> bool:
    """Return whether the node has been started in a way that installs the unit."""
    return os.path.lexists(configuration()) and bool(_choose_text())


def _choose_text() -> str:
    """Return the text of the unit, or "" if this user cannot have one."""
    has_own_home = os.path.realpath(Path.home()) == os.path.realpath(account().pw_dir)
    programs = _find_programs() if has_own_home and _LOGIND.exists() else None
    return _render(*programs) if programs else ""


def account() -> pwd.struct_passwd:
    try:
        return pwd.getpwuid(os.geteuid())
    except KeyError:
        return pwd.struct_passwd((str(os.geteuid()), "", 0, 0, "", "/nonexistent", ""))


def path() -> Path:
    """Return the file. systemd does not know of an XDG_CONFIG_HOME that only the shell sets."""
    return Path(account().pw_dir, ".config/systemd/user", UNIT)


def _link() -> Path:
    return path().parent / "default.target.wants" / UNIT


def _read() -> str:
    try:
        text = path().read_text(errors="replace")
    except OSError:
        return ""
    return text if text.startswith(_HEADER) else ""


def _state_condition() -> str:
    return f"ConditionPathExists={_escape(configuration())}"


def _find_programs() -> tuple[Path, Path] | None:
    """Return swarmd and its own supervisord, by the first paths that an upgrade keeps."""
    script = Path(swarmd_command()[0])
    if script.name != "swarmd":
        script = Path(sys.executable).with_name("swarmd")
    while script.is_file():
        supervisord = script.with_name("supervisord")
        if supervisord.is_file() and supervisord.resolve().parent == script.resolve().parent:
            return script, supervisord
        if not script.is_symlink():
            break
        script = Path(os.path.normpath(script.parent.resolve() / script.readlink()))
    return None


def _render(program: Path, supervisord: Path) -> str:
    """Return the text of the unit, or "" if a path has characters that systemd would interpret."""
    conf = configuration()
    if _NEEDS_ESCAPE.search(f"{program}{supervisord}{conf}"):
        return ""
    variables = (f"{name}={os.environ[name]}" for name in _VARIABLES if name in os.environ)
    return _TEXT.format(
        header=_HEADER,
        lingering=_escape(_LINGERING / account().pw_name),
        program=_escape(program),
        state_condition=_state_condition(),
        variables=_quote(*(text for text in variables if not _NEEDS_ESCAPE.search(text))),
        start=_quote(program, "unit", "start", supervisord, "--configuration", conf),
        reload=_quote(program, "reload"),
        stop=_quote(program, "unit", "stop", "--configuration", conf),
    )


def _quote(*words: object) -> str:
    return " ".join(f'"{_escape(word)}"' if " " in str(word) else _escape(word) for word in words)


def _escape(text: object) -> str:
    return str(text).replace("%", "%%")
