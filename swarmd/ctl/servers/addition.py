"""Make a server a node of the cluster.

Each step acts only on what is missing, so a rerun needs no stored position. A manager joins as a
worker and is then promoted: the manager token is never sent, and a refusal leaves a usable worker.
"""

from collections.abc import Callable
from typing import Final

import click

from swarmd import api
from swarmd.api import nodes
from swarmd.ctl.client.connection import Control
from swarmd.ctl.client.resolve import display_name, list_all, resolve
from swarmd.ctl.output.render import warn_wrapped
from swarmd.ctl.output.table import printable
from swarmd.ctl.remote.hosts import Host
from swarmd.ctl.remote.shell import Shell
from swarmd.ctl.servers import admission, node_addresses, proxies, setup
from swarmd.ctl.servers.logins import Logins
from swarmd.ctl.servers.packages import Package
from swarmd.ctl.servers.waiting import wait_until_clear
from swarmd.errors import FailedPreconditionError, PermissionDeniedError, SwarmError
from swarmd.rpc.updates import update_object

_WAIT_SECONDS: Final = 90.0


class Addition:
    """One run of `swarmctl node add`."""

    def __init__(self, control: Control, host: Host) -> None:
        self.shell = Shell(host)
        self.has_changed = False
        self._control = control

    async def run(self, package: Package | None, *, manager: bool) -> api.Node:
        """Return the node once it is ready in its role, or raise SwarmError."""
        (cluster,) = await list_all(self._control, "cluster")
        if not (token := cluster.root_ca.join_tokens.worker):  # the manager has hidden it
            raise PermissionDeniedError("permission denied: adding a node requires the admin role")
        server = await setup.inspect(self.shell)
        members = await list_all(self._control, "node")
        if reason := admission.why_refused(server, cluster.id, members):
            raise FailedPreconditionError(f"{self.shell.label} {reason}")
        package = self._select_package(server, package, members)
        address = ""
        if not server.identity:
            private = node_addresses.private_addresses(server.address, members)
            addresses = dict.fromkeys([*admission.join_addresses(members), *private])
            await admission.open_port(self._control)
            address = await setup.first_reachable(self.shell, list(addresses))
        own_id = server.identity and server.identity.node_id
        managers = list(filter(nodes.is_manager, members))
        if manager and own_id not in (node.id for node in managers):
            if len(managers) == 1 and not nodes.forms_quorum(managers[0]):
                await self._install(await self._find_shell(managers[0]), "etcd")
            await self._install(self.shell, "etcd")
        if package:
            self._announce(f"Installing swarmd {package.version} on {self.shell.label}")
            await setup.install_swarmd(self.shell, package)
        if address:
            await self._join(server, address, token, members)
        node = await self._start(server)
        hostname = node.description.hostname
        if hostname in await proxies.read_errors(self._control):
            await self._install(self.shell, "nginx")
        if manager:
            node = await self._promote(node, managers)
        await wait_until_clear(lambda: self._find_proxy_error(hostname), _WAIT_SECONDS, quiet=True)
        return node

    def _select_package(
        self, server: setup.Server, package: Package | None, members: list[api.Node]
    ) -> Package | None:
        """Return the package if it has to be installed."""
        if not (package or server.version):
            raise FailedPreconditionError(
                f"swarmd is not installed on {self.shell.label}: add --package with the .deb or"
                " .tar.gz file"
            )
        version = package.version if package else server.version
        if server.identity and server.version not in ("", version):
            warn_wrapped(
                f"{server.hostname} keeps swarmd {server.version}: this command upgrades no node"
            )
            return None
        if others := admission.other_versions(version, members):
            warn_wrapped(
                f"this is swarmd {version}, but a manager runs {others[0]}: only adjacent versions"
                " work together, so upgrade the older nodes"
            )
        return package if version != server.version else None

    async def _join(
        self, server: setup.Server, address: str, token: str, members: list[api.Node]
    ) -> None:
        """Join on the named private network if possible, or else at this manager address."""
        named, options = server.address, {}
        private = node_addresses.private_addresses(named, members)
        advertised = admission.join_addresses(members)
        if private and set((await setup.find_sources(self.shell, advertised)).values()) != {named}:
            reachable = await setup.find_sources(self.shell, [*private, *advertised], named)
            if reachable.keys() >= set(private):
                explicit = await setup.read_address_options(self.shell, server)
                options = node_addresses.choose_options(named, members, reachable, explicit)
                address = private[0]
        self._announce(f"Joining the cluster at {address}")
        await setup.join(self.shell, server, address, token, options)

    async def _find_shell(self, manager: api.Node) -> Shell:
        try:
            return (await Logins(self._control.settings.hosts).find(manager)).shell
        except SwarmError as error:
            raise FailedPreconditionError(
                f"install etcd on the manager {display_name(manager)}, because this command {error}"
            ) from error

    async def _install(self, shell: Shell, program: str) -> None:
        if not await setup.has_program(shell, program):
            self._announce(f"Installing {program} on {shell.label}")
            await setup.install_program(shell, program)

    async def _start(self, server: setup.Server) -> api.Node:
        """Start and label the node of a server that has joined."""
        if server.state == "stopped" or not (server.starts_at_boot and server.identity):
            self._announce("Starting swarmd, now and at boot")
            await setup.start(self.shell)
            server = await setup.inspect(self.shell)
        if server.state == "locked":
            raise FailedPreconditionError(f"{server.hostname} is locked: run `swarmd unlock` there")
        assert server.identity is not None
        problem = "is not ready: run `swarmd doctor` there"
        node = await self._wait_for(server.identity.node_id, nodes.is_ready, problem)
        request = api.UpdateNodeRequest(spec=node.spec)
        request.spec.annotations.labels[nodes.SSH_ADDRESS] = str(self.shell.host)
        await self._update(node, request, f"Storing the SSH address of {display_name(node)}")
        return node

    async def _promote(self, node: api.Node, managers: list[api.Node]) -> api.Node:
        if _is_reachable(node):
            return node
        problem = "needs etcd 3.4 or later, and no --store sqlite: run `swarmd doctor` there"
        if len(managers) == 1:
            await self._wait_for(managers[0].id, nodes.forms_quorum, problem)
        node = await self._wait_for(node.id, nodes.forms_quorum, problem)
        request = api.UpdateNodeRequest(spec=node.spec)
        request.spec.desired_role = api.NodeRole.MANAGER
        await self._update(node, request, f"Promoting {display_name(node)}")
        problem = (
            "has not joined the managers, and keeps trying: allow them to reach its TCP port 4242,"
            f" see `swarmd logs` there, or run `swarmctl node demote {display_name(node)}`"
        )
        node = await self._wait_for(node.id, _is_reachable, problem)
        await setup.start(self.shell)  # waits for its manager process
        return node

    async def _find_proxy_error(self, hostname: str) -> list[str]:
        cause = (await proxies.read_errors(self._control)).get(hostname)
        return [f"{hostname} has joined, but its proxy is down: {cause}"] if cause else []

    async def _update(self, node: api.Node, request: api.UpdateNodeRequest, step: str) -> None:
        if request.spec != node.spec:
            self._announce(step)
            await update_object(self._control.call, node, request)

    async def _wait_for(
        self, node_id: str, condition: Callable[[api.Node], bool], problem: str
    ) -> api.Node:
        node = api.Node()

        async def find_obstacle() -> list[str]:
            node.CopyFrom(await resolve(self._control, "node", node_id))
            return [] if condition(node) else [f"{display_name(node)} {problem}"]

        await wait_until_clear(find_obstacle, _WAIT_SECONDS, quiet=True)
        return node

    def _announce(self, step: str) -> None:
        self.has_changed = True
        click.echo(printable(step), err=True)


def _is_reachable(node: api.Node) -> bool:
    reachable = api.RaftMemberStatus.Reachability.REACHABLE
    return nodes.is_ready(node) and node.manager_status.reachability == reachable
