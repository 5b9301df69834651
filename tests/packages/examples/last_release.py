"""The examples of the last release outlive the upgrade, and later deployments."""

import shutil

import pytest

from tests.packages import docker_hub
from tests.packages.examples.steps import ADDRESS, SITE, add_server
from tests.packages.manual import CURL, POSTPONE_JOBS, blocks
from tests.packages.rolls.steps import NEW_PACKAGE, OLD_PACKAGE
from tests.support.paths import ROOT
from tests.support.versions.releases import RELEASES, build_release

EXAMPLES = "/usr/share/doc/swarmd/docs/examples"
HTTPS = f"{CURL} -k --resolve shop.localhost:443:{ADDRESS} https://shop.localhost"
*_, OLD_VERSION = RELEASES


@pytest.fixture(scope="module")
def installed(cloud, tmp_path_factory):
    source = build_release(OLD_VERSION, tmp_path_factory.mktemp("old"))
    server = cloud.add_server("template", "10.0.0.9")
    shutil.copytree(source / "dist", server.tree / "srv/old")
    server.check(f"apt update; apt install {OLD_PACKAGE}; {POSTPONE_JOBS}")
    cloud.power_off(server)
    return server.tree


@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    ("name", "sections", "request_"),
    [
        ("one-server", ["Start the shop"], f"{SITE}/orders -X POST"),
        ("web-app", ["Prepare the server", "Deploy\n"], f"{HTTPS}/orders -d item=pen"),
        ("php-site", ["Prepare the server", "Deploy\n"], f"{HTTPS} -F file=@/etc/passwd"),
        ("containers", ["Start the stack"], SITE),
    ],
)
def test_example(cloud, installed, name, sections, request_):
    stack = "visits" if name == "containers" else "shop"
    server = add_server(cloud, installed, name)
    try:
        if name == "containers":
            docker_hub.start(cloud, server)
            cloud.publish_wheels(ROOT / "docs/examples/containers/app/requirements.txt", "3.13")
        page = server.check(f"cat {EXAMPLES}/{name}/README.md")
        server.check("echo A=b >~/restic.env")
        server.check("".join(block for title in sections for block in blocks(title, page)))
        tasks, deploy = f"swarmctl stack ps -q {stack} | sort", f"cd ~/{stack}; TAG=1 swarmd deploy"
        before = server.check(tasks)

        server.check(f"apt install {NEW_PACKAGE}; swarmd restart; {POSTPONE_JOBS}; {deploy}")
        assert server.check(tasks) == before
        cloud.client.check(request_)

        edit = f"touch ~/{stack}/app/new; sed -i 's|HOME: /tmp|&/|' ~/{stack}/compose.yml"
        server.check(f"{edit}; {deploy}")
        assert server.check(tasks) != before
        cloud.client.check(request_)

        server.check(f"cp {EXAMPLES}/{name}/compose.yml ~/{stack}; {deploy}; swarmd status --check")
        cloud.client.check(request_)
    finally:
        cloud.destroy(server)
