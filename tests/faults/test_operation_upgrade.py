"""Service changes and removals with a node of 0.8.0, before an upgrade and after a downgrade."""

import asyncio

import pytest

from swarmd import api
from swarmd.common.clock import SystemClock
from swarmd.rpc.control_socket import dial_control
from swarmd.security import data_key
from swarmd.state.state_dir import StateDir
from swarmd.store import SqliteBackend, Store
from tests.integration.deployments import stacks
from tests.integration.outcomes.shop import Shop
from tests.support.nodes.cluster import wait
from tests.support.paths import ROOT
from tests.support.versions.releases import (
    LAST_RELEASE,
    UpgradableNode,
    check_out,
    install_release,
    switch_release,
)
from workers.web.cluster import Cluster
from workers.web.dashboard.actions import ACTIONS
from workers.web.http.messages import HttpError


@pytest.mark.timeout(400)
def test_commands_work_with_the_manager_and_the_data_of_either_release(tmp_path):
    old = install_release(check_out(LAST_RELEASE, tmp_path / "source"), tmp_path / "old")
    new = install_release(ROOT, tmp_path / "new")
    with UpgradableNode("--engine-addr=supervisor://") as node:
        node.use(old)
        node.start()
        shop = Shop(node)
        shop.file("broken-web-3").touch()
        for following in (new, old):
            for line, status, releases in (
                ("service update --env-add RELEASE=2 shop_web", 0, [2, 2]),
                ("service update --env-add RELEASE=3 shop_web", 1, [2]),
                ("service scale shop_web=3", 0, [2, 2]),
                ("rollback web", 0, [2, 2, 2]),
                ("service run shop_migrate", 0, [2, 2, 2]),
                ("rm shop", 0, []),
                ("deploy", 0, [1, 1]),
            ):
                shop.run(line, status)
                assert releases == shop.releases(), line
            switch_release(node, following)
        assert 3 == len(node.ctl("deployment", "ls", "--quiet").stdout.split())
        assert 0 == node.ctl("rm", "shop").returncode


@pytest.mark.timeout(400)
@pytest.mark.parametrize("is_upgrade", [True, False], ids=["upgrade", "going back"])
def test_release_changes_during_the_migration_of_a_deployment(tmp_path, is_upgrade):
    old = install_release(check_out(LAST_RELEASE, tmp_path / "source"), tmp_path / "old")
    new = install_release(ROOT, tmp_path / "new")
    first, second = (old, new) if is_upgrade else (new, old)
    with UpgradableNode("--engine-addr=supervisor://") as node:
        node.use(first)
        node.start()
        stacks.ctl(node, f"{stacks.write_release(tmp_path, 1)} shop")
        deploy = stacks.write_release(tmp_path, 2, stacks.until_released("true"))
        stacks.ctl(node, f"{deploy} --detach shop")
        wait((tmp_path / "started").exists, "the migration")
        switch_release(node, second)
        (tmp_path / "released").touch()
        stacks.ctl(node, "deployment attach shop", 0 if is_upgrade else 1)
        if not is_upgrade:  # That release cannot apply the staged specs.
            assert ["1"] == stacks.served(tmp_path)
            stacks.ctl(node, f"{deploy} shop")
        assert ["1", "2"] == stacks.served(tmp_path)


@pytest.fixture
def old_shop(tmp_path):
    with UpgradableNode("--engine-addr=supervisor://") as node:
        node.use(install_release(check_out(LAST_RELEASE, tmp_path / "source"), tmp_path / "old"))
        node.start()
        yield Shop(node)


def restart_with(node, change):
    """Change the store while the node is stopped."""
    state_dir = StateDir(node.state_dir)
    cipher = data_key.ensure_data_keys(state_dir.node_key).make_cipher(state_dir.node_key)

    async def write():
        async with Store(SqliteBackend(state_dir.store, cipher), SystemClock()) as store:
            await store.update(change)

    assert 0 == node.swarmd("stop").returncode
    asyncio.run(write())
    node.start()


async def act_in_dashboard(node, action, target):
    async with await dial_control(node.socket) as channel:
        await ACTIONS[action](Cluster(channel), target, {"revision": 1})


@pytest.mark.timeout(240)
def test_change_of_an_imported_service_is_made_but_not_awaited(old_shop):
    spec = {
        "annotations": {"name": "imported"},
        "task": {"container": {"image": "host", "args": ["sleep", "1d"]}},
        "replicated": {"replicas": 1},
    }
    service = api.Service(id="i" * 25, spec=spec)
    restart_with(old_shop.node, lambda tx: tx.services.create(service))

    assert "the change was made but not awaited" in old_shop.run("service scale imported=2")
    old_shop.node.wait_running(service.id, 2)


@pytest.mark.timeout(240)
def test_commands_while_a_manager_joins(old_shop):
    shop, role = old_shop, api.NodeRole.MANAGER
    joining = api.Node(id="j" * 25, role=role, spec={"desired_role": role})
    shop.run("service create --name bot --env RELEASE=1 host sleep 1d")
    shop.run("service update --env-add RELEASE=2 bot")
    restart_with(shop.node, lambda tx: tx.nodes.create(joining))

    shop.write(release=2)
    daily = ("rollback shop", "deploy", "rm shop", "stop shop", "restart web")
    for line in (*daily, "stack stop shop", "service stop shop_web"):
        output = " ".join(shop.run(line, 1).split())
        assert "no service was changed" in output, line
        assert "try again" in output, line
    for action, target in (("stop", "shop_web"), ("roll back stack", "shop")):
        with pytest.raises(HttpError, match="no service was changed"):
            asyncio.run(act_in_dashboard(shop.node, action, target))
    assert [1, 1] == shop.releases()

    output = shop.run("rollback bot")
    assert "the change was made but not awaited" in output
    assert "Rolled back" not in output
    assert "not awaited" in shop.run("service scale shop_web=3")
    wait(lambda: shop.releases() == [1, 1, 1], "the third replica")

    restart_with(shop.node, lambda tx: tx.nodes.delete(joining.id))
    shop.run("deploy")
    assert {2} == set(shop.releases())
