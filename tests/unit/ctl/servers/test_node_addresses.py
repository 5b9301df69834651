"""The network that a new node joins on, and the warning about public addresses."""

import os

import pytest

from swarmd import api
from swarmd.api import networks
from swarmd.ctl.remote.shell import Shell
from swarmd.ctl.servers import setup
from swarmd.ctl.servers.node_addresses import (
    ADVERTISE,
    DATA_PATH,
    LISTEN,
    choose_options,
    describe_exposure,
    private_addresses,
)
from swarmd.rpc.sockets import join_host_port
from swarmd.state.state_dir import StateDir

PUBLIC, NAMED = "198.51.100.1", "10.1.0.9"
INGRESS = api.Network(spec={"annotations": {"name": "ingress"}})
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="requires root")


def worker(address, *others, state="READY"):
    node = api.Node(description={"hostname": "worker"}, status={"addr": address, "state": state})
    for host in (address, *others):
        node.description.engine.plugins.add(type=networks.HOST_ADDRESS, name=host)
    return node


def manager(address, *others, leader=False):
    node = worker(address, *others)
    node.role, node.description.hostname, node.status.addr = "MANAGER", "manager", "127.0.0.1"
    node.manager_status.addr, node.manager_status.leader = join_host_port(address, 4242), leader
    return node


@pytest.mark.parametrize(
    ("named", "expected"),
    [
        (NAMED, ["10.1.0.1:4242"]),
        ("100.99.0.2", ["100.70.0.1:4242"]),
        ("fd00::2", ["[fd00::1]:4242"]),
        ("192.168.0.2", []),
        ("198.51.100.2", []),
        ("127.0.0.1", []),
        ("", []),
    ],
)
def test_manager_is_reached_on_the_named_network(named, expected):
    members = [manager(PUBLIC, "10.88.0.1", "10.1.0.1", "100.70.0.1", "fd00::1", "fd00:1::/64")]
    assert private_addresses(named, members) == expected


def test_leader_is_first():
    members = [manager("10.1.0.1"), worker("10.1.0.2"), manager("10.1.0.3", leader=True)]
    assert private_addresses(NAMED, members) == ["10.1.0.3:4242", "10.1.0.1:4242"]


@pytest.mark.parametrize(("state", "expected"), [("READY", []), ("DOWN", ["10.1.0.1:4242"])])
def test_every_live_node_needs_the_network(state, expected):
    members = [manager(PUBLIC, "10.1.0.1"), worker("198.51.100.2", "172.17.0.1", state=state)]
    assert private_addresses(NAMED, members) == expected


@pytest.mark.parametrize(
    ("advertised", "reachable", "explicit", "expected"),
    [
        ("10.1.0.1", [], [], [ADVERTISE, DATA_PATH]),
        (PUBLIC, [], [], [ADVERTISE]),
        (PUBLIC, [f"{PUBLIC}:4242"], [], [ADVERTISE, DATA_PATH]),
        ("10.1.0.1", [], [DATA_PATH], [ADVERTISE]),
        ("10.1.0.1", [], [ADVERTISE], []),
        ("10.1.0.1", [], [LISTEN], []),
    ],
)
def test_options(advertised, reachable, explicit, expected):
    options = choose_options(NAMED, [manager(advertised, "10.1.0.1")], reachable, explicit)
    assert options == dict.fromkeys(expected, NAMED)


@needs_root
@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ('environment=SWARMD_DATA_PATH_ADDR="eth1",SWARMD_LABEL="a=b"', {DATA_PATH}),
        ('"advertise_remote_api" = \'10.0.0.2\'\nlisten-remote-api=":99"', {ADVERTISE}),
        ('listen-remote-api = "10.0.0.2:4242"', {LISTEN}),
        ('listen-remote-api = "0.0.0.0:5000"\ndata-path-addr = ""', set()),
        ('# data-path-addr = "eth1"', set()),
    ],
)
async def test_explicit_options_are_found(tmp_path, text, expected):
    (tmp_path / "supervisord.conf").write_text(text)
    server = setup.Server(
        "new", "", "stopped", starts_at_boot=False, state_dir=StateDir(tmp_path), identity=None
    )
    assert await setup.read_address_options(Shell(None), server) == expected


@pytest.mark.parametrize(
    ("other", "fix"),
    [
        ("10.1.0.2", "on manager, run `swarmd stop && swarmd start --advertise-remote-api"),
        ("192.168.0.2", "--opt encrypted"),
        ("2001:db8::2", "--opt encrypted"),
    ],
)
def test_public_traffic_is_a_warning(other, fix):
    members = [manager(PUBLIC, "10.1.0.1"), worker(other)]
    warning, (suggestion,) = describe_exposure(members, [INGRESS])
    assert f"manager ({PUBLIC})" in warning
    assert warning.endswith("not encrypted: ingress")
    assert fix in suggestion


def test_private_encrypted_or_local_traffic_is_no_warning():
    public, private = manager(PUBLIC), worker("10.1.0.2")
    encrypted = api.Network(spec={"driver_config": {"options": {networks.ENCRYPTED: ""}}})
    assert describe_exposure([public], [INGRESS]) == ("", [])
    assert describe_exposure([public, private], [encrypted]) == ("", [])
    public.description.engine.plugins.add(type=networks.DATA_PATH, name="10.1.0.1")
    assert describe_exposure([public, private], [INGRESS]) == ("", [])
