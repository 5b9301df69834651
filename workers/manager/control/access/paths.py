"""The paths of the nodes that a grant makes available.

A path must be named exactly as in the grant. One below it could be a link that leads elsewhere, or
a directory that the sandbox hides, and the manager cannot inspect the nodes' disks.
"""

from collections.abc import Iterable
from pathlib import PurePosixPath

from swarmd.rules.settings import options
from workers.manager.control.access.permissions import check_each
from workers.manager.control.access.scope import Scope


def check_read_only(scope: Scope, text: str) -> None:
    _check_option(scope, options.OPTIONS["read_only_path"], text, is_writable=False)


def check_writable(scope: Scope, text: str) -> None:
    _check_option(scope, options.OPTIONS["writable_path"], text, is_writable=True)


def check_socket(scope: Scope, path: str) -> None:
    """Require a writable path or its direct child, because root replaces the file."""
    if not {path, str(PurePosixPath(path).parent)} & _granted(scope, is_writable=True):
        missing = "a grant that lists it or its directory in --writable-path"
        raise scope.refuse(f"--socket {path}", missing)


def _check_option(scope: Scope, option: options.Option, text: str, *, is_writable: bool) -> None:
    def check(path: str) -> None:
        require(scope, f"{option.flag} {path}", path.removeprefix("-"), is_writable=is_writable)

    check_each(scope.parse(option, text), check)


def _granted(scope: Scope, *, is_writable: bool) -> set[str]:
    """Return the paths that the grants allow. A writable path can also be used read-only."""
    lists: list[Iterable[str]] = [grant.limits.writable_paths for grant in scope.grants]
    if not is_writable:
        lists += [grant.limits.read_only_paths for grant in scope.grants]
    return {path for paths in lists for path in paths}


def require(scope: Scope, setting: str, path: str, *, is_writable: bool) -> None:
    """Refuse a path that is not granted. Only "." and repeated or trailing slashes are ignored."""
    allowed, requested = _granted(scope, is_writable=is_writable), PurePosixPath(path)
    if str(requested) in allowed:
        return
    flag = "--writable-path" if is_writable else "--read-only-path"
    missing = f"a grant that lists it in {flag}"
    if parents := allowed.intersection(map(str, requested.parents)):
        missing = f"exactly the granted path {max(parents)}, or {missing}"
    raise scope.refuse(setting, missing)
