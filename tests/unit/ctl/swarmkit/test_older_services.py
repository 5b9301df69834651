"""The order in which a client of an older manager stops and starts dependent services."""

from types import SimpleNamespace

import pytest

from swarmd import api
from swarmd.api.lifecycle import stopping
from swarmd.ctl.swarmkit import older_services as commands
from tests.support.objects import builders


class Manager:
    """The services of a stack, and a record of the updates and waits of a command."""

    def __init__(self, monkeypatch):
        dependencies = {"web": "api", "db": "", "api": "db=healthy"}
        self.services = {
            name: builders.service(name, id=name, labels={"swarmd.depends-on": other})
            for name, other in dependencies.items()
        }
        self.events, self.failing = [], ""
        self.api = SimpleNamespace(GetService=self.get)
        monkeypatch.setattr(commands, "update_service", self.update)
        monkeypatch.setattr(commands, "list_tasks", self.list_tasks)
        monkeypatch.setattr(commands, "converge", self.wait)
        monkeypatch.setattr(commands, "wait_for_tasks_to_stop", self.wait)

    async def get(self, request):
        return api.GetServiceResponse(service=self.services[request.service_id])

    async def list_tasks(self, control, service_ids):
        return []

    async def update(self, control, service, request):
        self.services[service.id].spec.CopyFrom(request.spec)
        self.events.append(
            f"{'stop' if stopping.is_stopped(request.spec) else 'start'} {service.id}"
        )

    async def wait(self, control, service_ids, timeout_seconds, **options):
        self.events += [f"wait {service_id}" for service_id in service_ids]
        return int(self.failing in service_ids)

    async def run(self, command, *, detach=False):
        self.events = []
        return await command(self, list(self.services.values()), None, detach=detach, quiet=True)


@pytest.fixture
def manager(monkeypatch):
    return Manager(monkeypatch)


async def test_dependents_stop_first(manager):
    assert 0 == await manager.run(commands.stop_all)
    assert ["stop web", "wait web", "stop api", "wait api", "stop db", "wait db"] == manager.events


async def test_dependencies_start_first_and_detach_skips_only_the_last_wait(manager):
    await manager.run(commands.stop_all)
    assert 0 == await manager.run(commands.start_all, detach=True)
    assert ["start db", "wait db", "start api", "wait api", "start web"] == manager.events


async def test_dependents_stay_stopped_if_a_dependency_fails_to_start(manager, capsys):
    await manager.run(commands.stop_all)
    manager.failing = "db"
    assert 1 == await manager.run(commands.start_all)
    assert ["start db", "wait db"] == manager.events
    assert "Not started: api, web\n" == capsys.readouterr().err


async def test_failure_does_not_hold_up_a_service_that_only_starts_later(manager):
    await manager.run(commands.stop_all)
    manager.failing = "api"
    assert 1 == await manager.run(commands.start_all)
    assert ["start web", "wait web"] == manager.events[-2:]
