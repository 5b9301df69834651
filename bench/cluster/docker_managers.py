"""Docker Swarm managers for comparison, each in its own network namespace on a shared bridge."""

import contextlib
import threading
from collections.abc import Callable, Iterator, Sequence

from bench.harness.daemon import wait
from bench.harness.managers import config_name
from bench.harness.writer import Connector
from tests.interop.docker_hosts import DockerHost, docker_host
from tests.support.network.networks import lan

_TIMEOUT = 120.0


class DockerManagers:
    """The managers of a Docker swarm. `kill` spares containerd, which is not part of the quorum."""

    settle_seconds = 4.0

    def __init__(self, hosts: Sequence[DockerHost]) -> None:
        self.name = f"Docker, {len(hosts)} manager{'s' if len(hosts) > 1 else ''}"
        self._hosts = hosts
        self._ids = [node.node_id for node in hosts]
        self._stops: list[threading.Thread] = []

    @property
    def connectors(self) -> Sequence[Connector]:
        return [_connector(host) for host in self._hosts]

    def leader(self) -> int:
        def leader_ids() -> list[str]:
            template = ("--format", "{{.ID}} {{.ManagerStatus}}")
            lines = self._hosts[0].docker("node", "ls", *template, check=False).splitlines()
            return [line.split()[0] for line in lines if line.endswith("Leader")]

        return self._ids.index(wait(leader_ids, _TIMEOUT)[0])

    def kill(self, index: int) -> None:
        self._hosts[index].kill()

    def stop(self, index: int) -> None:
        self._stops.append(threading.Thread(target=self._hosts[index].stop))
        self._stops[-1].start()

    def restart(self, index: int) -> None:
        while self._stops:
            self._stops.pop().join()
        self._hosts[index].start()
        wait(lambda: all(map(_is_healthy, self._hosts)), _TIMEOUT)


@contextlib.contextmanager
def docker_managers(count: int) -> Iterator[DockerManagers]:
    """Yield a temporary swarm. Raises pytest's Skipped if a prerequisite is missing."""
    with contextlib.ExitStack() as stack:
        net = stack.enter_context(lan())
        first, *others = hosts = [stack.enter_context(docker_host(net)) for _ in range(count)]
        first.docker("swarm", "init", f"--advertise-addr={first.host.address}")
        for node in others:
            advertise = f"--advertise-addr={node.host.address}"
            token = first.token("manager")
            node.docker("swarm", "join", advertise, "--token", token, first.manager_address)
        yield DockerManagers(hosts)


def _is_healthy(host: DockerHost) -> bool:
    statuses = host.docker("node", "ls", "--format", "{{.ManagerStatus}}", check=False).split()
    return "Leader" in statuses and "Unreachable" not in statuses


def _connector(host: DockerHost) -> Connector:
    @contextlib.contextmanager
    def connect() -> Iterator[Callable[[], object]]:
        with contextlib.closing(host.client()) as client:
            yield lambda: client.create_config(config_name(), b"x" * 100)

    return connect
