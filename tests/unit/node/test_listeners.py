"""The user sockets that the parent binds for the web process."""

import stat

import pytest

from swarmd.config import ENGINE_API_SOCKET, NodeConfig, user_socket
from swarmd.errors import CannotBootError
from swarmd.node.listeners import Listeners


@pytest.fixture
def directory(tmp_path_factory):
    return tmp_path_factory.mktemp("l")  # Unix socket paths must be short


def listeners(directory, *paths):
    addresses = tuple(map(str, paths))
    return Listeners(NodeConfig(listen_control_api=directory / "s", listen_engine_api=addresses))


async def test_user_socket_is_private_and_removed_on_exit(directory):
    async with listeners(directory):
        assert 0o600 == stat.S_IMODE(user_socket(directory / ENGINE_API_SOCKET).stat().st_mode)
    assert [] == list(directory.iterdir())


async def test_unavailable_user_socket_does_not_prevent_startup(directory):
    user_socket(directory / "a").touch()
    async with listeners(directory, directory / "a") as bound:
        assert (1, 0) == (len(bound.descriptors), len(bound.user_descriptors))


async def test_older_web_process_is_not_given_the_user_socket(directory):
    async with listeners(directory) as bound:
        assert (1, 1) == (len(bound.descriptors), len(bound.user_descriptors))


async def test_admin_socket_cannot_have_the_name_of_a_user_socket(directory):
    with pytest.raises(CannotBootError, match="reserved for the user socket"):
        async with listeners(directory, directory / "a", user_socket(directory / "a")):
            pass
