"""Run the commands of docs/server/from-supervisord.md."""

import os
import subprocess

import pytest

from tests.support.apps.supervisor_site import BIN, SLEEP, Site
from tests.support.manual.doc_page import DocPage
from tests.support.nodes.cluster import RealNode

pytestmark = pytest.mark.timeout(300)
GUIDE = DocPage("server/from-supervisord.md")


def run(site, script):
    variables = {"PATH": f"{BIN}:{os.environ['PATH']}", "SWARMD_STATE_DIR": site.node.state_dir}
    result = subprocess.run(
        ["sh", "-ec", script.replace("/etc/supervisor", str(site.directory))],
        cwd=site.directory,
        env=site.node.environment | variables,
        capture_output=True,
        text=True,
        check=False,
    )
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout + result.stderr


def test_documented_commands_work():
    move, daily = GUIDE.blocks("Replace supervisord")
    daily = daily.replace("systemctl restart supervisor\n", "")  # the package's test has a unit
    with RealNode() as node:
        node.start()
        site = Site(node)
        site.programs(web=SLEEP)
        site.start_supervisord()
        site.settle()
        assert "web: stopped\nweb: started\n" in run(site, move + daily)
        assert set(node.running().values()) == {site.pid("web"), site.call("getPID")}

        run(site, *GUIDE.blocks("Go back"))
        site.wait(web="RUNNING")
        assert node.running() == {}

        output = run(site, move + GUIDE.blocks("Convert to Compose")[0])
        assert "do not apply to a converted stack" in output
        assert site.states() == {}
        assert node.ctl("service", "ls", "--format={{.Name}}").stdout == "shop_web\n"
