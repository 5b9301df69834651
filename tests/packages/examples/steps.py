"""The examples' pages, and the steps that their tests share."""

import contextlib
import json
import re
import shutil

from tests.packages import docker_hub
from tests.packages.manual import CURL, README, blocks
from tests.support.paths import ROOT

ADDRESS = "10.0.0.1"
SITE = f"{CURL} {ADDRESS}:8000"
HTTPS = f"{CURL} --cacert ca.crt --resolve shop.localhost:443:{ADDRESS} https://shop.localhost"
(INSTALLATION,) = blocks("Install on a server", README)
*INSTALL, ENABLE, START = INSTALLATION.splitlines()


class Page:
    """A page that records which of its sections the tests have read."""

    def __init__(self, name):
        self._text = (ROOT / "docs" / name).read_text()
        sections = self._text.split("\n## ")[1:]
        self.unread = {text.partition("\n")[0] for text in sections if "```" in text}

    def __getitem__(self, heading):
        self.unread.discard(heading)
        return blocks(f"{heading}\n", self._text)

    def table_command(self, row):
        return re.search(rf"^\| `{row}` \| `(.*)` \|", self._text, re.MULTILINE)[1]


ONE_SERVER = Page("examples/one-server/README.md")
GUIDE = Page("server/first-steps.md")
WEB_APP = Page("examples/web-app/README.md")
CONTAINERS = Page("examples/containers/README.md")


def add_server(cloud, installed, name):
    server = cloud.add_server(name, ADDRESS, installed)
    server.check(f"systemctl set-environment TESTS_SUSPEND_SWARMD=1\n{ENABLE}\n{START}")
    return server


def deploy_web_app(cloud, server):
    install, settings, create_secrets = WEB_APP["Prepare the server"]
    (server.tree / "root/restic.env").write_text(settings)
    deploy, order = WEB_APP["Deploy"]
    output = server.check(install + create_secrets + deploy + order)
    assert '{"orders":["book"],"schema":"1","version":1}' in output
    shutil.copy(server.tree / "root/ca.crt", cloud.client.tree)


def deploy_containers(cloud, server):
    docker_hub.start(cloud, server)
    cloud.publish_wheels(ROOT / "docs/examples/containers/app/requirements.txt", "3.13")
    install, deploy = CONTAINERS["Start the stack"]
    assert "localhost/visits:1 is not pinned" in server.check(install + deploy)


def fetch(cloud, request=SITE):
    return json.loads(cloud.client.check(request))


@contextlib.contextmanager
def no_failed_requests(cloud, request=SITE):
    cloud.client.check(f"""
        touch /run/sending
        (while [ -e /run/sending ]; do {request} || true; sleep 0.1; done; echo end) &>/run/log &
    """)
    try:
        yield
    finally:
        cloud.client.check("rm /run/sending")
    cloud.client.wait("grep -x end /run/log")
    *responses, _ = cloud.client.check("cat /run/log").splitlines()
    assert responses
    assert [line for line in responses if '"version"' not in line] == []
