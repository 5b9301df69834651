"""The file of saved contexts, which are named lists of managers."""

import contextlib
import json
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from swarmd.ctl.remote import contexts_path
from swarmd.ctl.remote.hosts import Host, parse_hosts
from swarmd.errors import FailedPreconditionError, InvalidArgumentError

DEFAULT: Final = "default"
"""The built-in context, which uses the local control socket."""
_VERSION: Final = 1


@dataclass(slots=True)
class Contexts:
    """The saved contexts, and the name of the one that applies if no option selects another."""

    hosts: dict[str, tuple[Host, ...]] = field(default_factory=dict)
    current: str = DEFAULT

    def get(self, name: str) -> tuple[Host, ...]:
        """Return a context's managers, or raise InvalidArgumentError."""
        if name != DEFAULT and name not in self.hosts:
            raise InvalidArgumentError(f"context {name!r} not found: see `swarmctl context ls`")
        return self.hosts.get(name, ())


def load() -> Contexts:
    """Read the file, which need not exist. Raise FailedPreconditionError if it is invalid."""
    path = Path(contexts_path())
    try:
        data = json.loads(path.read_bytes())
        if data["version"] != _VERSION:
            raise FailedPreconditionError(
                f"{path} has version {data['version']}, but this swarmctl reads version"
                f" {_VERSION}: upgrade swarmctl"
            )
        hosts = {name: parse_hosts(item["hosts"]) for name, item in data["contexts"].items()}
        return Contexts(hosts, str(data["current"]))
    except FileNotFoundError:
        return Contexts()
    except OSError as error:
        raise FailedPreconditionError(f"cannot read {path}: {error.strerror}") from error
    except (ValueError, LookupError, TypeError, AttributeError, InvalidArgumentError) as error:
        reason = f"{error} is missing" if isinstance(error, KeyError) else error
        raise FailedPreconditionError(f"invalid {path} ({reason}): repair or delete it") from error


@contextlib.contextmanager
def edit() -> Iterator[Contexts]:
    """Yield the contexts and then save them. Concurrent edits wait for each other."""
    import fcntl  # noqa: PLC0415 - most commands only read the file

    from swarmd.state.state_dir import make_private, replace_file  # noqa: PLC0415

    path = Path(contexts_path())
    try:
        make_private(path.parent)
        with path.with_suffix(".lock").open("ab") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            contexts = load()
            yield contexts
            saved = {name: {"hosts": [*map(str, hosts)]} for name, hosts in contexts.hosts.items()}
            data = {"version": _VERSION, "current": contexts.current, "contexts": saved}
            replace_file(path.resolve(), f"{json.dumps(data, indent=2)}\n".encode())
    except OSError as error:
        raise FailedPreconditionError(f"cannot write {path}: {error.strerror}") from error
