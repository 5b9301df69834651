"""The warning that a forced demotion prints."""

from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
from grpc import StatusCode, aio

from swarmd import api
from swarmd.ctl.commands.node import commands


def rejection(message: str) -> aio.AioRpcError:
    return aio.AioRpcError(StatusCode.FAILED_PRECONDITION, aio.Metadata(), aio.Metadata(), message)


async def force_demotion(*responses: object) -> None:
    control = SimpleNamespace(call=AsyncMock(side_effect=responses))
    await commands._update(control, api.Node(id="n1"), api.NodeSpec(), force=True)


async def test_forced_demotion_warns_about_the_quorum(capsys):
    await force_demotion(rejection("cannot demote node n1"), api.UpdateNodeResponse())
    warning = capsys.readouterr().err
    assert warning.startswith("Warning: demoting node n1 leaves the cluster with no quorum.")


async def test_rejected_demotion_prints_no_warning(capsys):
    error = rejection("attempting to demote the last manager of the swarm")
    with pytest.raises(aio.AioRpcError):
        await force_demotion(error, error)
    assert "" == capsys.readouterr().err
