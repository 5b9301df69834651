"""Read a local artifact. A directory becomes a tar archive that depends only on its content.

The archive is sorted and uncompressed, and has no times or owners. Of the permissions, it records
only whether a file is executable and whether it is private.
"""

# ruff: noqa: PTH115, PTH116, PTH208 - pathlib takes longer than the system calls for each file

import functools
import hashlib
import marshal
import os
import re
import stat
import struct
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final, NamedTuple

from swarmd.features.artifacts import digest_cache, formats, git_ignored, limits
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
_ENV_FILE: Final = re.compile(r"(^|/)\.env(?!.*\.(example|sample|dist)$)")
_KEY_SUFFIXES: Final = (".key", ".p12", ".pfx", ".jks", ".keystore")  # These may have no header.
_MAX_KEY_BYTES: Final = 64 << 10
_MARSHAL_VERSION: Final = 2  # Later ones can encode equal values differently.
_BLOCK_BYTES: Final = 512
_END: Final = bytes(2 * _BLOCK_BYTES)
_NAME_BYTES: Final = 100
_HEADER: Final = struct.Struct("100s 8s 8s 8s 12s 12s 8s c 100s 255s")
_CHECKSUM: Final = slice(148, 155)
_FILE, _LINK, _DIRECTORY, _LONG_TARGET, _LONG_NAME = b"0", b"2", b"5", b"K", b"L"

_Stamp = tuple[int, int, int, int]
"""A file's device, inode, modification time and change time."""


class _Entry(NamedTuple):
    name: str
    kind: bytes
    mode: int
    size: int = 0
    target: str = ""
    stamp: _Stamp | None = None


class LocalArtifact:
    """A file or directory that can be read several times. Raises ArtifactError or OSError."""

    def __init__(
        self, path: Path, private_files: Iterable[Path] = (), *, omits: bool = True
    ) -> None:
        """List the files. `omits` leaves out the private ones and any virtual environment."""
        self._path = path
        self._root = Path(os.path.realpath(path))
        self._entries: list[_Entry] = []
        self._private = set(filter(None, map(_identify, private_files)))
        self._omits = omits
        self.omitted: list[str] = []
        """The private files that it leaves out."""
        self.has_omissions = False
        self.has_changed = False
        """Whether a file that was read no longer had the metadata with which it was listed."""
        self._file: _Entry | None = None
        if path.is_dir():
            self._patterns = Patterns.read(path / IGNORE_FILE)
            self._list_entries()
        else:
            self._check_file()

    def chunks(self) -> Iterator[bytes]:
        """Yield the artifact's content."""
        if self._file:
            yield from self._read(self._file)
            return
        buffer = bytearray()
        for part in self._archive():
            buffer += part
            if len(buffer) >= limits.CHUNK_BYTES:
                yield bytes(buffer)
                buffer.clear()
        yield bytes(buffer)

    @functools.cached_property
    def fingerprint(self) -> str:
        """A hash of the listing, or "" if the content could change without changing that."""
        entries = [self._file] if self._file else self._entries
        by_device = {entry.stamp[0]: entry.name for entry in entries if entry.stamp}
        if not digest_cache.has_reliable_times(self._root / name for name in by_device.values()):
            return ""
        listing = marshal.dumps(list(map(tuple, entries)), _MARSHAL_VERSION)
        return hashlib.sha256(listing).hexdigest()

    def ignored_by_git(self) -> list[str]:
        """Return the packed paths that Git ignores and that the ignore file does not confirm."""
        files = self._files()
        return git_ignored.find(self._root, files, self._patterns) if files else []

    def secrets(self) -> list[str]:
        """Return the env files and private keys that neither Git nor the ignore file has."""
        return [
            name
            for name in git_ignored.untracked(self._root, self._files())
            if _is_secret(self._root, name) and not self._patterns.names(name, is_directory=False)
        ]

    def _files(self) -> list[str]:
        return [entry.name for entry in self._entries if entry.kind != _DIRECTORY]

    def databases(self) -> list[str]:
        """Return the packed SQLite databases that the ignore file does not confirm."""
        return [
            entry.name
            for entry in self._entries
            if entry.size >= _SQLITE_PAGE_BYTES
            and entry.size % _SQLITE_PAGE_BYTES == 0
            and self._patterns.ignores(entry.name, is_directory=False) is not False
            and _is_database(self._root / entry.name)
        ]

    def _check_file(self) -> None:
        info = self._path.stat()
        if not stat.S_ISREG(info.st_mode):
            raise ArtifactError("not a regular file or a directory")
        self._file = _describe(self._root, "", info)
        self.size = info.st_size
        limits.check_size(self.size)
        with self._path.open("rb") as file:
            formats.detect(self._path.name, file.read(formats.HEADER_BYTES))

    def _list_entries(self) -> None:
        self.size = len(_END)
        self._walk("")
        if not self._entries:
            raise ArtifactError("the directory is empty")

    def _walk(self, parent: str) -> None:
        directory = f"{self._root}/{parent}"
        for base in sorted(os.listdir(directory), key=os.fsencode):
            name, path = parent + base, directory + base
            if base in _ALWAYS_IGNORED or name == IGNORE_FILE:
                continue
            info = os.lstat(path)
            is_directory = stat.S_ISDIR(info.st_mode)
            if self._patterns.ignores(name, is_directory=is_directory):
                continue
            if self._omits and self._omit(name, path, info):
                continue
            self._add(_describe(self._root, name, info))
            if is_directory:
                self._walk(f"{name}/")

    def _omit(self, name: str, path: str, info: os.stat_result) -> bool:
        """Record a private file or a virtual environment, and return whether to leave it out."""
        if stat.S_ISREG(info.st_mode):
            is_private, is_environment = (info.st_dev, info.st_ino) in self._private, False
        else:
            is_private = stat.S_ISLNK(info.st_mode) and _identify(path) in self._private
            is_environment = os.path.lexists(f"{path}/pyvenv.cfg")
        if not (is_private or is_environment):
            return False
        if self._patterns.names(name, is_directory=stat.S_ISDIR(info.st_mode)):
            return False
        if is_private:
            self.omitted.append(name)
        self.has_omissions = True
        return True

    def _add(self, entry: _Entry) -> None:
        self._entries.append(entry)
        self.size += _packed_size(entry)
        if len(self._entries) > limits.MAX_ENTRIES:
            raise ArtifactError(f"more than {limits.MAX_ENTRIES} files; {_ADVICE}")
        try:
            limits.check_size(self.size)
        except ArtifactError as error:
            raise ArtifactError(f"{error}; {_ADVICE}") from error

    def _archive(self) -> Iterator[bytes]:
        for entry in self._entries:
            yield _header(entry)
            if entry.kind == _FILE:
                yield from self._read(entry)
                yield _padding(entry.size)
        yield _END

    def _read(self, entry: _Entry) -> Iterator[bytes]:
        path, size = f"{self._root}/{entry.name}".removesuffix("/"), entry.size
        file = os.open(path, os.O_RDONLY)
        try:
            while size > 0 and (data := os.read(file, min(size, limits.CHUNK_BYTES))):
                size -= len(data)
                yield data
            info = os.fstat(file)
        finally:
            os.close(file)
        if size or info.st_size != entry.size:
            raise ArtifactError(f"{path} changed while it was being read; try again")
        if _stamp(info) != entry.stamp:
            self.has_changed = True


def _stamp(info: os.stat_result) -> _Stamp:
    return info.st_dev, info.st_ino, info.st_mtime_ns, info.st_ctime_ns


def _identify(path: Path | str) -> tuple[int, int] | None:
    """Return what a file has in common with all links to it, or None if there is no such file."""
    try:
        info = os.stat(path)
    except (OSError, ValueError):
        return None
    return None if stat.S_ISDIR(info.st_mode) else (info.st_dev, info.st_ino)


def _is_secret(root: Path, name: str) -> bool:
    if _ENV_FILE.search(name) or name.endswith(_KEY_SUFFIXES):
        return True
    path = root / name
    is_small = path.is_file() and path.stat().st_size <= _MAX_KEY_BYTES
    return is_small and bool(_KEY.search(path.read_bytes()))


def _is_database(path: Path) -> bool:
    with path.open("rb") as file:
        return file.read(len(_SQLITE_HEADER)) == _SQLITE_HEADER


def _header(entry: _Entry) -> bytes:
    """Return the same header as `tarfile` in GNU format, which takes ten times as long."""
    name, target = _encode(entry.name), _encode(entry.target)
    if entry.kind == _DIRECTORY:
        name += b"/"
    block = _block(name, entry.kind, entry.mode, entry.size, target)
    return _long_text(_LONG_TARGET, target) + _long_text(_LONG_NAME, name) + block


def _long_text(kind: bytes, text: bytes) -> bytes:
    """Return the blocks that precede a header if the text does not fit into it."""
    if len(text) <= _NAME_BYTES:
        return b""
    size = len(text) + 1
    return _block(b"././@LongLink", kind, 0, size, b"") + text + b"\0" + _padding(size)


def _block(name: bytes, kind: bytes, mode: int, size: int, target: bytes) -> bytes:
    owner, time, checksum = b"0" * 7, b"0" * 11, b" " * 8
    numbers = b"%07o" % mode, owner, owner, b"%011o" % size, time, checksum
    block = bytearray(_HEADER.pack(name, *numbers, kind, target, b"ustar  "))
    block[_CHECKSUM] = b"%06o\0" % sum(block.translate(None, b"\0"))
    return bytes(block)


def _packed_size(entry: _Entry) -> int:
    is_short = not entry.target and len(_encode(entry.name)) < _NAME_BYTES
    header_size = _BLOCK_BYTES if is_short else len(_header(entry))
    return header_size + entry.size + -entry.size % _BLOCK_BYTES


def _encode(text: str) -> bytes:
    return text.encode("utf-8", "surrogateescape")


def _padding(size: int) -> bytes:
    return bytes(-size % _BLOCK_BYTES)


def _describe(root: Path, name: str, info: os.stat_result) -> _Entry:
    mode = 0o755 if info.st_mode & stat.S_IXUSR else 0o644
    if not info.st_mode & stat.S_IROTH:
        mode &= 0o700
    if stat.S_ISREG(info.st_mode):
        return _Entry(name, _FILE, mode, info.st_size, "", _stamp(info))
    if stat.S_ISDIR(info.st_mode):
        return _Entry(name, _DIRECTORY, mode)
    if stat.S_ISLNK(info.st_mode):
        return _Entry(name, _LINK, mode, 0, _read_link(root, name))
    raise ArtifactError(f"{name} is not a file, a directory or a link; {_ADVICE}")


def _read_link(root: Path, name: str) -> str:
    target, resolved = os.readlink(root / name), Path(os.path.realpath(root / name))
    if not resolved.is_relative_to(root):
        raise ArtifactError(
            f"the link {name} points outside the directory, to {resolved}; {_ADVICE}"
        )
    if target.startswith("/"):
        raise ArtifactError(
            f"the link {name} has the absolute target {target}, which differs on a"
            f" node; make it relative, or {_ADVICE}"
        )
    return target
