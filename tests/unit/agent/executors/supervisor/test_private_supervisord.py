"""Tests for the configuration of the agent's private supervisord."""

from configparser import RawConfigParser
from pathlib import Path

from workers.agent.executors.supervisor.private_supervisord import configuration


def test_configuration_includes_plugin_and_paths() -> None:
    parser = RawConfigParser()
    parser.read_string(configuration(Path("/a%b"), Path("/s.sock"), 1000, 4096))
    assert "/a%%b/supervisord.pid" == parser["supervisord"]["pidfile"]
    assert "4096" == parser["supervisord"]["minfds"]
    assert "/s.sock" == parser["unix_http_server"]["file"]
    assert "user" not in parser["supervisord"]
    assert "supervisor.rpcinterface_factory" in parser["rpcinterface:swarmd"]
