"""Unpack an untrusted archive into a new directory.

Python 3.11.2 has no extraction filters, so `tarfile` and `zipfile` only read. Symbolic links are
created last, after all files and directories, so nothing is ever written through one. The caller
must keep other users out of the directory until unpacking has finished.
"""

# ruff: noqa: PTH101, PTH102, PTH108 - pathlib takes longer than the system calls

import bz2
import contextlib
import errno
import gzip
import lzma
import os
import stat
import struct
import sys
import tarfile
import zipfile
import zlib
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import IO, Any, Final

from swarmd.features.artifacts import formats, limits
from swarmd.features.artifacts.formats import Format
from swarmd.features.artifacts.limits import ArtifactError

if sys.version_info >= (3, 14):
    from compression import zstd
else:
    from backports import zstd

_DECOMPRESSORS: Final[dict[Format, tuple[Callable[..., Any], str]]] = {
    Format.GZIP: (gzip.open, ".gz"),
    Format.BZIP2: (bz2.open, ".bz2"),
    Format.XZ: (lzma.open, ".xz"),
    Format.ZSTD: (zstd.open, ".zst"),
}
_DAMAGED: Final = (
    *(tarfile.TarError, zipfile.BadZipFile, zlib.error, lzma.LZMAError, zstd.ZstdError),
    *(EOFError, ValueError, OverflowError, RuntimeError, MemoryError),
)
_CONFLICTS: Final = frozenset({errno.EEXIST, errno.EISDIR, errno.ENOTDIR})
_END_BLOCK: Final = bytes(tarfile.BLOCKSIZE)
_FILE_MODE: Final = 0o644
_DIRECTORY_MODE: Final = 0o755
_CREATE_FLAGS: Final = os.O_WRONLY | os.O_CREAT | os.O_EXCL
_DISK_BLOCK_BYTES: Final = 4096
_SPACE_CHECK_BYTES: Final = 1 << 20
_MAX_PATH_BYTES: Final = 2048
_MAX_DEPTH: Final = 128
_MAX_QUOTED_CHARS: Final = 200
_MAX_MTIME: Final = 1 << 33
_UTF8_FLAG: Final = 0x800
_UNICODE_PATH_FIELD: Final = 0x7075
_FIELD_HEADER: Final = struct.Struct("<HH")
_WINDOWS_SYSTEMS: Final = frozenset({0, 6, 10, 11, 14})  # FAT, HPFS, NTFS (two values) and VFAT


def unpack(
    archive: Path,
    name: str,
    root: Path,
    owner: tuple[int, int],
    report: Callable[[int], None] = lambda _: None,
) -> None:
    """Unpack into the empty directory `root`, or raise ArtifactError.

    `name` is the name of a single executable, `owner` is the UID and GID of the files, and `report`
    receives the number of bytes written so far.
    """
    tree = _Tree(root.resolve(), owner, report)
    try:
        with archive.open("rb") as file:
            _unpack(file, name, tree)
        tree.create_links()
    except (OSError, *_DAMAGED) as error:
        if isinstance(error, OSError) and error.errno:
            raise limits.disk_error(error, root.parent) from error
        reason = str(error) or "it needs too much memory"
        raise ArtifactError(f"the archive is damaged or unsupported: {reason}") from error


def _unpack(file: IO[bytes], name: str, tree: "_Tree") -> None:
    kind = formats.detect(name, _read_header(file))
    if kind not in _DECOMPRESSORS:
        _unpack_plain(file, kind, name, tree)
        return
    decompress, suffix = _DECOMPRESSORS[kind]
    if name.lower().endswith(suffix) and name[: -len(suffix)].strip("."):
        name = name[: -len(suffix)]
    with decompress(file) as stream:
        header = _read_header(stream)
        _unpack_plain(stream, _detect_compressed(name, header), name, tree)


def _read_header(file: IO[bytes]) -> bytes:
    header = file.read(formats.HEADER_BYTES)
    file.seek(0)
    return header


def _detect_compressed(name: str, header: bytes) -> Format:
    """Return the format of decompressed content. The oldest tar format has no magic number."""
    with contextlib.suppress(tarfile.HeaderError):
        tarfile.TarInfo.frombuf(header, "utf-8", "surrogateescape")
        return Format.TAR
    return Format.TAR if header == _END_BLOCK else formats.detect(name, header)


def _unpack_plain(file: IO[bytes], kind: Format, name: str, tree: "_Tree") -> None:
    if kind in _DECOMPRESSORS:
        raise ArtifactError("the file is compressed twice")
    if kind is Format.TAR:
        _unpack_tar(file, tree)
    elif kind is Format.ZIP:
        _read_to_end(file)
        _unpack_zip(file, tree)
    else:
        tree.add_file(name, _chunks(file), 0, _DIRECTORY_MODE)
        if kind is Format.RUNNABLE_ZIP:
            _open_zip(file).close()


def _chunks(stream: IO[bytes]) -> Iterator[bytes]:
    while data := stream.read(limits.CHUNK_BYTES):
        yield data


def _read_to_end(stream: IO[bytes]) -> None:
    """Make a decompressor verify its checksum, within the size limit."""
    while stream.read(limits.CHUNK_BYTES):
        _check_unpacked_size(stream.tell())


def _check_unpacked_size(size: int) -> None:
    if size > limits.MAX_UNPACKED_BYTES:
        limit = limits.MAX_UNPACKED_BYTES >> 30
        raise ArtifactError(f"unpacks to more than the size limit of {limit} GiB")


class _TarStream:
    """A stream that can check why `tarfile` stopped, which treats a damaged header as the end."""

    def __init__(self, stream: IO[bytes]) -> None:
        self._stream = stream
        self._previous = self._latest = b""

    def read(self, size: int) -> bytes:
        if data := self._stream.read(size):
            self._previous, self._latest = self._latest, data
        return data

    def check_end(self, offset: int) -> None:
        """Raise ReadError unless the end-of-archive blocks start at `offset`."""
        recent = self._previous + self._latest
        rest = recent[len(recent) - (self._stream.tell() - offset) :]
        blocks = (rest + self._stream.read(tarfile.BLOCKSIZE))[: 2 * tarfile.BLOCKSIZE]
        if len(blocks) < tarfile.BLOCKSIZE or any(blocks):  # some programs write only one
            raise tarfile.ReadError(f"invalid or truncated tar header at byte {offset}")


def _unpack_tar(file: IO[bytes], tree: "_Tree") -> None:
    stream = _TarStream(file)
    with tarfile.open(fileobj=stream, mode="r|") as archive:  # type: ignore[call-overload]
        while (entry := archive.next()) is not None:
            archive.members.clear()  # would grow with the archive
            if entry.isdir():
                tree.add_directory(entry.name, entry.mode)
            elif entry.issym():
                tree.add_symlink(entry.name, entry.linkname)
            elif entry.islnk():
                tree.add_hard_link(entry.name, entry.linkname)
            elif entry.isfile():
                content = _tar_content(archive, entry)
                tree.add_file(entry.name, content, entry.size, entry.mode, entry.mtime)
            else:
                raise _entry_error(entry.name, "is a device or another special file")
        stream.check_end(archive.offset)
    _read_to_end(file)


def _tar_content(archive: Any, entry: tarfile.TarInfo) -> Iterator[bytes]:
    """Yield the content of the entry that was just read. `extractfile` is slow for small ones."""
    if entry.issparse():
        yield from _chunks(archive.extractfile(entry))
        return
    remaining = entry.size
    while remaining > 0:
        if not (data := archive.fileobj.read(min(remaining, limits.CHUNK_BYTES))):
            raise tarfile.ReadError("unexpected end of data")
        remaining -= len(data)
        yield data


def _open_zip(file: IO[bytes]) -> zipfile.ZipFile:
    archive = zipfile.ZipFile(file)
    # In a truncated archive, zipfile can find the index of another archive that it contains.
    if all(entry.header_offset for entry in archive.infolist()):
        raise zipfile.BadZipFile("the index of the zip archive is missing")
    return archive


def _unpack_zip(file: IO[bytes], tree: "_Tree") -> None:
    with _open_zip(file) as archive:
        for entry in archive.infolist():
            name = entry_name(entry)
            mode = entry.external_attr >> 16  # 0 if the archive was created on Windows
            if name.endswith("/"):
                tree.add_directory(name, mode or _DIRECTORY_MODE)
                continue
            with archive.open(entry) as content:
                if stat.S_ISLNK(mode):
                    tree.add_symlink(name, os.fsdecode(content.read(_MAX_PATH_BYTES + 1)))
                else:
                    tree.add_file(name, _chunks(content), entry.file_size, mode or _FILE_MODE)


def _entry_error(name: str, problem: str) -> ArtifactError:
    return ArtifactError(f"the archive entry {name[:_MAX_QUOTED_CHARS]!r} {problem}")


def _split(name: str) -> list[str] | None:
    """Return the components of a path, or None if it could leave the directory."""
    parts = [part for part in name.split("/") if part not in ("", ".")]
    return None if name.startswith("/") or ".." in parts else parts


class _Tree:
    """The directory being written. It enforces the limits and the safety rules."""

    def __init__(self, root: Path, owner: tuple[int, int], report: Callable[[int], None]) -> None:
        self._root = root
        self._owner = owner
        self._report = report
        self._symlinks: dict[str, str] = {}
        self._directories = {""}
        self._entries = 0
        self._unchecked_bytes = _SPACE_CHECK_BYTES
        self._bytes = 0

    def add_directory(self, name: str, mode: int) -> None:
        with self._entry(name) as relative:
            if relative:
                self._make_directory(relative)
                os.chmod(f"{self._root}/{relative}", mode & _DIRECTORY_MODE | stat.S_IRWXU)

    def add_file(
        self, name: str, content: Iterable[bytes], size: int, mode: int, mtime: float = 0
    ) -> None:
        """Write a file. `size` is 0 if it is unknown."""
        self._check_room(size)
        with self._entry(name) as relative:
            file = _create(f"{self._root}/{relative}")
            try:
                os.fchown(file, *self._owner)
                os.fchmod(file, mode & _DIRECTORY_MODE | stat.S_IRUSR)
                for data in content:
                    if not size:
                        self._check_room(len(data))
                    written = 0
                    while written < len(data):
                        written += os.write(file, data[written:])
                    self._bytes += len(data)
                    self._report(self._bytes)
                if 0 < mtime < _MAX_MTIME:
                    os.utime(file, (mtime, mtime))
            finally:
                os.close(file)

    def add_hard_link(self, name: str, target: str) -> None:
        parts = _split(target)
        if parts is None:
            raise _entry_error(name, "is a link that points outside the directory")
        if (symlink_target := self._symlinks.get("/".join(parts))) is not None:
            self.add_symlink(name, symlink_target)
            return
        with self._entry(name) as relative:
            path, original = self._root / relative, self._root.joinpath(*parts)
            if not original.is_file():
                raise _entry_error(name, "is a hard link to a file that is not in the archive")
            if original != path:
                path.unlink(missing_ok=True)
                path.hardlink_to(original)

    def add_symlink(self, name: str, target: str) -> None:
        if not 0 < len(os.fsencode(target)) <= _MAX_PATH_BYTES:
            raise _entry_error(name, "is a link whose target is empty or too long")
        with self._entry(name) as relative:
            self._symlinks[relative] = target

    def create_links(self) -> None:
        """Create the symbolic links. Their parents already exist, so none can replace a parent."""
        for name, target in self._symlinks.items():
            try:
                (self._root / name).symlink_to(target)
            except FileExistsError as error:
                raise _entry_error(name, "is both a link and a file or directory") from error
            os.lchown(self._root / name, *self._owner)
        for name, target in self._symlinks.items():  # a link's target can depend on later links
            resolved = Path(os.path.realpath(self._root / name))
            if target.startswith("/") or not resolved.is_relative_to(self._root):
                raise _entry_error(name, "is a link that points outside the directory")

    @contextlib.contextmanager
    def _entry(self, name: str) -> Iterator[str]:
        """Validate an entry's name, create its parents and yield its path below the root."""
        parts = _split(name)
        if parts is None:
            raise _entry_error(name, "is outside the directory")
        if len(parts) > _MAX_DEPTH or len(os.fsencode(name)) > _MAX_PATH_BYTES:
            raise _entry_error(name, "has a path that is too long")
        self._count_entry()
        try:
            self._make_directory("/".join(parts[:-1]))
            yield "/".join(parts)
        except OSError as error:
            if error.errno in _CONFLICTS:
                raise _entry_error(name, "conflicts with an earlier entry") from error
            raise

    def _make_directory(self, relative: str) -> None:
        if relative in self._directories:  # No entry can replace a directory.
            return
        if (parent := relative.rpartition("/")[0]) not in self._directories:
            self._count_entry()
            self._make_directory(parent)
        path = f"{self._root}/{relative}"
        os.mkdir(path)
        os.chmod(path, _DIRECTORY_MODE)
        os.lchown(path, *self._owner)
        self._directories.add(relative)

    def _check_room(self, size: int) -> None:
        """Check the limits before a write. Small ones share a check of the free space."""
        _check_unpacked_size(self._bytes + size)
        self._unchecked_bytes += size + _DISK_BLOCK_BYTES
        if self._unchecked_bytes > _SPACE_CHECK_BYTES:
            limits.check_space(self._root.parent, size)
            self._unchecked_bytes = 0

    def _count_entry(self) -> None:
        self._entries += 1
        if self._entries > limits.MAX_ENTRIES:
            raise ArtifactError(f"has more than the limit of {limits.MAX_ENTRIES} files")


def _create(path: str) -> int:
    try:
        return os.open(path, _CREATE_FLAGS, _FILE_MODE)
    except FileExistsError:
        os.unlink(path)  # as in tar, a later entry replaces an earlier one
        return os.open(path, _CREATE_FLAGS, _FILE_MODE)


def entry_name(entry: zipfile.ZipInfo) -> str:
    """Return the path of an entry on this system: UTF-8, or the original bytes from Unix."""
    stored = entry.orig_filename.encode("utf-8" if entry.flag_bits & _UTF8_FLAG else "cp437")
    name = _unicode_path(entry.extra, stored) or stored
    if entry.create_system not in _WINDOWS_SYSTEMS:
        return os.fsdecode(name)
    with contextlib.suppress(UnicodeDecodeError):  # many programs write UTF-8 without the flag
        return os.fsdecode(name.decode().replace("\\", "/").encode())
    return os.fsdecode(name.decode("cp437").replace("\\", "/").encode())


def _unicode_path(extra: bytes, stored: bytes) -> bytes:
    """Return the name in Info-ZIP's Unicode path field, unless it is missing or outdated."""
    prefix = struct.pack("<BL", 1, zlib.crc32(stored))
    while len(extra) >= _FIELD_HEADER.size:
        kind, size = _FIELD_HEADER.unpack_from(extra)
        extra = extra[_FIELD_HEADER.size :]
        if kind == _UNICODE_PATH_FIELD and extra.startswith(prefix):
            return extra[len(prefix) : size]
        extra = extra[size:]
    return b""
