"""Tests for the Health service."""

from swarmd import api
from swarmd.errors import Status
from tests.unit.manager.control.calls import call_error
from workers.manager.membership.health import RAFT, HealthServicer

SERVING = api.HealthCheckResponse.ServingStatus.SERVING
NOT_SERVING = api.HealthCheckResponse.ServingStatus.NOT_SERVING


async def check(health: HealthServicer, service: str = "") -> int:
    return (await health.Check(api.HealthCheckRequest(service=service), None)).status


async def test_manager_is_always_serving() -> None:
    assert SERVING == await check(HealthServicer())


async def test_service_status_can_be_set() -> None:
    health = HealthServicer()
    health.set(RAFT, serving=False)
    assert NOT_SERVING == await check(health, "Raft")
    health.set(RAFT, serving=True)
    assert SERVING == await check(health, "Raft")


async def test_unknown_service_is_not_found() -> None:
    error = await call_error(check(HealthServicer(), "raft"))
    assert (Status.NOT_FOUND, "unknown service") == error
