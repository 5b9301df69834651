"""Set up name resolution at each step of a container's life.

If a step fails, the container still runs, and the engine's DNS server forwards to the node's.
"""

import asyncio
import contextlib
import ipaddress
import posixpath
from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Any, Final

from swarmd import api
from swarmd.api import networks
from swarmd.common.logs import fields, get_logger
from swarmd.rules.networking import endpoints, listening
from swarmd.state import engine_bridges
from swarmd.state.dns_clients import DnsClients
from swarmd.state.dns_scope import container_dns_client
from swarmd.state.task_dirs import TaskDirs
from swarmd.system.commands import CommandError
from workers.agent.executors import dns_server
from workers.agent.executors.docker import container, processes, state
from workers.agent.executors.docker.dns import contents, redirect
from workers.agent.executors.docker.dns.files import ResolverFiles
from workers.agent.executors.docker.engine import Engine
from workers.agent.executors.docker.requirements import EngineFeatures
from workers.agent.executors.errors import ExecutorError, TemporaryError

log = get_logger(__name__)
_RESOLV_CONF: Final = "/etc/resolv.conf"
_HOSTS: Final = "/etc/hosts"


class TaskDns:
    """The name resolution of one task. The methods do nothing if it has no overlay network."""

    def __init__(
        self,
        task: api.Task,
        engine: Engine,
        dirs: TaskDirs,
        clients: DnsClients,
        features: Callable[[], EngineFeatures],
    ) -> None:
        self._task = task
        self._name = container.name(task)
        self._engine = engine
        self._dirs = dirs
        self._clients = clients
        self._features = features
        self._addresses = endpoints.addresses(task.networks)
        self._overlays = [a.network for a in task.networks if a.network.id in self._addresses]
        self._is_registered = False
        self._redirected_pid = 0

    async def create_mounts(self, spec: api.ContainerSpec) -> list[dict[str, Any]]:
        """Return the mounts for a new container."""
        if self._overlays and self._features().is_local:
            with self._warn_on_failure():
                mounts = await self._files().create(await self._render(spec, spec.hostname))
                return [mount | {"ReadOnly": spec.read_only} for mount in mounts]
        return []

    async def prepare(self, spec: api.ContainerSpec) -> None:
        """Prepare each run of the container, whose ID is its default hostname."""
        if not self._overlays:
            return
        await self._register()
        inspected = await self._engine.inspect(self._name)
        if not state.read(inspected).pid:
            with self._warn_on_failure():
                files = await self._render(spec, inspected["Config"]["Hostname"])
                await self._files().update(files, inspected["HostConfig"].get("Mounts") or ())
                await dns_server.wait_until_ready(await self._node_address())

    def needs_redirect(self, current: state.ContainerState) -> bool:
        return bool(self._overlays) and current.pid not in (0, self._redirected_pid)

    async def redirect(self, current: state.ContainerState) -> None:
        """Redirect 127.0.0.11 in the current run, which an earlier agent may have started."""
        if not self._is_registered:
            await self._register()
        with (
            self._warn_on_failure(),
            contextlib.suppress(ProcessLookupError),
            processes.network_namespace(current.pid, current.id) as namespace,
        ):
            await redirect.install(namespace, await self._node_address())
            for port in filter(listening.is_domain_port, self._task.endpoint.ports):
                await redirect.limit_tracking(namespace, port.target_port)
        self._redirected_pid = current.pid

    async def _register(self) -> None:
        """Register the task's addresses. If that fails, DNS identifies it through discovery."""

        def register() -> None:
            client = container_dns_client(self._task)
            client = replace(client, servers=client.servers or contents.read_defaults().servers)
            directory = self._dirs.disk.tasks / self._task.id
            self._clients.register(directory, client, list(self._addresses.values()))

        with contextlib.suppress(OSError):
            await asyncio.to_thread(register)
            self._is_registered = True

    async def _render(self, spec: api.ContainerSpec, hostname: str) -> dict[str, str]:
        """Return the text of each file that the spec does not provide itself."""
        defaults = await asyncio.to_thread(contents.read_defaults)
        server = await self._node_address()
        files = {_RESOLV_CONF: contents.resolv_conf(server, spec.dns_config, defaults)}
        if any(map(networks.is_ingress, self._overlays)):  # Otherwise the engine's file is correct.
            gateways = defaults.host_gateways
            if not gateways and any(host.startswith(contents.HOST_GATEWAY) for host in spec.hosts):
                gateways = [await self._gateway("bridge")]
            shared = container_dns_client(self._task).networks
            addresses = [self._addresses[network] for network in shared]
            files[_HOSTS] = contents.hosts(hostname, addresses, spec.hosts, gateways)
        for target in _mount_targets(spec):
            files.pop(posixpath.normpath(target), None)
        return files

    async def _node_address(self) -> str:
        return await self._gateway(engine_bridges.bridge_name(self._overlays[0]))

    async def _gateway(self, network: str) -> str:
        inspected = await self._engine.call(lambda client: client.inspect_network(network))
        for pool in inspected["IPAM"].get("Config") or ():
            subnet = ipaddress.ip_network(pool["Subnet"], strict=False)
            if isinstance(subnet, ipaddress.IPv4Network):
                # Older engines omit the default bridge's gateway until their first restart.
                return str(pool.get("Gateway") or subnet[1])
        raise ExecutorError(f"network {network} has no IPv4 subnet")

    def _files(self) -> ResolverFiles:
        return ResolverFiles(self._dirs, self._task.id, self._features())

    @contextlib.contextmanager
    def _warn_on_failure(self) -> Iterator[None]:
        try:
            yield
        except TemporaryError:
            raise
        except (OSError, CommandError, ExecutorError) as error:
            extra = fields(task=self._name, reason=str(error) or "the disk is not responding")
            log.warning("failed to configure DNS for a container", extra=extra)


def _mount_targets(spec: api.ContainerSpec) -> Iterator[str]:
    yield from (mount.target for mount in spec.mounts)
    yield from (secret.file.name for secret in spec.secrets)
    yield from (posixpath.join("/", config.file.name) for config in spec.configs)
