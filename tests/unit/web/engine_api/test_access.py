"""The classification of routes, and the budgets of users with a role."""

import pytest

from swarmd.config import NodeConfig
from tests.fakes.clock import FakeClock
from workers.web.dashboard.launcher import DashboardLauncher
from workers.web.dashboard.links import MAX_LINKS_PER_USER, Links, Permissions
from workers.web.engine_api import access, swarm_routes, system
from workers.web.engine_api.app import EngineApi
from workers.web.host import Host
from workers.web.http.messages import HttpError, Request


def test_every_route_is_classified():
    launcher = DashboardLauncher(None, None, None, FakeClock())
    routes = (*system.ROUTES, *swarm_routes.ROUTES, *launcher.routes)
    assert {f"{route.method} {route.path}" for route in routes} == set(access.ROUTES)


@pytest.mark.parametrize("role", ["worker", ""])
@pytest.mark.parametrize("path", ["/_ping", "/info", "/images/json"])
async def test_user_socket_serves_nothing_without_a_manager(tmp_path, role, path):
    host = Host(NodeConfig(state_dir=tmp_path, listen_control_api=tmp_path / "s"))
    host.report, host.engine = lambda: {"role": role}, None
    statuses = [
        (await EngineApi(host)(Request(method="GET", path=path, body=None, uid=uid))).status
        for uid in (None, 0)
    ]
    assert [200, 503] == statuses


def test_dashboard_links_are_limited_per_user():
    links = Links(FakeClock())
    anna, ben = Permissions(False, 1000, "anna"), Permissions(False, 1001, "ben")
    links.redeem(links.create(anna))
    for _ in range(MAX_LINKS_PER_USER - 1):
        links.create(anna)
    with pytest.raises(HttpError, match="anna already has 32 dashboard links"):
        links.create(anna)
    links.create(ben)
    links.revoke_user("anna")
    links.create(anna)
