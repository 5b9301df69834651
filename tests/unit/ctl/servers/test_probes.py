"""The connectivity check of `node add` needs no registry, unlike `node check` with its image."""

import pytest

from swarmd import api
from swarmd.api.networks import NODES
from swarmd.ctl.commands.node.check import _probe_specs


@pytest.mark.parametrize(
    ("engines", "image", "expected"),
    [
        ("docker supervisor", "", "host"),
        ("docker supervisor", "mirror/busybox", "mirror/busybox"),
        ("docker", "", "busybox"),
        ("supervisor", "busybox", "host"),
    ],
)
def test_probe_image(engines, image, expected):
    plugins = [{"type": "Engine", "name": name} for name in engines.split()]
    node = api.Node(id="a", description={"engine": {"plugins": plugins}})
    (spec,) = _probe_specs("check", image, NODES, [node])
    assert spec.task.container.image == expected
