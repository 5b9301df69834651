"""Find out who owns the data of a stack's host processes, and refuse a user that cannot use it."""

import contextlib
import os
import shlex
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import NamedTuple

from swarmd import api
from swarmd.api.protos.data_pb2 import ListDataRequest
from swarmd.ctl.client.connection import Control
from swarmd.errors import FailedPreconditionError
from swarmd.rpc.sockets import user_name
from swarmd.rules.runtime import replica_data
from swarmd.rules.settings import options


class Directory(NamedTuple):
    spec: api.ServiceSpec
    path: str
    owner: str
    hostname: str = "this server"


async def find(control: Control, specs: list[api.ServiceSpec]) -> list[Directory]:
    """Return the directories that have files. A remote client cannot see state directories."""
    found = [] if control.settings.hosts else list(_find_state(specs))
    if users := {name: spec for spec in specs for name in replica_data.directories_of(spec)}:
        found += (
            Directory(users[item.replica], item.path, item.owner, item.hostname)
            for item in (await control.data.ListData(ListDataRequest())).directories
            if item.owner and item.replica in users and item.state != "stale"
        )
    return found


async def check(
    control: Control, specs: Iterable[api.ServiceSpec], existing: Mapping[str, api.Service]
) -> None:
    """Raise SwarmError now, because the node refuses such a user only after the migrations."""
    changed = [
        spec
        for spec in specs
        if (old := existing.get(spec.annotations.name))
        and _user(spec) not in ("", "root", _user(old.spec))
        and not _user(spec).isdecimal()  # Only its node can compare a number with a name.
    ]
    for spec, path, owner, hostname in await find(control, changed):
        if owner != (user := _user(spec)):
            name, chown = spec.annotations.name, shlex.join(["chown", "-R", f"{user}:", path])
            raise FailedPreconditionError(
                f"{name} cannot run as {user}, because its data belongs to {owner}, so nothing was"
                f" changed. Run `swarmd stop {name}`, and on {hostname} `sudo {chown}`. Then"
                " deploy again, and start it"
            )


def _user(spec: api.ServiceSpec) -> str:
    return spec.task.container.user.partition(":")[0]


def _find_state(specs: Iterable[api.ServiceSpec]) -> Iterator[Directory]:
    for spec in specs:
        for name in options.of_service(spec).state_directory:
            with contextlib.suppress(OSError):
                path = Path("/var/lib", name)
                if not os.access(path, os.R_OK) or any(path.iterdir()):
                    yield Directory(spec, str(path), user_name(path.stat().st_uid))
