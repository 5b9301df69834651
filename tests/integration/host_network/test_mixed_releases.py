"""The rules of 0.4.0 and of this release replace each other, and work together in one cluster."""

import os
import signal

import pytest

from swarmd.state.state_dir import StateDir
from tests.support.network.two_hosts import sh
from tests.support.nodes.cluster import wait
from tests.support.versions.releases import check_out, install_release
from workers.names.setup import load_snapshot


def restart(node, program):
    os.kill(node.pid, signal.SIGTERM)
    node.wait_exit()
    node.program = program
    node.run()


@pytest.fixture(scope="module")
def release(tmp_path_factory):
    tmp_path = tmp_path_factory.mktemp("old")
    return install_release(check_out("0b20e5c0", tmp_path / "source"), tmp_path / "release")


def test_rollback_and_upgrade_keep_services_reachable(site, release):
    tasks = site.first.running()
    for node in (site.first, site.second):
        for program, chain in (([f"{release}/bin/swarmd"], "lead"), (node.program, "sw-lead")):
            restart(node, program)
            wait(lambda n=node, c=chain: f"chain {c} " in sh(n, "nft list table ip swarmd"), chain)
            site.wait_healthy()
    assert tasks == site.first.running()


def test_file_of_the_older_release_is_read_and_replaced(site, release):
    node, current = site.second, site.second.program
    state_dir = StateDir(node.state_dir)
    restart(node, [f"{release}/bin/swarmd"])
    wait(lambda: not load_snapshot(state_dir).discovery.HasField("local"), "the old format")
    old = load_snapshot(state_dir)
    restart(node, current)
    wait(lambda: load_snapshot(state_dir).discovery.local.generation, "the new format")
    assert {} != old.node_addresses == load_snapshot(state_dir).node_addresses
