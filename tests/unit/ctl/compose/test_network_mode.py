"""`network_mode: host`, with which a host process leaves the stack's default network."""

from dataclasses import replace

import pytest

from swarmd.api.networks import NODES
from swarmd.ctl.compose.stack import build_stack
from tests.support.objects.compose import make_context, project


def build(settings, **deployed):
    context = replace(make_context(), network_drivers={NODES}, deployed=deployed)
    return build_stack("st", project(f"services: {{web: {{command: a, {settings}}}}}"), context)


def test_deployed_host_process_can_leave_the_default_network():
    old = build("image: host")
    assert [network.target for network in old.services["st_web"].task.networks] == ["st_default"]
    assert old.notices == ()

    new = build("image: host, network_mode: host", web=old.services["st_web"])
    assert (list(new.services["st_web"].task.networks), new.networks, new.notices) == ([], {}, ())


def test_explicit_default_network_changes_nothing():
    assert build("image: host, networks: [default]").services == build("image: host").services


@pytest.mark.parametrize(
    "settings",
    [
        "image: nginx, network_mode: host",
        "image: nginx, network_mode: none",
        "image: host, network_mode: host, networks: [default]",
    ],
)
def test_other_uses_are_ignored_with_a_warning(settings):
    stack = build(settings)
    assert list(stack.networks) == ["st_default"]
    assert "web.network_mode: ignored" in stack.notices[-1]
