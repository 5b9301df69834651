"""The hidden command that the endpoint's service runs."""

import contextlib
import os
import signal
from pathlib import Path
from typing import Any

import click
from supervisor import rpcinterface, web
from supervisor.medusa.asyncore_25 import ExitNow

from swarmd.ctl.supervisord import log_files, unit_settings
from swarmd.ctl.supervisord.settings import PASSWORD_VARIABLE, SERVICE, EndpointSettings, find_user
from swarmd.ctl.supervisord.source import Options
from swarmd.errors import SwarmError
from swarmd.state.stack_gates import Gate
from swarmd.state.stack_units import StackUnit
from swarmd.state.state_dir import StateDir
from swarmd.supervisor_endpoint import lifecycle, limits
from swarmd.supervisor_endpoint.cluster import Cluster
from swarmd.supervisor_endpoint.confinement import Confinement
from swarmd.supervisor_endpoint.daemon import Daemon
from swarmd.supervisor_endpoint.interface import Interface
from swarmd.system.processes.process_rights import ChildError
from swarmd.system.service_managers.endpoint_variables import ENDPOINT_VARIABLE
from swarmd.system.service_managers.notify import notify


@click.command(hidden=True)
def main() -> None:
    """Serve Supervisor's API for a stack."""
    if ENDPOINT_VARIABLE not in os.environ:
        raise click.UsageError("The node runs this command: use `swarmd deploy supervisord.conf`.")
    signal.pthread_sigmask(signal.SIG_BLOCK, lifecycle.STOP_SIGNALS)
    own, settings = dict(os.environ), EndpointSettings.decode(os.environ[ENDPOINT_VARIABLE])
    passwords = [own.get(PASSWORD_VARIABLE.format(n), "") for n in range(len(settings.servers))]
    hidden = {name: passwords[index] for name, index in settings.password_variables.items()}
    cluster = Cluster(settings)
    gate = Gate.find(cluster.state_dir, settings.stack)
    if lifecycle.yields_to_supervisord(gate, settings):
        raise click.ClickException(gate.note)
    gate.register_endpoint()
    record, warnings = _read_unit(gate, settings, cluster.state_dir)
    # The node finds the listeners of a killed endpoint by these variables.
    marks = {name: value for name, value in own.items() if name.startswith(("SWARMD_", "LANG"))}
    current = unit_settings.with_last_start(settings, record)
    confinement = Confinement(current, cluster.state_dir, record)
    options = _ListenerOptions(settings, marks | current.variables | hidden, confinement)
    _configure(options, settings, passwords, confinement.refused_files)
    _make_directories(settings)
    if current.predecessor:
        log_files.set_umask(current.predecessor.umask)
    os.setresuid(-1, -1, find_user(settings.owner).uid)  # this lets the owner signal the process
    cluster.is_stopping = not gate.phase.is_open
    cluster.start()  # its thread keeps the node's rights
    confinement.enter()
    with settings.as_owner():
        try:
            os.chdir(current.directory)
            _open_log(options)
            daemon = Daemon(options, settings, hidden, cluster, confinement)
            _serve(options, daemon)
            for warning in warnings:
                options.logger.warn(warning)  # noqa: G010 - the logger is Supervisor's
            stages = lifecycle.Lifecycle(daemon, settings, lambda: notify(own, READY="1"))
            cluster.as_node(stages.begin)
            with contextlib.suppress(ExitNow):
                daemon.runforever()
        except OSError as error:
            raise click.ClickException(str(error)) from error
        finally:
            options.cleanup()
    cluster.as_node(stages.finish)
    os._exit(0)  # gRPC's threads can delay the interpreter's shutdown


def _read_unit(
    gate: Gate, settings: EndpointSettings, state_dir: StateDir
) -> tuple[StackUnit | None, list[str]]:
    """Return the unit's record, and warnings. A start reads its settings and variables again."""
    record = StackUnit.read(state_dir, settings.stack)
    if not (record and gate.has_unit and gate.phase.is_start):
        return record, []
    warnings = unit_settings.refresh(record, gate.read_variables(), settings.password_variables)
    try:
        record.save(state_dir)
    except OSError as error:
        warnings.append(f"the programs keep the previous settings of {record.name}: {error}")
    return record, warnings


class _ListenerOptions(Options):
    """Gives event listeners the old daemon's environment and limits instead of this process's."""

    def __init__(
        self, settings: EndpointSettings, environment: dict[str, str], confinement: Confinement
    ) -> None:
        super().__init__()
        self._settings = settings
        self._environment = environment
        self._confinement = confinement

    def drop_privileges(self, user: int) -> str | None:
        try:
            self._confinement.restrict_listener(user)
        except (ChildError, SwarmError) as error:
            return str(error)
        return None

    def get_autochildlog_name(self, name: str, _identifier: str, stream: str) -> str:
        """Return a fixed name, so that no files accumulate."""
        log_files.create_file(path := log_files.auto_path(self._settings, name, stream, SERVICE))
        return path

    def get_path(self) -> list[str]:
        return self._environment["PATH"].split(":")

    def fork(self) -> int:
        if not (pid := os.fork()):
            # Supervisor copies this. The C library must not see it before the change of user.
            os.environ = self._environment  # type: ignore[assignment]  # noqa: B003
            lifecycle.unblock_signals()
        return pid


def _configure(
    options: Any, settings: EndpointSettings, passwords: list[str], refused: list[str]
) -> None:
    vars(options).update(
        settings.daemon,
        progname="endpoint",
        nodaemon=True,
        test=False,
        minfds=0,  # all descriptors are closed by exec
        serverurl=settings.url or None,
        rpcinterface_factories=[("supervisor", Interface, {})] if settings.has_api else [],
        server_configs=[
            server | {"password": password}
            for server, password in zip(settings.servers, passwords, strict=True)
            if server["section"] not in refused
        ],
    )


def _make_directories(settings: EndpointSettings) -> None:
    """Create the directories below /run that the old daemon's unit created at each boot."""
    with contextlib.suppress(OSError):
        log_files.make_default_directory(settings)
    owner = find_user(settings.owner)
    for file in (settings.daemon["pidfile"], *(item.get("file", "") for item in settings.servers)):
        unit_settings.make_in_run(str(Path(settings.directory, file).parent), owner)


def _open_log(options: Any) -> None:
    try:
        options.make_logger()
    except OSError as error:  # the logger still writes to standard output
        options.logger.critical("cannot open the main log: %(error)s", error=error)


def _serve(options: Any, daemon: Daemon) -> None:
    # Supervisor has no other way to replace these.
    web.SupervisorNamespaceRPCInterface = Interface
    rpcinterface.readFile = daemon.log_budget.limit(rpcinterface.readFile)
    rpcinterface.tailFile = daemon.log_budget.limit(rpcinterface.tailFile)
    options.openhttpservers(daemon)
    for _, server in options.httpservers:
        server.channel_class = limits.Channel
    options.setsignals()
    options.write_pidfile()
