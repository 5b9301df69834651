"""Read a local artifact. A directory becomes a tar archive that depends only on its content.

The archive is sorted and uncompressed, and has no times or owners. Of the permissions, it records
only whether a file is executable and whether it is private.
"""

import os
import stat
import tarfile
from collections.abc import Iterator, Sequence
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Final

from swarmd.artifacts import formats, limits
from swarmd.artifacts.limits import ArtifactError

IGNORE_FILE: Final = ".swarmdignore"
_ALWAYS_IGNORED: Final = (".git", ".hg", ".svn", "__pycache__", f"/{IGNORE_FILE}")
_ADVICE: Final = f"list what is not needed in {IGNORE_FILE}"
_END: Final = bytes(2 * tarfile.BLOCKSIZE)


class LocalArtifact:
    """A file or directory that can be read several times. Raises ArtifactError or OSError."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._entries: list[tarfile.TarInfo] = []
        if path.is_dir():
            self._list_entries()
        else:
            self._check_file()

    def chunks(self) -> Iterator[bytes]:
        """Yield the artifact's content."""
        if not self._entries:
            yield from _read(self._path, self.size)
            return
        buffer = bytearray()
        for part in self._archive():
            buffer += part
            if len(buffer) >= limits.CHUNK_BYTES:
                yield bytes(buffer)
                buffer.clear()
        yield bytes(buffer)

    def _check_file(self) -> None:
        info = self._path.stat()
        if not stat.S_ISREG(info.st_mode):
            raise ArtifactError("not a regular file or a directory")
        self.size = info.st_size
        limits.check_size(self.size)
        with self._path.open("rb") as file:
            formats.detect(self._path.name, file.read(formats.HEADER_BYTES))

    def _list_entries(self) -> None:
        self.size = len(_END)
        for entry in _walk(self._path.resolve(), _read_patterns(self._path)):
            self._entries.append(entry)
            self.size += len(_header(entry)) + entry.size + len(_padding(entry))
            if len(self._entries) > limits.MAX_ENTRIES:
                raise ArtifactError(f"more than {limits.MAX_ENTRIES} files; {_ADVICE}")
            try:
                limits.check_size(self.size)
            except ArtifactError as error:
                raise ArtifactError(f"{error}; {_ADVICE}") from error
        if not self._entries:
            raise ArtifactError("the directory is empty")

    def _archive(self) -> Iterator[bytes]:
        for entry in self._entries:
            yield _header(entry)
            if entry.isfile():
                yield from _read(self._path / entry.name, entry.size)
                yield _padding(entry)
        yield _END


def _header(entry: tarfile.TarInfo) -> bytes:
    return entry.tobuf(tarfile.GNU_FORMAT, "utf-8", "surrogateescape")


def _padding(entry: tarfile.TarInfo) -> bytes:
    return bytes(-entry.size % tarfile.BLOCKSIZE)


def _read(path: Path, size: int) -> Iterator[bytes]:
    with path.open("rb") as file:
        while size > 0 and (data := file.read(limits.CHUNK_BYTES)):
            size -= len(data)
            yield data
        if size or file.read(1):
            raise ArtifactError(f"{path} changed while it was being read; try again")


def _read_patterns(root: Path) -> list[str]:
    try:
        lines = (root / IGNORE_FILE).read_text(encoding="utf-8-sig", errors="surrogateescape")
    except FileNotFoundError:
        lines = ""
    patterns = [line for line in map(str.strip, lines.splitlines()) if line and line[0] != "#"]
    for pattern in patterns:
        if pattern.startswith("!") or "**" in pattern.removeprefix("**/"):
            raise ArtifactError(f'{IGNORE_FILE}: {pattern}: "!" and "**" are not supported')
    return [*_ALWAYS_IGNORED, *patterns]


def _matches(pattern: str, parts: Sequence[str], *, is_directory: bool) -> bool:
    """Match a path as .gitignore does: a pattern with a slash starts at the root."""
    if pattern.endswith("/") and not is_directory:
        return False
    is_anchored = "/" in pattern.rstrip("/") and not pattern.startswith("**/")
    names = pattern.removeprefix("**/").removeprefix("./").strip("/").split("/")
    compared = parts if is_anchored else parts[-len(names) :]
    return len(compared) == len(names) and all(map(fnmatchcase, compared, names))


def _walk(
    root: Path, patterns: Sequence[str], parents: tuple[str, ...] = ()
) -> Iterator[tarfile.TarInfo]:
    for path in sorted(root.joinpath(*parents).iterdir(), key=os.fsencode):
        parts, info = (*parents, path.name), path.lstat()
        is_directory = stat.S_ISDIR(info.st_mode)
        if not any(_matches(pattern, parts, is_directory=is_directory) for pattern in patterns):
            yield _describe(root, "/".join(parts), info)
            if is_directory:
                yield from _walk(root, patterns, parts)


def _describe(root: Path, name: str, info: os.stat_result) -> tarfile.TarInfo:
    entry = tarfile.TarInfo(name)
    entry.mode = 0o755 if info.st_mode & stat.S_IXUSR else 0o644
    if not info.st_mode & stat.S_IROTH:
        entry.mode &= 0o700
    if stat.S_ISREG(info.st_mode):
        entry.size = info.st_size
    elif stat.S_ISDIR(info.st_mode):
        entry.type = tarfile.DIRTYPE
    elif stat.S_ISLNK(info.st_mode):
        entry.type, entry.linkname = tarfile.SYMTYPE, os.readlink(root / name)  # noqa: PTH115 - verbatim
        target = Path(os.path.realpath(root / name))
        if entry.linkname.startswith("/") or not target.is_relative_to(root):
            raise ArtifactError(
                f"the link {name} points outside the directory, to {entry.linkname}; {_ADVICE}"
            )
    else:
        raise ArtifactError(f"{name} is not a file, a directory or a link; {_ADVICE}")
    return entry
