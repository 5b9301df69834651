"""Fixtures that run swarmctl against a real control API with an in-memory store."""

import asyncio
import json
import random
import shlex
import tempfile
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result

from swarmd.common.clock import SystemClock
from swarmd.ctl.main import main
from swarmd.rpc.authorize import Authorizer
from swarmd.rpc.server import make_server
from swarmd.store import MemoryBackend, Store
from tests.integration.rpc.probe import SERVER_CERTIFICATES, run_server
from tests.support.objects import builders, store_helpers
from tests.unit.manager.control.calls import SingleManager
from workers.manager.control.access.server import AccessApi
from workers.manager.control.access.supplies import Supplies
from workers.manager.control.pages import PagesServicer
from workers.manager.control.releases import ReleasesApi
from workers.manager.control.server import ControlServicer
from workers.manager.deployments.runner import DeploymentRunner
from workers.manager.deployments.server import DeploymentsApi
from workers.manager.features.data.server import DataApi
from workers.manager.features.proxy.server import ProxyApi
from workers.manager.relays.log_broker.server import LogBroker
from workers.manager.reports.programs.server import ProgramsApi
from workers.manager.reports.states import StatesApi


class Swarm:
    """A runner that executes `docker` command lines with swarmctl. It detaches, as no tasks run."""

    def __init__(self, socket: Path) -> None:
        self.socket = socket

    def run(self, line: str, data: str = "") -> Result:
        args = shlex.split(line.removeprefix("$ "))
        assert "docker" == args.pop(0)
        if args[:1] == ["service"] and args[1] in ("create", "update", "scale", "rollback"):
            args.insert(2, "--detach")
        if args[:2] == ["stack", "deploy"]:
            args.insert(2, "--detach")
        environment = {"SWARM_RESOLVE_IMAGE": "never"}  # never contact a public registry
        runner = CliRunner(env=environment)
        return runner.invoke(main, ["--socket", str(self.socket), *args], input=data)

    def __call__(self, line: str, data: str = "") -> str:
        result = self.run(line, data)
        assert 0 == result.exit_code, result.output
        return result.stdout

    def expect_error(self, line: str) -> str:
        result = self.run(line)
        assert result.exit_code
        return result.stderr

    def inspect(self, name: str, kind: str = "service") -> "JsonObject":
        (document,) = json.loads(self(f"docker {kind} inspect --format json {name}"))
        return JsonObject(document)


class JsonObject(dict[str, Any]):
    """A dict that also accepts dotted paths as keys, and returns None for a missing path."""

    def __missing__(self, path: str) -> Any:
        value: Any = dict(self)
        for name in path.split("."):
            value = value.get(name) if isinstance(value, dict) else None
        return value


@pytest.fixture
def network_driver() -> str:
    """The node's overlay driver. Without one, the cluster has no routing mesh."""
    return ""


@pytest.fixture
def swarm(network_driver: str) -> Iterator[Swarm]:
    with tempfile.TemporaryDirectory(prefix="swd") as name:
        swarm = Swarm(Path(name) / "c.sock")
        loop = asyncio.new_event_loop()
        thread = threading.Thread(target=loop.run_forever)
        thread.start()
        ready = threading.Event()
        serving = asyncio.run_coroutine_threadsafe(_serve(swarm, ready, network_driver), loop)
        try:
            assert ready.wait(30)
            yield swarm
        finally:
            serving.cancel()
            asyncio.run_coroutine_threadsafe(_wait_for_cancelled_tasks(), loop).result(30)
            loop.call_soon_threadsafe(loop.stop)
            thread.join(30)
            loop.close()


async def _wait_for_cancelled_tasks() -> None:
    others = asyncio.all_tasks() - {asyncio.current_task()}
    await asyncio.gather(*others, return_exceptions=True)


async def _serve(swarm: Swarm, ready: threading.Event, network_driver: str) -> None:
    clock = SystemClock()
    async with Store(MemoryBackend(), clock) as store:
        node = builders.node("worker1", id=SERVER_CERTIFICATES.identity.node_id)
        if network_driver:
            node.description.engine.plugins.add(type="Network", name=network_driver)
        ingress = builders.network("ingress")
        ingress.spec.ingress = True
        await store_helpers.add(store, builders.cluster(), node, ingress)
        control = ControlServicer(store, clock, random.Random("control"), SingleManager("m"))
        rng = random.Random(2)
        logs = LogBroker(store, clock, rng)
        runner = DeploymentRunner(store, clock, rng, control.remove_object, logs.SubscribeLogs)
        server = make_server(
            [
                control,
                PagesServicer(control),
                ProxyApi(store, clock, rng),
                ReleasesApi(store, clock, rng),
                DeploymentsApi(store, clock, rng),
                StatesApi(store, clock),
                AccessApi(store, rng, Supplies(store, None)),
                DataApi(store, None, clock, rng),
                ProgramsApi(store, clock, logs.SubscribeLogs, None),
            ],
            Authorizer(SERVER_CERTIFICATES.identity),
            certificates=SERVER_CERTIFICATES,
            clock=clock,
            rng=random.Random(1),
        )
        server.listen_control(swarm.socket)
        async with run_server(server):
            ready.set()
            await runner.run()
