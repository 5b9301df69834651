"""The rules of 0.4.0 and of this release replace each other, and work together in one cluster."""

import os
import signal

from tests.support.cluster import wait
from tests.support.releases import check_out, install_release
from tests.support.two_hosts import sh


def restart(node, program):
    os.kill(node.pid, signal.SIGTERM)
    node.wait_exit()
    node.program = program
    node.run()


def test_rollback_and_upgrade_keep_services_reachable(site, tmp_path):
    release = install_release(check_out("0b20e5c0", tmp_path / "source"), tmp_path / "release")
    tasks = site.first.running()
    for node in (site.first, site.second):
        for program, chain in (([f"{release}/bin/swarmd"], "lead"), (node.program, "sw-lead")):
            restart(node, program)
            wait(lambda n=node, c=chain: f"chain {c} " in sh(n, "nft list table ip swarmd"), chain)
            site.wait_healthy()
    assert tasks == site.first.running()
