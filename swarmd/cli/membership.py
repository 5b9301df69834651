"""`swarmd join` and `swarmd leave`."""

import asyncio
import os
import shutil
import subprocess
import tempfile
import time
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

import click
import grpc

from swarmd import api
from swarmd.api.conditions import NodeCondition
from swarmd.api.protos.control_pb2_grpc import ControlStub
from swarmd.api.protos.maintenance_pb2 import Holding
from swarmd.cli import local_holdings, preflight
from swarmd.cli import supervisord as sv
from swarmd.cli.containers import clean_up_containers, remove_networks
from swarmd.cli.join_settings import JoinSettings
from swarmd.cli.lifecycle import report_errors, start_node, stop_node, stop_supervisords, stop_tasks
from swarmd.cli.node_report import NodeReport
from swarmd.cli.node_selection import CONFIG_OPTION, STATE_DIR_OPTION
from swarmd.cli.options import environment, node_config, node_options, source_warnings
from swarmd.cli.systemd import UNIT, find_unit
from swarmd.cli.time_limits import shutdown_deadline, timeout_option
from swarmd.common.concurrency import time_limit
from swarmd.config import NodeConfig
from swarmd.ctl.boot import node_sections
from swarmd.ctl.command_line.warning import warn
from swarmd.ctl.output.table import printable_text
from swarmd.errors import CorruptStateError, InvalidArgumentError, SwarmError, UnavailableError
from swarmd.launcher import python_command
from swarmd.rpc import holdings
from swarmd.rpc.channel import dial_control, fetch_identity
from swarmd.rpc.updates import update_object
from swarmd.rules.scheduling import pairs
from swarmd.security import join_tokens
from swarmd.security.certificates import BadCertificateError, parse_chain, parse_identity
from swarmd.security.identity import MANAGER, WORKER, Identity
from swarmd.security.root_ca import digest
from swarmd.state.artifact_dirs import ArtifactDirs
from swarmd.state.quorum_file import QuorumFile
from swarmd.state.state_dir import StateDir
from swarmd.supervision.environment import child_environment
from swarmd.supervision.exits import last_error
from swarmd.system.files.flushing import flush

_CALL_SECONDS: Final = 25.0
_POLL_SECONDS: Final = 0.2


@click.command(short_help="Join a cluster.")
@node_options
@click.option("--force", is_flag=True, help="Leave the current cluster and delete its local state.")
@timeout_option(90, "the node is ready")
@click.pass_context
def join(ctx: click.Context, /, force: bool, timeout: float, **values: Any) -> None:
    """Join a cluster and wait until the node is ready.

    The node runs under supervisord, with its saved options and the options given here.
    """
    config = node_config(values)
    state_dir = StateDir(config.state_dir)
    if not config.join_addr:
        raise click.UsageError("--join-addr and --join-token (or --join-token-file) are needed.")
    if config.force_new_cluster:
        raise click.UsageError("--force-new-cluster cannot be combined with joining a cluster.")
    root_digest = _root_digest(config.join_token)
    if not force:
        _refuse_same_cluster(state_dir, root_digest)
    _refuse_foreground(state_dir)
    member = membership(state_dir)
    if member and not force:
        if member.role == MANAGER and not _has_other_managers(state_dir):
            raise click.ClickException(
                f"this node is the manager of cluster {member.cluster_id}: to delete that cluster,"
                " with all its services and secrets, use `swarmd join --force` with the same"
                " options"
            )
        role = "a manager" if member.role == MANAGER else "a worker"
        raise click.ClickException(
            f"this node is {role} of cluster {member.cluster_id}: run `swarmd leave` first, or"
            " use --force"
        )
    for warning in source_warnings(ctx):
        warn(warning)
    with report_errors():
        settings = JoinSettings.from_config(config)
        saved = preflight.options_to_save(preflight.saved_options(state_dir) | environment(ctx))
        next_config = preflight.check_start(state_dir, saved, settings)
        supervisord = preflight.supervisord_for_start(state_dir)
        if member:
            _switch_cluster(next_config, member, timeout)
        else:
            stop_node(state_dir, time.monotonic() + timeout)
            settings.save(state_dir)
        start_node(supervisord, state_dir, saved, timeout)


def check_already_joined(config: NodeConfig, *, explicit: bool) -> None:
    """Report join options that name another cluster than the one this node belongs to.

    This is an error for flags and variables, and a warning for the configuration file.
    """
    state_dir = StateDir(config.state_dir)
    member = membership(state_dir)
    if member is None or not state_dir.root_ca.exists():
        return
    if not _is_other_cluster(config, member):
        if explicit and config.join_token:
            click.echo(
                f"node {member.node_id} is already in this cluster and keeps its role and"
                " availability; use `swarmctl node` to change them"
            )
        return
    message = (
        f"cannot join {config.join_addr}: this node already belongs to cluster {member.cluster_id}."
        " To leave that cluster and delete its local state, use `swarmd join --force` with the"
        " same options"
    )
    if explicit:
        raise click.ClickException(message)
    warn(message)


def _is_other_cluster(config: NodeConfig, member: Identity) -> bool:
    own_root = digest(StateDir(config.state_dir).root_ca.read_bytes())
    if config.join_token and _root_digest(config.join_token) == own_root:
        return False
    # A token of the same cluster also has another digest after a root CA rotation.
    manager = fetch_identity(config.join_addr)
    return manager.cluster_id != member.cluster_id if manager else bool(config.join_token)


def _root_digest(token: str) -> str:
    try:
        return join_tokens.parse(token).root_digest
    except InvalidArgumentError as error:
        raise click.UsageError("the join token is malformed.") from error


def _switch_cluster(config: NodeConfig, member: Identity, timeout: float) -> None:
    """Obtain a certificate from the new cluster, and only then leave the current one."""
    state_dir = StateDir(config.state_dir)
    manager = fetch_identity(config.join_addr)
    if manager and manager.node_id == member.node_id:
        raise click.ClickException(f"--join-addr {config.join_addr} is this node's own address")
    report = NodeReport.read(state_dir)
    preflight.check_listeners(config, report, manager=False)
    with tempfile.TemporaryDirectory(prefix=".join.", dir=state_dir.root) as directory:
        staging = StateDir(Path(directory))
        _enroll(replace(config, state_dir=staging.root), timeout)
        if (enrolled := membership(staging)) and enrolled.role == MANAGER:
            preflight.check_listeners(config, report, manager=True)
        _check_holdings(state_dir, member, force=True)
        _demote_if_needed(state_dir, member, time.monotonic() + timeout, force=True)
        _leave(state_dir, member, shutdown_deadline(timeout), force=True)
        JoinSettings.from_config(config).save(state_dir)
        staging.root_ca.parent.replace(state_dir.root_ca.parent)


def _enroll(config: NodeConfig, timeout: float) -> None:
    try:
        subprocess.run(  # noqa: S603 - a fixed program
            python_command("workers.agent.certificates.pre_enrollment"),
            input=config.to_json(),
            env=child_environment(os.environ),
            cwd="/",
            capture_output=True,
            text=True,
            timeout=timeout,
            check=True,
        )
    except subprocess.CalledProcessError as error:
        raise UnavailableError(f"{last_error(error.stderr)}. Nothing was changed") from error
    except subprocess.TimeoutExpired as error:
        reason = f"{config.join_addr} issued no certificate within {timeout:g} s"
        raise UnavailableError(f"{reason}. Nothing was changed") from error


@click.command(short_help="Leave the cluster.")
@CONFIG_OPTION
@STATE_DIR_OPTION
@click.option(
    "--force",
    "-f",
    is_flag=True,
    help="Leave even if this abandons data or destroys the cluster, or if a step fails.",
)
@timeout_option(60, "the node has stopped")
def leave(config: Path | None, state_dir: Path, force: bool, timeout: float) -> None:  # noqa: ARG001
    """Leave the cluster: stop the node and its tasks, and delete its cluster state.

    The command fails if this server has the only copy of some data. To move that data and leave in
    one step, use `swarmctl node retire`. The next start creates a new cluster or joins another one.
    """
    directory = StateDir(state_dir)
    member = membership(directory)
    if member is None and not directory.cluster_state_paths():
        raise click.ClickException("this node is not in a cluster")
    is_copy = NodeCondition.CLONE.is_text(NodeReport.read(directory).refused)
    if member and not is_copy:
        _check_holdings(directory, member, force=force)
    deadline = time.monotonic() + timeout
    try:
        member = _demote_if_needed(directory, member, deadline, force=force)
        _leave(directory, member, shutdown_deadline(timeout), force=force)
    except (UnavailableError, OSError) as error:
        raise click.ClickException(str(error)) from error
    if member is None:
        click.echo("cancelled the pending join")
        return
    click.echo(f"node {member.node_id} left cluster {member.cluster_id}")
    if is_copy:
        click.echo("the original host still runs this node: do not remove it from the cluster")
    elif member.role != MANAGER:
        click.echo(f"its managers list it as Down until `swarmctl node remove {member.node_id}`")
    if (unit := find_unit(directory)) and unit.enabled:
        click.echo(
            "this host creates a new cluster at its next boot: to prevent that, run"
            f" `{unit.command} disable {UNIT.removesuffix('.service')}`"
        )
    for section in node_sections.find(directory.root):
        click.echo(f"to keep your supervisord from creating a new cluster, {section.removal}")


def _check_holdings(state_dir: StateDir, member: Identity, *, force: bool) -> None:
    """Name what exists only on this server, and refuse to abandon data without `force`."""
    if not force and member.role == MANAGER and not _has_other_managers(state_dir):
        return  # `_leave` refuses to end the whole cluster.
    found = [
        holding
        for holding in local_holdings.read(state_dir, member.node_id)
        if holding.kind != Holding.QUORUM and (force or holding.kind != Holding.UPLOAD)
    ]
    if not force and any(holding.kind in holdings.DATA for holding in found):
        listed = holdings.describe("cannot leave, because only this server has", found)
        raise click.ClickException(
            f"{printable_text(listed)}\nTo move the data directories and leave, run `swarmctl node"
            f" retire {member.node_id}` on a manager. To leave anyway, use --force: the files stay"
            " on this host, but the cluster loses them"
        )
    if found:
        heading = "the cluster loses what only this server has"
        warn(printable_text(holdings.describe(heading, found, is_lost=True)))


def _demote_if_needed(
    state_dir: StateDir, member: Identity | None, deadline: float, *, force: bool
) -> Identity | None:
    """Demote one of several managers before it leaves, to remove it from the quorum."""
    if member is None or member.role != MANAGER or not _has_other_managers(state_dir):
        return member
    try:
        step_down(state_dir, member.node_id, deadline, force=force)
    except UnavailableError as error:
        if not force:
            raise UnavailableError(f"{error}. Use --force to leave anyway") from error
        warn(
            f"{error}. On another manager, run `swarmctl node demote"
            f" {member.node_id}`, then `swarmctl node remove`"
        )
        return member
    return membership(state_dir)


def _has_other_managers(state_dir: StateDir) -> bool:
    """Return whether the store is shared with other managers."""
    try:
        quorum = QuorumFile.load(state_dir.quorum)
    except CorruptStateError:
        return True
    return quorum is not None and len(quorum.members) > 1


def membership(state_dir: StateDir) -> Identity | None:
    """Return the identity in this node's certificate, or None if it is missing or invalid."""
    try:
        identity = parse_identity(parse_chain(state_dir.node_certificate.read_bytes())[0])
    except (FileNotFoundError, NotADirectoryError, BadCertificateError):
        return None
    return replace(identity, role=WORKER) if state_dir.stays_worker.exists() else identity


def _refuse_same_cluster(state_dir: StateDir, root_digest: str) -> None:
    """Refuse to rejoin the current cluster. Roles are changed with promote and demote."""
    member = membership(state_dir)
    if member is None or not state_dir.root_ca.exists():
        return
    if digest(state_dir.root_ca.read_bytes()) != root_digest:
        return
    manager = member.role == MANAGER
    change = "demote" if manager else "promote"
    raise click.ClickException(
        f"this node is already a {'manager' if manager else 'worker'} of that cluster. To change"
        f" its role, run `swarmctl node {change} {member.node_id}` on a manager. To join again, run"
        " `swarmd leave` first, or use --force"
    )


def _refuse_foreground(state_dir: StateDir) -> None:
    report = NodeReport.read(state_dir)
    supervisord = sv.find_supervisord(state_dir, report.facts)
    if report.pid and not (supervisord.is_responding() and supervisord.program()):
        raise click.ClickException(
            f"swarmd is running in the foreground (pid {report.pid}): stop it, run `swarmd leave`,"
            " and start it again with --join-addr and --join-token"
        )


def _leave(state_dir: StateDir, member: Identity | None, deadline: float, *, force: bool) -> None:
    if not force and (state_dir.store.exists() or (member and member.role == MANAGER)):
        raise click.ClickException(
            "this node is the cluster's only manager: if it leaves, the cluster is lost, with all"
            " its services and secrets. Use --force to leave anyway"
        )
    stop_node(state_dir, deadline, with_tasks=True)
    _remove_containers(state_dir, deadline, force=force)
    stop_tasks(state_dir, deadline)
    stop_supervisords(state_dir, deadline)
    remove_networks(state_dir, deadline)
    for path in state_dir.cluster_state_paths():
        if path.is_dir():
            shutil.rmtree(path)  # noqa: TID251 - the node's own files; errors must be raised
        else:
            path.unlink()
    flush(state_dir.root)
    ArtifactDirs(state_dir).remove_artifacts()
    if member and (relay := pairs.socket_path(member.node_id)).is_socket():
        relay.unlink()
    state_dir.remove_volatile()
    state_dir.node_report.unlink(missing_ok=True)


def _remove_containers(state_dir: StateDir, deadline: float, *, force: bool) -> None:
    try:
        clean_up_containers(state_dir, "remove", deadline)
    except UnavailableError as error:
        if not force:
            raise UnavailableError(f"{error}. Try again, or use --force to leave them") from error
        warn(str(error))


def step_down(state_dir: StateDir, node_id: str, deadline: float, *, force: bool) -> None:
    """Demote this node and wait until it is a worker, or raise UnavailableError.

    With `force`, demote it even if it has the only copy of an upload.
    """
    report = NodeReport.read(state_dir)
    if not report.pid:
        raise UnavailableError("cannot demote this manager: swarmd is not running")
    try:
        asyncio.run(_request_demotion(Path(report.facts["control_api"]), node_id, force=force))
    except (grpc.RpcError, SwarmError, OSError, TimeoutError) as error:
        reason = error.details() if isinstance(error, grpc.aio.AioRpcError) else error
        raise UnavailableError(f"cannot demote this manager: {reason}") from error
    while NodeReport.read(state_dir).facts.get("role") != "worker":
        if time.monotonic() > deadline:
            raise UnavailableError("demotion timed out: see `swarmctl node ls` and `swarmd logs`")
        time.sleep(_POLL_SECONDS)


async def _request_demotion(path: Path, node_id: str, *, force: bool) -> None:
    async with time_limit(_CALL_SECONDS), await dial_control(path) as channel:
        control: Any = ControlStub(channel)

        async def call(method: str, message: Any) -> Any:
            return await getattr(control, method)(message)

        if not force:
            await holdings.check_demotion(channel, node_id)
        node = (await control.GetNode(api.GetNodeRequest(node_id=node_id))).node
        request = api.UpdateNodeRequest(spec=node.spec)
        request.spec.desired_role = api.NodeRole.WORKER
        await update_object(call, node, request)
