"""Roles apply through a follower."""

import asyncio

import grpc
import pytest

from swarmd.rpc.channel import dial_control
from swarmd.rules import labels
from tests.support.consistency.quorum import Managers, node_id
from tests.support.nodes.cluster import wait
from tests.support.nodes.role_client import Client
from tests.support.nodes.sandbox import ctl
from tests.support.nodes.unix_users import User, open_to_users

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
