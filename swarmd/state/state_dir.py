"""The paths in a node's state directory, and the helpers that change its files.

The helpers' changes survive a power cut, except for those of `swap_file`. Code that changes a file
without them calls `flush`, or has a comment with the reason why a later start does not need that.
"""

import contextlib
import os
import stat
import tempfile
import zlib
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from swarmd.system.files.flushing import flush
from swarmd.system.files.memory_directory import MemoryDirectory, NoTmpfsError, lasting_parents

PRIVATE_DIR: Final = 0o700
_OTHERS_WRITE: Final = 0o022
READABLE_DIR: Final = 0o755
PRIVATE_FILE: Final = 0o600
MAX_SOCKET_PATH_BYTES: Final = 107  # the kernel's limit for Unix sockets
_TEMPORARY_SUFFIX_BYTES: Final = 9


@dataclass(frozen=True, slots=True)
class StateDir:
    """The paths in a state directory. Files that SwarmKit also has use the same names."""

    root: Path

    @property
    def volatile(self) -> "StateDir":
        """The node's directory on a tmpfs, or the state directory itself if it has none.

        It has the same layout. It holds what a task needs to start but is valid only until the
        next boot, and whatever cannot be saved while the disk fails.
        """
        existing = self._memory_directory().existing()
        return StateDir(existing[0]) if existing else self

    def make_volatile(self) -> "StateDir":
        """Create the directory on a tmpfs if that is possible, and return `volatile`."""
        with contextlib.suppress(NoTmpfsError, OSError):
            volatile = StateDir(self._memory_directory().create())
            for path in (volatile.node_report.parent, volatile.tasks_db.parent, volatile.tasks):
                path.mkdir(mode=PRIVATE_DIR, exist_ok=True)
        return self.volatile

    def prune_volatile(self) -> None:
        """Delete the directory on a tmpfs if it holds nothing."""
        if (volatile := self.volatile) == self:
            return
        with contextlib.suppress(OSError):
            volatile.notify_socket.unlink(missing_ok=True)
            volatile.tasks.rmdir()
            volatile.last_supervisord.unlink(missing_ok=True)
            if volatile.gates.exists():
                from swarmd.system.trees import remove_tree  # noqa: PLC0415 - rarely needed

                remove_tree(volatile.gates)
            for path in (volatile.node_report.parent, volatile.tasks_db.parent, volatile.root):
                path.rmdir()

    def remove_volatile(self) -> None:
        """Delete the directory on a tmpfs, including any unsaved changes."""
        from swarmd.system.trees import remove_tree  # noqa: PLC0415 - deferred for startup time

        for path in self._memory_directory().existing():
            remove_tree(path)

    def _memory_directory(self) -> MemoryDirectory:
        path = os.fsencode(os.path.realpath(self.root))
        name = f"{zlib.crc32(path):08x}{zlib.crc32(path[::-1]):08x}"  # hashlib would load OpenSSL
        return MemoryDirectory(f"state-{name}", lasting_parents())

    @property
    def notify_socket(self) -> Path:
        """In `volatile`: the socket on which supervisord notifies the agent of changes."""
        return self.root / "agent.sock"

    @property
    def last_supervisord(self) -> Path:
        """In `volatile`: the supervisord that the agent used last."""
        return self.root / "last-supervisord-v1.json"

    @property
    def gates(self) -> Path:
        """In `volatile`: the gates of the supervisord.conf stacks that have no unit."""
        return self.root / "gates"

    @property
    def stack_units(self) -> Path:
        """The records of the systemd units that control a supervisord.conf stack."""
        return self.root / "stack-units"

    @property
    def unsaved_store(self) -> Path:
        """In `volatile`: the changes to the store that are not on disk yet."""
        return self.root / "unsaved-store.db"

    @property
    def unsaved_tasks(self) -> Path:
        """In `volatile`: the changes to the task database that are not on disk yet."""
        return self.root / "unsaved-tasks.db"

    @property
    def lock(self) -> Path:
        """The lock file held by the running node."""
        return self.root / "swarmd.lock"

    @property
    def node_report(self) -> Path:
        """The status of the parent and its subprocesses (JSON), for `swarmd status`."""
        return self.root / "run" / "node.json"

    @property
    def remotes(self) -> Path:
        """The list of known managers, in SwarmKit's format."""
        return self.root / "state.json"

    @property
    def join_settings(self) -> Path:
        """The address and token of a pending join, kept out of the process list."""
        return self.root / "join.json"

    @property
    def force_new_cluster(self) -> Path:
        """Marks a pending --force-new-cluster. The node deletes it, so it applies only once."""
        return self.root / "force-new-cluster"

    @property
    def staging(self) -> "StateDir":
        """The files that an unfinished restore or import has not moved into place."""
        return StateDir(self.root / "restoring")

    @property
    def root_ca(self) -> Path:
        return self.root / "certificates" / "swarm-root-ca.crt"

    @property
    def node_certificate(self) -> Path:
        return self.root / "certificates" / "swarm-node.crt"

    @property
    def node_key(self) -> Path:
        return self.root / "certificates" / "swarm-node.key"

    @property
    def store(self) -> Path:
        """The manager's SQLite store."""
        return self.root / "store" / "swarm.db"

    @property
    def etcd(self) -> Path:
        """The etcd directory, used if the cluster has multiple managers."""
        return self.root / "etcd"

    @property
    def quorum(self) -> Path:
        """The etcd membership (JSON). Without it, the manager uses SQLite."""
        return self.etcd / "quorum.json"

    @property
    def tasks_db(self) -> Path:
        """The agent's task database."""
        return self.root / "worker" / "tasks.db"

    @property
    def origin(self) -> Path:
        """The stamp by which a copy of this directory is recognized."""
        return self.root / "worker" / "origin-v1"

    @property
    def outages(self) -> Path:
        """When the agent was last alive, and the last unclean ends of its host and engines."""
        return self.root / "worker" / "outages-v1.json"

    @property
    def leases(self) -> Path:
        """The directory with the deadlines of at-most-one tasks."""
        return self.root / "worker" / "leases"

    @property
    def attachments(self) -> Path:
        """This node's overlay network attachments, stored as an otherwise empty api.Node."""
        return self.root / "worker" / "attachments"

    @property
    def wireguard_key(self) -> Path:
        """This node's private key for encrypted networks, in the format of `wg genkey`."""
        return self.root / "worker" / "wireguard.key"

    @property
    def discovery(self) -> Path:
        """The last service discovery snapshot, as a complete swarmd.v1.FollowResponse."""
        return self.root / "worker" / "discovery"

    @property
    def proxy_sites(self) -> Path:
        """The sites that the HTTPS proxy serves, with their keys, as a swarmd.v1.SiteTable."""
        return self.root / "worker" / "sites"

    @property
    def nginx(self) -> Path:
        """In `volatile`: the configuration and the working directory of the HTTPS proxy."""
        return self.root / "nginx"

    @property
    def dns_clients(self) -> Path:
        """The directory that maps the addresses of DNS queries to tasks."""
        return self.root / "worker" / "names"

    @property
    def dynamic_ports(self) -> Path:
        """The dynamic ports assigned to host processes."""
        return self.root / "worker" / "chosen-ports"

    @property
    def stays_worker(self) -> Path:
        """If present, the reason that this node runs as a worker despite a manager certificate."""
        return self.root / "worker" / "stays-worker"

    @property
    def alone(self) -> Path:
        """If present, this node is the only one in its cluster, so its tasks cannot have moved."""
        return self.root / "worker" / "alone"

    @property
    def remote_port_opened(self) -> Path:
        """If present, a manager without a listen address accepts connections from other hosts."""
        return self.root / "worker" / "remote-port-opened-v1"

    def removed(self, node_id: str) -> Path:
        """Return the empty file that records the node's removal from its cluster."""
        return self.root / "worker" / f"removed-v1.{node_id}"

    @property
    def container_owner(self) -> Path:
        """The owner name that this node's containers are labeled with."""
        return self.root / "worker" / "containers-of"

    @property
    def container_engines(self) -> Path:
        """The addresses of the engines that may have this node's containers, one per line."""
        return self.root / "worker" / "containers-at"

    @property
    def container_engines_seen(self) -> Path:
        """The last known description of each engine (JSON, by address)."""
        return self.root / "worker" / "engines-seen.json"

    @property
    def tasks(self) -> Path:
        """The parent of the per-task directories for logs and files."""
        return self.root / "tasks"

    @property
    def retained_logs(self) -> Path:
        """The logs of removed tasks."""
        return self.root / "worker" / "logs"

    @property
    def volumes(self) -> Path:
        """The mount points of cluster volumes, grouped by plugin."""
        return self.root / "csi"

    @property
    def supervisor(self) -> Path:
        """The directory of the supervisord that the agent starts if none is available."""
        return self.root / "supervisor"

    @property
    def own_supervisord_socket(self) -> Path:
        """The socket of the supervisord that the agent starts."""
        return supervisord_socket(self.supervisor)

    def cluster_state_paths(self) -> list[Path]:
        """Return the existing paths with cluster or task state, excluding logs and options."""
        files = (self.root_ca, self.store, self.quorum, self.tasks_db, self.tasks / "any")
        directories = [path.parent for path in files]
        directories += self.root.glob(f"{self.etcd.name}.gone.*")
        with_content = [path for path in directories if path.is_dir() and any(path.iterdir())]
        return [
            *with_content,
            *(path for path in (self.remotes, self.join_settings) if path.exists()),
        ]

    def make(self) -> None:
        """Create all directories with owner-only access. May raise OSError."""
        make_private(self.root)
        for path in (self.root_ca, self.store, self.tasks_db):
            make_directory(path.parent)
        for path in (self.node_report.parent, self.tasks, self.supervisor):
            with contextlib.suppress(OSError):  # A node can run without these.
                make_directory(path)


@contextlib.contextmanager
def short_socket_path(path: Path) -> Iterator[str]:
    """Yield an equivalent path that fits in a socket address, however long its directory's is."""
    directory = os.open(path.parent, os.O_PATH | os.O_DIRECTORY)
    try:
        yield f"/proc/self/fd/{directory}/{path.name}"
    finally:
        os.close(directory)


def make_directory(directory: Path, mode: int = PRIVATE_DIR) -> None:
    """Create a directory and any missing parents, all with the mode. May raise OSError."""
    if not directory.is_dir():  # On a stalled disk, mkdir would block even if it exists.
        if not directory.parent.exists():
            make_directory(directory.parent, mode)
        directory.mkdir(mode=mode, exist_ok=True)
        flush(directory.parent)


def remove_file(path: Path) -> None:
    """Delete a file if it exists. On a read-only disk, unlink would fail even if it does not."""
    if os.path.lexists(path):
        path.unlink(missing_ok=True)
        flush(path.parent)


def make_private(directory: Path) -> None:
    """Create an owner-only directory and any missing parents. May raise OSError.

    The modes are restricted regardless of the umask, because a user who can write to a parent could
    replace the directory.
    """
    make_directory(directory.parent, READABLE_DIR)
    make_directory(directory)
    info = directory.stat()
    mode = stat.S_IMODE(info.st_mode)
    if mode & _OTHERS_WRITE and not mode & stat.S_ISVTX and info.st_uid == os.getuid():
        directory.chmod(mode & ~_OTHERS_WRITE)


def supervisord_socket(directory: Path) -> Path:
    """Return the socket path of the directory's supervisord, which may have been relocated."""
    volatile = StateDir(directory).volatile.root
    if volatile != directory and (volatile / "supervisord.conf").exists():
        return volatile / "supervisord.sock"
    return usual_supervisord_socket(directory)


def usual_supervisord_socket(directory: Path) -> Path:
    """Return the socket path for a supervisord that uses this directory.

    supervisord first binds to PATH.PID, which must fit the kernel's limit. If it does not, the
    socket goes in the temporary directory. If another user has taken the default name there, a
    random suffix is used.
    """
    path = directory / "supervisord.sock"
    if len(os.fsencode(path)) + _TEMPORARY_SUFFIX_BYTES <= MAX_SOCKET_PATH_BYTES:
        return path
    import hashlib  # noqa: PLC0415 - avoids loading OpenSSL in the parent process

    digest = hashlib.sha256(os.fsencode(directory)).hexdigest()[:12]
    # The result of tempfile.gettempdir() changes when a disk is full.
    temporary = Path(os.environ.get("TMPDIR") or "/tmp")  # noqa: S108 - the owner is checked
    default = temporary.absolute() / f"swarmd-{os.getuid()}-{digest}"
    owned = (
        candidate
        for candidate in (default, *default.parent.glob(f"{default.name}.*"))
        if _is_owned_directory(candidate)
    )
    return next(owned, default) / path.name


def _is_owned_directory(path: Path) -> bool:
    try:
        info = path.lstat()
    except OSError:
        return False
    return stat.S_ISDIR(info.st_mode) and info.st_uid == os.getuid()


def make_socket_directory(directory: Path) -> Path:
    """Create a private directory for supervisord's socket, and return the socket path.

    Raise OSError if that is not possible.
    """
    socket = usual_supervisord_socket(directory)
    if socket.parent == directory:
        make_directory(directory)
        return socket
    with contextlib.suppress(FileExistsError):
        socket.parent.mkdir(mode=PRIVATE_DIR)
    if not _is_owned_directory(socket.parent):
        fallback = tempfile.mkdtemp(prefix=f"{socket.parent.name}.", dir=socket.parent.parent)
        return Path(fallback) / socket.name
    if socket.parent.lstat().st_mode & 0o077:
        raise PermissionError(f"{socket.parent} is not a private directory of this user")
    return socket


def replace_file(path: Path, data: bytes, mode: int = PRIVATE_FILE) -> None:
    """Replace a file atomically and durably. May raise OSError."""
    descriptor, temporary = tempfile.mkstemp(prefix=f".{path.name}.", dir=path.parent)
    try:
        with os.fdopen(descriptor, "wb") as file:
            os.fchmod(file.fileno(), mode)
            file.write(data)
            file.flush()
            os.fsync(file.fileno())
        Path(temporary).replace(path)
    except BaseException:
        with contextlib.suppress(FileNotFoundError):
            Path(temporary).unlink()
        raise
    fsync_path(path.parent)


def update_file(path: Path, data: bytes) -> None:
    """Like `replace_file`, but write nothing if the content is the same."""
    with contextlib.suppress(OSError):
        if path.read_bytes() == data:
            return
    replace_file(path, data)


def fsync_path(path: Path) -> None:
    """Like `flush`, but wait for the disk, and raise OSError if it fails."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def swap_file(path: Path, data: bytes, mode: int = PRIVATE_FILE) -> None:
    """Replace a file atomically without syncing it, so that a power cut may lose or empty it.

    This is for files that are valid only during this boot. It supports one writer at a time and may
    raise OSError.
    """
    temporary = path.with_name(f".{path.name}.new")
    temporary.touch(PRIVATE_FILE)
    temporary.write_bytes(data)
    if mode != PRIVATE_FILE:
        temporary.chmod(mode)
    temporary.replace(path)
