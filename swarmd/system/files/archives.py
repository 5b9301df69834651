"""Stream files as a tar archive, and extract an archive that cannot be trusted.

Both directions use constant memory. Below the path that the user named, no symbolic link is
followed, even if another process replaces a directory during the copy. Owners and the setuid,
setgid and sticky bits are not copied.

In the named path itself, root follows only trusted links, unless `is_local` marks it as a path on
the client.
"""

import contextlib
import errno
import os
import stat
import tarfile
from collections.abc import Callable, Iterator
from typing import IO, Final, NamedTuple, cast

from swarmd.system.files import trusted_paths

CHUNK_BYTES: Final = 256 << 10
CONTENTS: Final = "."
"""The name that stands for the contents of a directory, as in `cp -r source/. target`."""
_MAX_HEADER_BYTES: Final = 1 << 20
_READ_AHEAD_BYTES: Final = 64 << 10
_MAX_DEPTH: Final = 256
_PERMISSIONS: Final = 0o777
_DIRECTORY: Final = getattr(os, "O_PATH", os.O_RDONLY) | os.O_DIRECTORY  # swarmctl also runs on BSD


class ArchiveError(Exception):
    """A file cannot be copied. The message names the file and the reason."""


def split(path: str) -> tuple[str, str]:
    """Split a path into a directory and the name in it, which may be `CONTENTS`."""
    directory, separator, name = path.rstrip("/").rpartition("/")
    if name in ("", ".", ".."):
        return path, CONTENTS
    return directory or separator or ".", name


def destination(path: str, name: str, *, is_directory: bool) -> tuple[str, str]:
    """Return the directory and the new name of `name` if it is copied to `path`, as in cp."""
    if is_directory:
        return path, name
    if path.endswith("/") or split(path)[1] == CONTENTS:
        raise ArchiveError(f"cannot write to {path}: it is not an existing directory")
    return split(path)


# Packing.


def pack(
    path: str, name: str, warn: Callable[[str], None], *, is_local: bool = False
) -> Iterator[bytes]:
    """Yield an archive that contains `path` as `name`. `warn` reports skipped special files."""
    directory, entry = split(path)
    buffer = bytearray()
    with _explain("read", path), _open_named(directory, is_local) as parent:
        for data in _pack_entry(parent, entry, name, path.rstrip("/") or "/", warn):
            buffer += data
            while len(buffer) >= CHUNK_BYTES:
                yield bytes(buffer[:CHUNK_BYTES])
                del buffer[:CHUNK_BYTES]
    yield bytes(buffer) + bytes(2 * tarfile.BLOCKSIZE)


def _pack_entry(
    parent: int, entry: str, name: str, path: str, warn: Callable[[str], None]
) -> Iterator[bytes]:
    if name.count("/") > _MAX_DEPTH:
        raise ArchiveError(f"cannot read {path}: it is more than {_MAX_DEPTH} directories deep")
    with _explain("read", path):
        info = os.stat(entry, dir_fd=parent, follow_symlinks=False)
        if stat.S_ISLNK(info.st_mode):
            yield _header(name, info, tarfile.SYMTYPE, os.readlink(entry, dir_fd=parent))
        elif stat.S_ISDIR(info.st_mode):
            with _opened(entry, os.O_DIRECTORY | os.O_NOFOLLOW, parent) as directory:
                yield _header(name, info, tarfile.DIRTYPE)
                for child in sorted(os.listdir(directory)):  # noqa: PTH208 - a descriptor
                    yield from _pack_entry(
                        directory, child, f"{name}/{child}", f"{path}/{child}", warn
                    )
        elif stat.S_ISREG(info.st_mode):
            with _opened(entry, os.O_NOFOLLOW | os.O_NONBLOCK, parent) as file:
                yield from _pack_file(file, name, path)
        elif "/" in name:
            warn(f"skipped {path}: it is a socket, pipe or device")
        else:
            raise ArchiveError(f"cannot read {path}: it is a socket, pipe or device")


def _pack_file(file: int, name: str, path: str) -> Iterator[bytes]:
    info = os.fstat(file)
    yield _header(name, info, tarfile.REGTYPE)
    remaining = info.st_size
    while remaining:
        data = os.read(file, min(remaining, CHUNK_BYTES))
        if not data:
            raise ArchiveError(f"cannot read {path}: it became shorter during the copy")
        remaining -= len(data)
        yield data
    yield bytes(-info.st_size % tarfile.BLOCKSIZE)


def _header(name: str, info: os.stat_result, kind: bytes, link: str = "") -> bytes:
    member = tarfile.TarInfo(name)
    member.type, member.linkname = kind, link
    member.mode, member.mtime = info.st_mode & _PERMISSIONS, int(info.st_mtime)
    member.size = info.st_size if kind == tarfile.REGTYPE else 0
    return member.tobuf(tarfile.GNU_FORMAT)


# Extraction.


class _Source:
    """A file-like view of a stream. It limits headers, which tarfile reads into memory."""

    def __init__(self, next_chunk: Callable[[], bytes]) -> None:
        self._next_chunk = next_chunk
        self._pending = memoryview(b"")
        self.allowance = _MAX_HEADER_BYTES

    def read(self, size: int) -> bytes:
        pending = self._pending or memoryview(self._next_chunk())
        data, self._pending = bytes(pending[:size]), pending[size:]
        self.allowance -= len(data)
        if self.allowance < 0:
            raise ArchiveError(f"invalid archive: a header exceeds {_MAX_HEADER_BYTES:,} bytes")
        return data


def unpack(
    next_chunk: Callable[[], bytes],
    directory: str,
    warn: Callable[[str], None],
    *,
    name: str = CONTENTS,
    new_name: str = CONTENTS,
    confine: bool = False,
    is_local: bool = False,
) -> None:
    """Extract an archive that contains only `name` into `directory`, as `new_name`.

    `next_chunk` returns b"" at the end. A file replaces an existing one only once it is complete.
    With `confine`, apply the umask, and skip links that could lead a later copy out of the tree.
    """
    source, target = _Source(next_chunk), _Target(name, new_name, confine)
    try:
        with (
            _explain("write to", directory),
            _open_named(directory, is_local) as root,
            tarfile.open(
                fileobj=cast("IO[bytes]", source), mode="r|", bufsize=_READ_AHEAD_BYTES
            ) as archive,
        ):
            while (member := archive.next()) is not None:
                archive.members.clear()  # type: ignore[attr-defined]  # it would keep every header
                archive.pax_headers = {}
                source.allowance = member.size + _MAX_HEADER_BYTES
                parts = target.locate(member.name)
                path = "/".join([directory.rstrip("/"), *parts])
                with _explain("write", path):
                    if member.issparse() or member.isdev():
                        warn(f"skipped {path}: it is a pipe, device or sparse archive entry")
                    elif parts and not _extract(archive, member, root, parts, target):
                        warn(f"skipped {path}: it is a link that may lead outside the copied files")
                source.allowance = _MAX_HEADER_BYTES
    except (tarfile.TarError, ValueError, OverflowError, RecursionError) as error:
        raise ArchiveError(f"invalid or incomplete archive: {error}") from error


class _Target(NamedTuple):
    """The rules for placing members in the destination directory."""

    name: str
    new_name: str
    confine: bool

    def locate(self, member_name: str) -> list[str]:
        """Return the components of a member's path in the destination directory."""
        parts = _components(member_name)
        prefix = [] if self.name == CONTENTS else [self.name]
        if member_name.startswith("/") or ".." in parts or parts[: len(prefix)] != prefix:
            raise ArchiveError(f"invalid archive: {member_name[:200]!r} is outside the copied path")
        return ([] if self.new_name == CONTENTS else [self.new_name]) + parts[len(prefix) :]

    def allows_link(self, parts: list[str], link: str) -> bool:
        """Return whether a symbolic link with this content may be placed at `parts`."""
        depth = len(parts) - (1 if self.new_name == CONTENTS else 2)
        steps = _components(link)
        up = steps.count("..")
        # After a name, which may be a link itself, ".." can lead anywhere.
        stays_inside = not link.startswith("/") and up <= depth and ".." not in steps[up:]
        return stays_inside or not self.confine


def _components(path: str) -> list[str]:
    return [part for part in path.split("/") if part not in ("", ".")]


def _extract(
    archive: tarfile.TarFile, member: tarfile.TarInfo, root: int, parts: list[str], target: _Target
) -> bool:
    """Extract one member. Return False if it is a link that is not allowed."""
    with _open_parent(root, parts) as parent:
        if member.isdir():
            _make_directory(parent, parts[-1], member.mode)
            return True
        temporary = f".swarmd-cp-{os.urandom(8).hex()}"
        try:
            if member.issym():
                os.symlink(member.linkname, temporary, dir_fd=parent)
            elif member.islnk():
                _link(root, target.locate(member.linkname) or [CONTENTS], parent, temporary)
            else:
                _write_file(archive, member, parent, temporary, apply_umask=target.confine)
            # A hard link can be a symbolic link too.
            is_link = stat.S_ISLNK(os.lstat(temporary, dir_fd=parent).st_mode)
            if is_link and not target.allows_link(parts, os.readlink(temporary, dir_fd=parent)):
                return False
            _check_replaceable(parent, parts[-1])
            os.rename(temporary, parts[-1], src_dir_fd=parent, dst_dir_fd=parent)
        finally:
            with contextlib.suppress(OSError):
                os.unlink(temporary, dir_fd=parent)
    return True


def _make_directory(parent: int, name: str, mode: int) -> None:
    try:
        os.mkdir(name, mode & _PERMISSIONS | stat.S_IRWXU, dir_fd=parent)
    except FileExistsError:
        os.close(os.open(name, _DIRECTORY | os.O_NOFOLLOW, dir_fd=parent))


def _link(root: int, target: list[str], parent: int, name: str) -> None:
    with _open_parent(root, target) as directory:
        os.link(target[-1], name, src_dir_fd=directory, dst_dir_fd=parent, follow_symlinks=False)


def _write_file(
    archive: tarfile.TarFile, member: tarfile.TarInfo, parent: int, name: str, *, apply_umask: bool
) -> None:
    content = archive.extractfile(member)
    assert content is not None
    mode = member.mode & _PERMISSIONS
    descriptor = os.open(name, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode, dir_fd=parent)
    with content, os.fdopen(descriptor, "wb") as file:
        while data := content.read(CHUNK_BYTES):
            file.write(data)
        file.flush()
        if not apply_umask:
            os.fchmod(descriptor, mode)
        os.utime(descriptor, (member.mtime, member.mtime))


def _check_replaceable(parent: int, name: str) -> None:
    """Refuse to replace a special file, such as /dev/null."""
    with contextlib.suppress(FileNotFoundError):
        mode = os.stat(name, dir_fd=parent, follow_symlinks=False).st_mode
        if not (stat.S_ISREG(mode) or stat.S_ISLNK(mode) or stat.S_ISDIR(mode)):
            raise OSError(errno.EEXIST, "it is a socket, pipe or device")


def _open_named(directory: str, is_local: bool) -> contextlib.AbstractContextManager[int]:
    if is_local or os.geteuid():
        return _opened(directory, _DIRECTORY)
    real = trusted_paths.resolve(directory)
    if not os.path.samefile(real, directory):  # noqa: PTH121 - pathlib is slow to import
        raise trusted_paths.UnsafePathError(errno.EXDEV, "it leads into another mount namespace")
    if real == "/":
        return _opened(real, _DIRECTORY)
    return trusted_paths.open_directory(real, create=False)


@contextlib.contextmanager
def _open_parent(root: int, parts: list[str]) -> Iterator[int]:
    directory = os.dup(root)
    try:
        for part in parts[:-1]:
            child = os.open(part, _DIRECTORY | os.O_NOFOLLOW, dir_fd=directory)
            os.close(directory)
            directory = child
        yield directory
    finally:
        os.close(directory)


@contextlib.contextmanager
def _opened(path: str, flags: int, parent: int | None = None) -> Iterator[int]:
    descriptor = os.open(path, flags, dir_fd=parent)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


@contextlib.contextmanager
def _explain(action: str, path: str) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        fix = "; specify the real path" if isinstance(error, trusted_paths.UnsafePathError) else ""
        raise ArchiveError(f"cannot {action} {path}: {error.strerror}{fix}") from error
