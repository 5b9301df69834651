"""Find the links, such as `current`, through which a project reaches its releases.

A process knows only the real path of its directory. The link is in the shell's PWD.
"""

import contextlib
import os
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from swarmd.errors import InvalidArgumentError
from swarmd.system.processes import proc_stat

CURRENT: Final = "current"
_RELEASES: Final = "releases"
_VERSION: Final = re.compile(r"[0-9a-f]{7,}|[\d._-]")


def working_directory() -> Path:
    """Return the directory as the shell names it, so that a link is kept."""
    try:
        real = Path.cwd()
    except OSError as error:
        raise InvalidArgumentError(f"cannot use the current directory: {error.strerror}") from error
    paths = map(Path, (os.environ.get("PWD", ""), *_read_sudo_directories()))
    links = (path for path in paths if path.is_absolute() and has_link(path))
    return next((link for link in links if resolve(link) == real), real)


def describe_stale_shell() -> str:
    """Return a message if the shell's link has been switched since it entered the directory."""
    link = Path(os.environ.get("PWD") or next(_read_sudo_directories(), ""))
    with contextlib.suppress(OSError):
        if link.is_absolute() and has_link(link) and are_releases(link, real := Path.cwd()):
            return (
                f"{link} now points to {resolve(link)}, but this shell is still in {real}: run"
                f" `cd {link}`"
            )
    return ""


def _read_sudo_directories() -> Iterator[str]:
    """sudo removes PWD for its command, but root can read the environment of sudo itself."""
    pid = os.getppid() if os.environ.get("SUDO_USER") else 0
    with contextlib.suppress(OSError):
        while pid:
            if Path(f"/proc/{pid}/comm").read_bytes().startswith(b"sudo"):
                entries = os.fsdecode(Path(f"/proc/{pid}/environ").read_bytes()).split("\0")
                yield from (text[4:] for text in entries if text.startswith("PWD="))
            pid = int(proc_stat.read(pid)[proc_stat.PARENT])


def resolve(path: Path) -> Path:
    return Path(os.path.realpath(path))  # never raises, unlike Path.resolve


def leads_to(text: str, directory: Path | str) -> bool:
    """Return whether a stored path names the directory now. An empty or relative one does not."""
    return text.startswith("/") and os.path.realpath(text) == os.path.realpath(directory)


def has_link(path: Path) -> bool:
    return resolve(path) != Path(os.path.normpath(path))


def find_links(directory: Path) -> list[Path]:
    """Return the links to a real directory that are beside it, or beside its parent."""
    links: list[Path] = []
    for place in directory.parents[:2]:
        with contextlib.suppress(OSError), os.scandir(place) as entries:
            links += (Path(entry) for entry in entries if entry.is_symlink())
    return sorted(link for link in links if resolve(link) == directory)


def find_unnamed_link(directory: Path) -> Path | None:
    """Return the link that the user may have meant by a real directory.

    That is a `current` link, or any nearby one if sudo has hidden the shell's directory.
    """
    is_known = any(resolve(Path(text)) == directory for text in _read_sudo_directories())
    is_hidden = bool(os.environ.get("SUDO_USER")) and not is_known
    return next((link for link in find_links(directory) if is_hidden or link.name == CURRENT), None)


def are_releases(first: Path, second: Path) -> bool:
    """Return whether two directories appear to be different releases of one project.

    Neighbors such as /srv/shop and /srv/blog are not, even if a link points to one of them.
    """
    one, other = resolve(first), resolve(second)
    while one.name == other.name and one.name:  # the same subdirectory of both
        one, other = one.parent, other.parent
    if one == other or one.parent != other.parent:
        return False
    links = [*find_links(one), *find_links(other)]
    if one.parent.name == _RELEASES or any(link.name == CURRENT for link in links):
        return True
    is_linked = bool(links) or has_link(first) or has_link(second)
    return is_linked and differ_only_in_version(one.name, other.name)


def differ_only_in_version(first: str, second: str) -> bool:
    """Compare two names without their numbers, dates and commit IDs."""
    return _VERSION.sub("", first) == _VERSION.sub("", second)
