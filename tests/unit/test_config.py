"""NodeConfig converts and checks its values as the flags do."""

from pathlib import Path

import pytest

from swarmd import NodeConfig
from swarmd.common import logs
from swarmd.config import CHOICES


@pytest.mark.parametrize(
    ("name", "given", "stored"),
    [
        ("state_dir", "/x", Path("/x")),
        ("listen_control_api", "unix:///x.sock", Path("/x.sock")),
        ("availability", "DRAIN", "drain"),
        ("label", "zone=a", ("zone=a",)),
        ("engine_addr", ["supervisor://"], ("supervisor://",)),
        ("networks", "auto", ""),
        ("data_path_port", "4790", 4790),
    ],
)
def test_value_is_converted(name, given, stored):
    config = NodeConfig(**{name: given})
    assert getattr(config, name) == stored
    assert NodeConfig.from_json(config.to_json()) == config


@pytest.mark.parametrize(
    ("name", "given"),
    [
        ("availability", "drian"),
        ("exec", False),
        ("autolock", "no"),
        ("state_dir", ""),
        ("listen_remote_api", "4242"),
        ("label", ["a b"]),
        ("data_path_port", 80),
        ("heartbeat_tick", float("nan")),
        ("election_tick", 0.01),
        ("root_ca_key", "/key.pem"),
        ("default_addr_pool", ["10.0.0.0/8", "10.1.0.0/16"]),
    ],
)
def test_invalid_value_names_its_field(name, given):
    with pytest.raises(ValueError, match=name):
        NodeConfig(**{name: given})


def test_every_log_level_is_a_choice():
    assert CHOICES["log_level"] == tuple(logs.LEVELS)
