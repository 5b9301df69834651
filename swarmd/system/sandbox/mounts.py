"""Build or enter a task's mount namespace, between fork and exec.

Root performs the mounts, but the task's user may control part of a path. Every path therefore goes
through `trusted_paths`, and each mount uses the resulting descriptor.
"""

import errno
import os
import stat
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from typing import Final, NamedTuple

from swarmd.system.files import trusted_paths
from swarmd.system.sandbox import mount_plan, namespaces
from swarmd.system.sandbox.mount_plan import FROM_HOST, HIDING, MountError, PathRule, RuleKind
from swarmd.system.sandbox.namespaces import NO_DEVICES, NO_EXEC, NO_SUID, READ_ONLY

_LOOKUP: Final = os.O_PATH | os.O_NOFOLLOW
_CREATING: Final = (RuleKind.BIND, RuleKind.TMPFS)
_RESOLVER_FILES: Final = ("/etc/resolv.conf", "/etc/nsswitch.conf")


class View(NamedTuple):
    """What a task sees of the file system."""

    rules: list[PathRule]
    volumes: list[tuple[str, str, bool]]
    is_sandbox: bool


def build(view: View) -> None:
    """Enter a new mount namespace with the task's path rules and volumes, or raise MountError.

    Missing targets are created. Other host mounts, including later ones, remain visible.
    """
    with _step("cannot create a mount namespace"):
        namespaces.create(namespaces.MOUNT | (namespaces.IPC if view.is_sandbox else 0))
    os.umask(0o022)
    volumes = [
        PathRule(RuleKind.BIND, os.path.normpath(target), os.path.realpath(source), read_only)
        for source, target, read_only in view.volumes
    ]
    rules = mount_plan.plan([*view.rules, *volumes], _resolve)
    with ExitStack() as descriptors:
        _Builder(rules, descriptors, is_sandbox=view.is_sandbox).run()
    for volume in volumes:
        if volume.target in _RESOLVER_FILES:
            _cover_link(volume.target)


def share(pid: int, view: View) -> None:
    """Enter a task's mount namespace. If its process has left it, build an equal one."""
    try:
        with _step("cannot enter the task's mount namespace"):
            if view.is_sandbox:
                namespaces.enter(pid, namespaces.IPC)
            namespaces.enter(pid, namespaces.MOUNT)
    except MountError:
        # Only the agent that started the task knows its volumes.
        kinds = {rule.kind for rule in view.rules}
        if not view.volumes and (not kinds or RuleKind.VOLUME in kinds):
            raise
        build(view)


def bind_files(pid: int, files: Sequence[tuple[str, str]]) -> None:
    """Mount each (source, target) in a task's namespace, in which this thread then remains."""
    with _step("cannot mount files in the task's mount namespace"), ExitStack() as descriptors:
        builder = _Builder([], descriptors, is_sandbox=False)
        mounts = {target: builder.clone(os.path.realpath(source)) for source, target in files}
        namespaces.enter(pid, namespaces.MOUNT)  # The sources may be hidden there.
        for target, mount in mounts.items():
            builder.attach(mount, target)
            _make_read_only(mount)
            _cover_link(target)


def _cover_link(path: str) -> None:
    """Mount a link's target on the link, where it stays if the host replaces the target.

    systemd-resolved does that at every change. If this fails, the agent restores the mount instead.
    """
    with suppress(OSError), _open(path) as target, ExitStack() as descriptors:
        link = os.open(path, _LOOKUP)
        descriptors.callback(os.close, link)
        if stat.S_ISLNK(os.fstat(link).st_mode):
            mount = namespaces.clone_mount(target)
            descriptors.callback(os.close, mount)
            namespaces.attach(mount, link)


def refresh(pid: int, path_rules: Iterable[PathRule], paths: Iterable[str]) -> None:
    """Replace a task's mounts at the given paths if the host has replaced their sources.

    A mount with another rule inside it is kept, because its replacement would lack that rule. This
    thread remains in the task's namespace.
    """
    rules = [rule._replace(optional=True) for rule in path_rules]
    plan = mount_plan.plan(rules, _resolve)
    selected = {_resolve(path)[0] for path in paths}
    targets = [rule.target for rule in (*rules, *plan)]
    with _step("cannot update the task's mounts"), ExitStack() as descriptors:
        namespaces.create(namespaces.MOUNT)  # Unmounting a clone must not propagate to the host.
        builder = _Builder([], descriptors, is_sandbox=False)
        clones = {
            rule: builder.clone(rule.source)
            for rule in plan
            if rule.kind in FROM_HOST
            and rule.target in selected
            and not any(mount_plan.is_inside(target, rule.target) for target in targets)
        }
        namespaces.enter(pid, namespaces.MOUNT)
        for rule, mount in clones.items():
            with _step(f"cannot mount {rule.target}"), suppress(FileNotFoundError):
                _replace_mount(rule, mount)


def _replace_mount(rule: PathRule, mount: int) -> None:
    with _parent(rule.target, create=False) as (directory, name):
        if os.path.samestat(os.lstat(name, dir_fd=directory), os.fstat(mount)):
            return
        if rule.read_only:
            namespaces.restrict_tree(mount, READ_ONLY)
        namespaces.detach(directory, name)
    with _open(rule.target) as target:
        namespaces.attach(mount, target)


class _Builder:
    """Applies a plan to the current mount namespace."""

    def __init__(self, rules: list[PathRule], descriptors: ExitStack, *, is_sandbox: bool) -> None:
        self._rules = rules
        self._descriptors = descriptors
        self._root_restrictions = READ_ONLY | (NO_SUID | NO_DEVICES if is_sandbox else 0)
        self._unsealed: list[tuple[int, int]] = []  # Writable until they have their mount points.

    def run(self) -> None:
        sources = []
        for rule in self._rules:  # First, while the host's paths are still visible and writable.
            try:
                sources.append(self._prepare(rule))
            except OSError as error:
                raise _mount_error(rule.target, error) from error
        for rule, source in zip(self._rules, sources, strict=True):
            try:
                self._apply(rule, source)
            except OSError as error:
                raise _mount_error(rule.target, error) from error
        with _step("cannot make a mount read-only"):
            for mount, restrictions in self._unsealed:
                namespaces.remount(mount, restrictions | READ_ONLY)

    def clone(self, path: str) -> int:
        """Return a detached mount of a canonical path."""
        source = trusted_paths.open_path(path)
        try:
            if os.readlink(f"/proc/self/fd/{source}") != path:  # noqa: PTH115 - avoids pathlib after fork
                raise OSError(errno.EAGAIN, "its path changed while the task was starting")
            return self._keep(namespaces.clone_mount(source))
        finally:
            os.close(source)

    def attach(self, mount: int, path: str) -> None:
        target = _open_target(path, mount)
        try:
            namespaces.attach(mount, target)
        finally:
            os.close(target)

    def _prepare(self, rule: PathRule) -> int | None:
        """Create the rule's mount point if it is on the host, and return a mount of its source."""
        source = None
        if rule.kind in FROM_HOST and rule.target != "/":
            source = self.clone(rule.source)
        elif rule.kind == RuleKind.HIDDEN and not os.path.isdir(rule.source):  # noqa: PTH112 - avoids pathlib after fork
            source = self.clone(os.devnull)
        if rule.kind in _CREATING and not _exists(rule.target):
            parent = mount_plan.enclosing(self._rules, rule.target)
            if parent is None or parent.kind == RuleKind.HOST:
                os.close(_open_target(rule.target, source))
        return source

    def _apply(self, rule: PathRule, source: int | None) -> None:
        if rule.target == "/":
            with _open("/") as root:
                namespaces.restrict_tree(root, self._root_restrictions)
        elif rule.kind == RuleKind.LINK:
            _link(rule.target, rule.source)
        elif rule.kind in HIDING:
            self._hide(rule, source)
        elif source is None:
            self._mount_new(rule)
        else:
            self.attach(source, rule.target)
            if rule.read_only:
                _make_read_only(source)

    def _hide(self, rule: PathRule, null_device: int | None) -> None:
        if not _exists(rule.target):
            return  # A parent is hidden already.
        if null_device is not None:
            namespaces.restrict_tree(null_device, READ_ONLY | NO_DEVICES)  # Even root cannot open.
            self.attach(null_device, rule.target)
            return
        prefix = f"{rule.target}/"
        has_entries = any(
            other.target.startswith(prefix) and other.kind not in HIDING for other in self._rules
        )
        mode = "mode=755" if has_entries else "mode=0"
        self._mount_new(PathRule(RuleKind.TMPFS, rule.target, read_only=True, options=mode))

    def _mount_new(self, rule: PathRule) -> None:
        restrictions = NO_SUID | (0 if rule.executable else NO_EXEC)
        if rule.kind != RuleKind.DEVPTS:
            restrictions |= NO_DEVICES
        mount = self._keep(namespaces.new_mount(rule.kind, rule.options, restrictions))
        self.attach(mount, rule.target)
        if rule.read_only:
            self._unsealed.append((mount, restrictions))

    def _keep(self, descriptor: int) -> int:
        self._descriptors.callback(os.close, descriptor)
        return descriptor


def _make_read_only(mount: int) -> None:
    try:
        namespaces.restrict_tree(mount, READ_ONLY)
    except OSError as error:
        if error.errno != errno.ENOSYS:
            raise
        namespaces.remount(mount, READ_ONLY)  # Such a kernel gets only volumes and DNS files.


def _resolve(path: str) -> tuple[str, bool]:
    try:
        return trusted_paths.look_up(path)
    except OSError as error:
        raise _mount_error(path, error) from error


def _mount_error(path: str, error: OSError) -> MountError:
    """Return the error for a path. `_step` would be too slow for every rule of a sandbox."""
    return MountError(f"cannot mount {path}: {error.strerror}")


@contextmanager
def _parent(path: str, *, create: bool) -> Iterator[tuple[int, str]]:
    directory, name = trusted_paths.open_parent(path, create=create)
    try:
        yield directory, name
    finally:
        os.close(directory)


@contextmanager
def _open(path: str) -> Iterator[int]:
    descriptor = trusted_paths.open_path(path)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def _exists(path: str) -> bool:
    return os.access(path, os.F_OK, follow_symlinks=False)  # cheaper than a failing lstat


def _open_target(path: str, mount: int | None) -> int:
    """Open a mount point. A missing one is created, as a directory unless the mount is a file."""
    if _exists(path):  # On a stalled disk, mkdir blocks even then.
        return trusted_paths.open_path(path)
    with _parent(path, create=True) as (directory, name):
        with suppress(FileExistsError):
            if mount is None or _is_directory(mount):
                os.mkdir(name, 0o755, dir_fd=directory)
            else:
                os.mknod(name, stat.S_IFREG | 0o600, dir_fd=directory)
        target = os.open(name, _LOOKUP, dir_fd=directory)
    if stat.S_ISLNK(os.fstat(target).st_mode):
        os.close(target)
        raise OSError(errno.ELOOP, "it was replaced with a symbolic link")
    return target


def _link(path: str, destination: str) -> None:
    if not os.path.exists(path):  # noqa: PTH110 - avoids pathlib after fork
        with _parent(path, create=True) as (directory, name):
            os.symlink(destination, name, dir_fd=directory)


def _is_directory(descriptor: int) -> bool:
    return stat.S_ISDIR(os.fstat(descriptor).st_mode)


@contextmanager
def _step(failure: str) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise MountError(f"{failure}: {error.strerror}") from error
