"""The result of `swarmctl service signal`."""

from types import SimpleNamespace

from swarmd import api
from swarmd.ctl.commands.service import signals
from swarmd.errors import UnavailableError
from swarmd.rpc import node_calls


async def test_unreachable_node_fails_the_command_but_not_the_other_replicas(monkeypatch, capsys):
    async def call_node(_channel, node_id, *_):
        if node_id == "down":
            raise UnavailableError("the node is down")
        return b""

    monkeypatch.setattr(node_calls, "call_node", call_node)
    targets = [
        (api.Task(id=node, node_id=node, slot=slot, service_annotations={"name": "web"}), 1)
        for slot, node in enumerate(("down", "up"), 1)
    ]
    assert await signals._send_all(SimpleNamespace(channel=None), targets) == 1
    assert tuple(capsys.readouterr()) == ("web.2\n", "Error: web.1: the node is down\n")
