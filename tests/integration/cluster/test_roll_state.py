"""A roll's lock and mark of a reboot in a real manager, and the environment of its command."""

import asyncio
import os
import shlex

import pytest

from swarmd.common.concurrency import background
from swarmd.ctl.client.connection import connect
from swarmd.ctl.client.resolve import local_node_id
from swarmd.ctl.remote.shell import Shell
from swarmd.ctl.servers.roll import draining, hosts
from swarmd.ctl.servers.roll.position import Lock, LockLostError, Stored, require_unlocked
from swarmd.ctl.settings import Settings
from swarmd.errors import FailedPreconditionError
from swarmd.rpc.rolls import Position
from tests.support.nodes.cluster import RealNode


@pytest.fixture(scope="module")
def node():
    with RealNode() as node:
        node.start()
        yield node


@pytest.fixture
async def control(node):
    async with connect(Settings(str(node.socket))) as control:
        yield control


async def test_lock_has_one_holder_at_a_time(control):
    first, rival = (Lock(control, Position("job", finished=["a"]), None) for _ in range(2))
    await first.save()
    with pytest.raises(LockLostError):
        await rival.save()
    async with background(first.defend()):
        with pytest.raises(FailedPreconditionError, match="another roll is running"):
            await require_unlocked(control, await Stored.read(control), 60)

    stored = await Stored.read(control)
    await require_unlocked(control, stored, 0)
    second = Lock(control, Position("job", finished=stored.position.finished), stored)
    await second.save()
    with pytest.raises(LockLostError):
        await first.save()
    await first.delete()
    assert (await Stored.read(control)).position.finished == ["a"]
    await second.delete()
    assert await Stored.read(control) is None


async def test_retirement_is_refused_during_a_roll(node, control):
    lock = Lock(control, Position("job"), None)
    await lock.save()
    async with background(lock.defend()):
        result = await asyncio.to_thread(node.ctl_process, "node", "retire", "--yes", "self")
    await lock.delete()
    assert result.returncode == 1
    assert "another roll is running" in result.stderr


@pytest.mark.skipif(os.geteuid() != 0, reason="requires root")
async def test_command_of_a_roll_suspends_needrestart(tmp_path):
    class PrivateShell(Shell):
        """Keeps the roll's files out of the host's /run."""

        async def run(self, script, **options):
            private = ("unshare", "--mount", "sh", "-ec", f"mount -t tmpfs tmpfs /run\n{script}")
            return await super().run(shlex.join(private), **options)

    command = f"printenv NEEDRESTART_SUSPEND >{tmp_path}/value"
    await hosts.run(PrivateShell(None), "the command", command, "key")
    assert (tmp_path / "value").read_text() == "1\n"


@pytest.mark.parametrize(
    ("earlier", "expected"),
    [
        ("active", "Pause Pause Active Active Active"),
        ("pause", "Pause Pause Active Pause Pause"),
        ("drain", "Drain Drain Drain Drain Drain"),
    ],
)
async def test_repeated_steps_restore_the_availability(node, control, earlier, expected):
    node.ctl_process("node", "update", "--availability", earlier, "self")
    seen = []
    for step in (*[draining.pause] * 2, draining.unpause, *[draining.restore] * 2):
        await step(control, await local_node_id(control))
        seen.append(
            node.ctl_process("node", "ls", "--format", "{{.Availability}} {{.Problems}}").stdout
        )
    assert [line.split()[0] for line in seen] == expected.split()
    assert ["rebooting" in line for line in seen] == [True, True, True, False, False]


async def test_abandoned_roll_is_a_problem_while_it_holds_a_node(node, control):
    node.ctl_process("node", "update", "--availability", "active", "self")
    lock = Lock(control, Position("job", node_id=await local_node_id(control)), None)
    await lock.save()
    await draining.pause(control, lock.position.node_id)
    assert node.swarmd("status", "--check").returncode == 0
    await lock.save(release=True)
    result = node.swarmd("status", "--check")
    assert (result.returncode, "paused" in result.stdout.splitlines()[0]) == (4, True)
    await draining.restore(control, lock.position.node_id)
    result = node.swarmd("status", "--check")
    assert (result.returncode, "Warning: a roll has stopped" in result.stdout) == (0, True)
    lock = Lock(control, lock.position, await Stored.read(control))
    await lock.save()
    await lock.delete()
    assert "roll" not in node.swarmd("status").stdout


@pytest.mark.parametrize("command", ["", "false && reboot", "exit; sudo /bin/systemctl reboot"])
def test_missing_or_rebooting_command_is_a_usage_error(node, command):
    result = node.ctl("node", "roll", "--dry-run", "--", command)
    assert (result.returncode, "--reboot" in result.stderr) == (2, True)
