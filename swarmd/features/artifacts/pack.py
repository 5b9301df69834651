"""Read a local artifact. A directory becomes a tar archive that depends only on its content.

The archive is sorted and uncompressed, and has no times or owners. Of the permissions, it records
only whether a file is executable and whether it is private.
"""

import functools
import os
import re
import stat
import tarfile
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

from swarmd.features.artifacts import formats, git_ignored, limits
from swarmd.features.artifacts.ignore_patterns import Patterns
from swarmd.features.artifacts.limits import ArtifactError

IGNORE_FILE: Final = ".swarmdignore"
_ALWAYS_IGNORED: Final = frozenset({".git", ".hg", ".svn", "__pycache__"})
_ADVICE: Final = f"list what is not needed in {IGNORE_FILE}"
_SQLITE_HEADER: Final = b"SQLite format 3\0"
_SQLITE_PAGE_BYTES: Final = 512  # every page size is a multiple
_KEY: Final = re.compile(
    rb"-----BEGIN [A-Z ]*PRIVATE KEY[A-Z ]*-----(\s|\\[rn])+([A-Za-z0-9+/]{40}|[A-Za-z-]+: )"
    rb"|^PuTTY-User-Key-File-|^AGE-SECRET-KEY-1",
    re.MULTILINE,
)
_KEY_SUFFIXES: Final = (".key", ".p12", ".pfx", ".jks", ".keystore")  # These may have no header.
_MAX_KEY_BYTES: Final = 64 << 10
_END: Final = bytes(2 * tarfile.BLOCKSIZE)


class LocalArtifact:
    """A file or directory that can be read several times. Raises ArtifactError or OSError."""

    def __init__(
        self, path: Path, private_files: Iterable[Path] = (), *, omits: bool = True
    ) -> None:
        """List the files. `omits` leaves out the private ones and any virtual environment."""
        self._path = path
        self._entries: list[tarfile.TarInfo] = []
        self._private = set(filter(None, map(_identify, private_files)))
        self._omits = omits
        self.omitted: list[str] = []
        """The private files that it leaves out."""
        self.has_omissions = False
        if path.is_dir():
            self._patterns = Patterns.read(path / IGNORE_FILE)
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

    def ignored_by_git(self) -> list[str]:
        """Return the packed paths that Git ignores and that the ignore file does not confirm."""
        return list(dict.fromkeys(self._ignored_files.values()))

    def secrets(self) -> list[str]:
        """Return the env files and private keys among those paths."""
        return [name for name in self._ignored_files if _is_secret(self._path, name)]

    @functools.cached_property
    def _ignored_files(self) -> dict[str, str]:
        files = [entry.name for entry in self._entries if not entry.isdir()]
        return git_ignored.find(self._path.resolve(), files, self._patterns) if files else {}

    def databases(self) -> list[str]:
        """Return the packed SQLite databases that the ignore file does not confirm."""
        return [
            entry.name
            for entry in self._entries
            if entry.isfile()
            and entry.size >= _SQLITE_PAGE_BYTES
            and entry.size % _SQLITE_PAGE_BYTES == 0
            and self._patterns.ignores(entry.name, is_directory=False) is not False
            and _is_database(self._path / entry.name)
        ]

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
        for entry in self._walk(self._path.resolve()):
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

    def _walk(self, root: Path, parent: str = "") -> Iterator[tarfile.TarInfo]:
        for path in sorted((root / parent).iterdir(), key=os.fsencode):
            name, info = parent + path.name, path.lstat()
            is_directory = stat.S_ISDIR(info.st_mode)
            ignores = self._patterns.ignores(name, is_directory=is_directory)
            if ignores or path.name in _ALWAYS_IGNORED or name == IGNORE_FILE:
                continue
            if self._omits and not self._patterns.names(name, is_directory=is_directory):
                if is_private := _identify(path) in self._private:
                    self.omitted.append(name)
                if is_private or os.path.lexists(path / "pyvenv.cfg"):
                    self.has_omissions = True
                    continue
            yield _describe(root, name, info)
            if is_directory:
                yield from self._walk(root, f"{name}/")

    def _archive(self) -> Iterator[bytes]:
        for entry in self._entries:
            yield _header(entry)
            if entry.isfile():
                yield from _read(self._path / entry.name, entry.size)
                yield _padding(entry)
        yield _END


def _identify(path: Path) -> tuple[int, int] | None:
    """Return what a file has in common with all links to it, or None if there is no such file."""
    try:
        info = path.stat()
    except (OSError, ValueError):
        return None
    return None if stat.S_ISDIR(info.st_mode) else (info.st_dev, info.st_ino)


def _is_secret(root: Path, name: str) -> bool:
    if "/.env" in f"/{name}" or name.endswith(_KEY_SUFFIXES):
        return True
    path = root / name
    is_small = path.is_file() and path.stat().st_size <= _MAX_KEY_BYTES
    return is_small and bool(_KEY.search(path.read_bytes()))


def _is_database(path: Path) -> bool:
    with path.open("rb") as file:
        return file.read(len(_SQLITE_HEADER)) == _SQLITE_HEADER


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
        if not target.is_relative_to(root):
            raise ArtifactError(
                f"the link {name} points outside the directory, to {target}; {_ADVICE}"
            )
        if entry.linkname.startswith("/"):
            raise ArtifactError(
                f"the link {name} has the absolute target {entry.linkname}, which differs on a"
                f" node; make it relative, or {_ADVICE}"
            )
    else:
        raise ArtifactError(f"{name} is not a file, a directory or a link; {_ADVICE}")
    return entry
