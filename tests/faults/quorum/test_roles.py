"""Roles apply through a follower, and fail closed while a manager runs an older release."""

import asyncio
import os
import signal

import grpc
import pytest

from swarmd import api
from swarmd.api import labels
from swarmd.rpc.channel import dial_control
from tests.support.consistency.quorum import Managers, node_id, skip_reason
from tests.support.nodes.cluster import RealNode, wait
from tests.support.nodes.role_client import Client
from tests.support.nodes.sandbox import ctl
from tests.support.nodes.unix_users import User, open_to_users
from tests.support.versions.releases import UpgradableNode, check_out, install_release

pytestmark = [pytest.mark.faults, pytest.mark.timeout(300)]


async def iter_reads(stream):
    while (message := await stream.read()) is not grpc.aio.EOF:
        yield message


def test_follower_applies_roles_and_reports_refusals(managers: Managers):
    follower, leader = managers.followers[0], managers.leader
    open_to_users(follower)
    user = User(follower, "games").grant("viewer")

    async def use_streams():
        async with await dial_control(follower.socket) as channel:
            viewer = Client(channel, "games")
            await viewer.refusal("Artifacts.Upload")  # served by the follower itself
            watch = viewer.start("Watch.Watch", entries=[{"kind": "secret", "action": 1}])
            journal = viewer.start("Journal.WatchJournal")  # served by the leader
            await watch.read(), await journal.read()
            await asyncio.to_thread(User(leader, "games").revoke)
            for stream in (watch, journal):
                with pytest.raises(grpc.RpcError, match="a role of games was revoked"):
                    _ = [message async for message in iter_reads(stream)]

    try:
        assert "SWMTKN" not in user.output("cluster", "inspect")
        assert "games" in user.output("whoami")
        assert "requires the deployer role" in user.ctl("service", "rm", managers.service).stderr
        asyncio.run(use_streams())
    finally:
        leader.ctl("role", "revoke", "--user=games")
    for action in ("remove service", "upload an artifact"):
        text = f"games cannot {action}"
        wait(
            lambda text=text: text in ctl(leader, "explain", "--last=200", node_id(follower)), text
        )


def test_leader_accepts_an_artifact_that_was_supplied_to_a_follower(managers: Managers, tmp_path):
    follower = managers.followers[0]
    open_to_users(follower)
    (tmp_path / "code").write_text("shared release\n")
    create = ("service", "create", "--detach", "--replicas=0", f"--artifact={tmp_path}")
    ctl(follower, *create, "--name=staging_web", "host", "true")
    user = User(follower, "games").grant(
        "deployer", "--stack=shop", "--run-as=www-data", "--no-private-network"
    )
    confined = ("--sandbox", "--user=www-data", f"--label={labels.STACK}=shop")
    try:
        user.output(*create, "--name=shop_web", *confined, "host", "true")
    finally:
        follower.ctl("role", "revoke", "--user=games")
        follower.ctl("service", "rm", "staging_web", "shop_web")


@pytest.mark.skipif(bool(skip_reason()), reason=skip_reason())
def test_no_role_is_granted_or_ignored_while_a_manager_runs_0_3(tmp_path):
    release = install_release(check_out("824e1bbc", tmp_path / "source"), tmp_path / "release")
    with UpgradableNode("--hostname=old") as old, RealNode() as new:
        old.use(release)
        managers = Managers([old, new])
        managers.form()
        grant = ("role", "grant", "viewer", "--user=games")

        async def call_as_user():
            async with await dial_control(new.socket) as channel:
                await Client(channel, "games").refusal("ListClusters", api.ListClustersRequest())

        assert old is managers.leader
        asyncio.run(call_as_user())
        assert "upgrade the managers" in new.ctl(*grant).stderr

        os.kill(old.worker_pid("manager"), signal.SIGKILL)
        wait(lambda: managers.leader is new, "the new release to lead")
        managers.wait_healthy()
        assert "needs swarmd 0.4.0 on every manager: upgrade old" in new.ctl(*grant).stderr
