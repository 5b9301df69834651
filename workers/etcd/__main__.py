"""Entry point of the etcd subprocess."""

import asyncio
import contextlib
import os
from collections.abc import Callable, Mapping
from pathlib import Path
from random import Random, SystemRandom
from typing import Final

from swarmd.common.clock import Clock, SystemClock
from swarmd.common.concurrency import wait_any
from swarmd.common.logs import fields, get_logger
from swarmd.errors import CannotBootError, NeedsRepairError, SwarmError
from swarmd.ipc.messages import Ready, Status
from swarmd.ipc.parent_link import ParentLink
from swarmd.security.certificates import NodeCertificates
from swarmd.state.quorum_file import MOVING, QuorumFile, change
from swarmd.state.state_dir import StateDir
from swarmd.store.etcd import EtcdClient
from swarmd.store.etcd.lease import GUARD_SOCKET
from swarmd.system.etcd_program import find_etcd
from workers.common.program import run_worker
from workers.etcd.command import command_line
from workers.etcd.force_new_cluster import prepare_quorum
from workers.etcd.latency import LatencyMonitor
from workers.etcd.lease_guard import LeaseGuard
from workers.etcd.member import CLIENT_SOCKET, Member, describe
from workers.etcd.peer_listener import PeerListener
from workers.etcd.tunnel import Tunnels

log = get_logger(__name__)
_POLL_SECONDS: Final = 0.25
_STATUS_SECONDS: Final = 2.0


async def main(link: ParentLink) -> None:
    """Run this manager's etcd member until cancelled."""
    clock, rng = SystemClock(), SystemRandom()
    state_dir = StateDir(link.config.state_dir)
    await _wait_for_quorum_file(state_dir, clock)
    # Going through a descriptor keeps socket paths within the length limit of Unix sockets.
    directory = Path(f"/proc/self/fd/{os.open(state_dir.etcd, os.O_PATH | os.O_DIRECTORY)}")
    force = link.config.force_new_cluster
    quorum, startup_facts = await asyncio.to_thread(prepare_quorum, state_dir, force=force)
    try:
        etcd = await asyncio.to_thread(find_etcd)
    except CannotBootError as error:
        raise NeedsRepairError(str(error)) from error

    def command() -> list[str]:
        current = QuorumFile.load(directory / state_dir.quorum.name) or quorum
        return command_line(etcd.path, link.config, current)

    member = Member(quorum.node_id, directory, state_dir.etcd, command, LatencyMonitor(clock))

    def certificates() -> NodeCertificates:
        return NodeCertificates.load(state_dir)

    def record_address(name: str, address: str) -> None:
        with contextlib.suppress(SwarmError, OSError):  # recorded on a later connection
            change(state_dir.quorum, lambda file: file.with_reached(name, address))

    tunnels = Tunnels(
        directory, quorum.node_id, certificates, on_connected=record_address, clock=clock, rng=rng
    )
    peer_socket = directory / f"{quorum.node_id}:0"

    def members() -> Mapping[str, str]:
        current = QuorumFile.load(state_dir.quorum)
        return current.members if current is not None else {}

    listener = PeerListener(directory, peer_socket, certificates, members, clock)
    await tunnels.update(quorum.candidate_addresses())
    guard = LeaseGuard(directory / GUARD_SOCKET, EtcdClient(directory / CLIENT_SOCKET))

    def extra_facts() -> Mapping[str, str]:
        return {**startup_facts, "away": tunnels.unreachable}

    coroutines = (
        listener.run(),
        guard.run(),
        _report_status(link, member, directory / CLIENT_SOCKET, extra_facts, clock),
    )
    async with asyncio.TaskGroup() as group:
        background = [group.create_task(coroutine) for coroutine in coroutines]
        syncing = group.create_task(_sync_tunnels(tunnels, state_dir, directory, clock))
        supervising = group.create_task(_supervise(member, state_dir, clock, rng))
        link.report(Ready())
        try:
            await wait_any((supervising, syncing))
        finally:
            if not (supervising.done() or syncing.done()):
                # If the parent died, the manager is stopping too. Let it release its lease.
                await guard.wait_released()
            supervising.cancel()
            # Keep the tunnels open until etcd exits, so that it can transfer Raft leadership.
            await wait_any([supervising])
            for task in (*background, syncing):
                task.cancel()
    # The parent restarts this process once it returns.
    await _wait_for_quorum_file(state_dir, clock)


async def _wait_for_quorum_file(state_dir: StateDir, clock: Clock) -> None:
    """Wait until this manager belongs to a quorum.

    If the manager has just left its quorum, this process is stopped while it waits.
    """
    while not state_dir.quorum.exists():
        await clock.sleep(_POLL_SECONDS)


async def _supervise(member: Member, state_dir: StateDir, clock: Clock, rng: Random) -> None:
    """Supervise etcd. A failure during the store migration only fails the migration."""
    try:
        await member.supervise(clock, rng)
    except SwarmError as error:
        quorum = QuorumFile.load(state_dir.quorum)
        if quorum is not None and quorum.start != MOVING:
            raise
        log.warning("etcd failed before the store migration finished", extra=fields(reason=error))
        await asyncio.Event().wait()


async def _sync_tunnels(
    tunnels: Tunnels, state_dir: StateDir, directory: Path, clock: Clock
) -> None:
    """Keep the tunnels in sync with the member addresses in quorum.json.

    Returns if the etcd directory is removed or replaced, which means that this manager has left the
    quorum.
    """
    applied, quorum = None, QuorumFile.load(directory / state_dir.quorum.name)
    while quorum is not None and _is_current_directory(state_dir, directory):
        if quorum != applied:
            applied = quorum
            await tunnels.update(quorum.candidate_addresses())
        await clock.sleep(_POLL_SECONDS)
        quorum = QuorumFile.load(directory / state_dir.quorum.name)


def _is_current_directory(state_dir: StateDir, directory: Path) -> bool:
    try:
        return directory.samefile(state_dir.etcd)
    except FileNotFoundError:
        return False


async def _report_status(
    link: ParentLink,
    member: Member,
    socket: Path,
    extra_facts: Callable[[], Mapping[str, str]],
    clock: Clock,
) -> None:
    client = EtcdClient(socket)
    try:
        while True:
            facts = await describe(member, client, link.config.quota_backend_bytes)
            link.report(Status({**facts, **extra_facts()}))
            await clock.sleep(_STATUS_SECONDS)
    finally:
        await client.close()


if __name__ == "__main__":
    run_worker("etcd", main)
