"""A node that loses its saved routing view keeps its peers, its rules and its DNS server."""

import os
import signal

from swarmd.state.state_dir import StateDir
from tests.support.consistency.quorum import suspend
from tests.support.network.two_hosts import ask
from tests.support.nodes.cluster import wait


def test_agent_restart_without_the_file_and_without_a_manager(site):
    app, web, node = site.task("app"), site.task("web"), site.second
    tasks = site.first.running()
    with suspend([site.first.pid, site.first.worker_pid("manager")]):
        StateDir(node.state_dir).discovery.unlink()
        os.kill(node.worker_pid("agent"), signal.SIGKILL)
        wait(lambda: "the saved routing view is missing" in node.log, "the new agent")
        assert ("web", "app") == (ask(app, "web", 80), ask(web, "app", 81))
        assert "web" == ask(site.client, site.first.host.address)
    site.wait_healthy()
    assert tasks == site.first.running()
