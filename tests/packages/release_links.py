"""A Capistrano layout on Debian 13 goes through three releases and back, with and without sudo."""

import shlex
import shutil

import pytest

from tests.packages.procedures import UPGRADE_STOPPED
from tests.support.versions.releases import build_release

pytestmark = pytest.mark.timeout(1800)
COMPOSE = """
services:
  web:
    image: host
    network_mode: host
    command: sleep {}d
    working_dir: .
    x-swarmd: {{data_directory: true}}
"""


@pytest.fixture(scope="module")
def layered():
    return True


@pytest.fixture(scope="module")
def server(cloud, tmp_path_factory):
    """An upgraded server, on which 0.7.0 has named a stack after its release."""
    server = cloud.add_server("box", "10.0.0.1")
    old_source = build_release("0.7.0", tmp_path_factory.mktemp("old"))
    shutil.copytree(old_source / "dist", server.tree / "srv/old")
    server.check("""
        apt update; apt install /srv/old/swarmd_*.deb; swarmd start
        useradd -ms /bin/bash deploy; echo 'deploy ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/deploy
    """)
    release(server, "old", 1, days=9)
    run(server, "old", "sudo swarmd deploy")
    server.check("swarmd exec 1_web sh -c 'echo precious >$DATA_DIRECTORY/file'")
    server.check(UPGRADE_STOPPED)
    return server


def release(server, project, number, days):
    (directory := server.tree / f"srv/{project}/releases/{number}").mkdir(
        parents=True, exist_ok=True
    )
    (directory / "compose.yml").write_text(COMPOSE.format(days))
    server.check(f"cd /srv/{project}; ln -sfn releases/{number} current")


def run(server, project, command, status=0):
    script = shlex.quote(f"cd /srv/{project}/current; {command}")
    actual, output = server.run(f"runuser -l deploy -c {script}")
    assert actual == status, output
    return " ".join(output.split())


def running(server, days):
    return server.check(f"pgrep -f 'sleep {days}d$' | xargs -I PID readlink /proc/PID/cwd")


def test_sudo_runs_the_filters_of_a_checkout_as_its_owner(server):
    release(server, "repo", 1, days=8)
    server.check("apt install git; chown -R deploy: /srv/repo")
    commit = "git -c user.name=a -c user.email=a@example.com commit -m 'Open the shop'"
    probe = "git config filter.probe.clean 'id -un >>/tmp/filter-users; cat'"
    attributes = "echo '* filter=probe' >.git/info/attributes; touch -d @1 compose.yml"
    run(server, "repo", f"set -e; git init; git add .; {commit}; {probe}; {attributes}")
    run(server, "repo", "sudo swarmd deploy")
    assert set(server.check("cat /tmp/filter-users").split()) == {"deploy"}
    assert server.check("find /srv/repo ! -user deploy") == ""
    short_id = run(server, "repo", "git rev-parse --short=7 HEAD")
    assert f"Commit {short_id} Open the shop" in run(server, "repo", "sudo swarmd status repo")
    run(server, "repo", "sudo swarmctl stack rm --delete-data repo")


def test_started_program_follows_the_link(server):
    release(server, "site", 1, days=1)
    assert "Warning" not in run(server, "site", "sudo swarmd start site -- sleep 1d")
    for number in (2, 3, 2):
        release(server, "site", number, days=1)
        run(server, "site", "sudo swarmd restart site")
        assert running(server, 1) == f"/srv/site/releases/{number}"
    assert "Nothing changed" in run(server, "site", "sudo sh -c 'swarmd start site -- sleep 1d'")


def test_start_without_the_shells_directory_names_the_flag(server):
    release(server, "bot", 1, days=2)
    output = run(server, "bot", "env -u PWD sudo swarmd start bot -- sleep 2d")
    assert "--workdir /srv/bot/current" in output


def test_deployments_replace_each_other(server):
    for number in (1, 2, 3, 2):
        release(server, "shop", number, days=3)
        assert "Warning" not in run(server, "shop", "sudo swarmd deploy")
        assert running(server, 3) == f"/srv/shop/releases/{number}"
    stale = run(server, "shop", "sudo ln -sfn releases/1 $PWD; sudo swarmd deploy", 1)
    assert "run `cd /srv/shop/current`" in stale
    server.check("swarmd rollback shop")
    assert running(server, 3) == "/srv/shop/releases/3"


def test_stack_of_0_7_0_keeps_its_name_and_data(server):
    release(server, "old", 2, days=9)
    assert "add `--name 1` to update it" in run(server, "old", "sudo swarmd deploy", 1)
    run(server, "old", "sudo swarmd deploy --name 1")
    release(server, "old", 3, days=9)
    run(server, "old", "sudo swarmd deploy")
    assert running(server, 9) == "/srv/old/releases/3"
    assert server.check("swarmd exec 1_web sh -c 'cat $DATA_DIRECTORY/file'") == "precious"


def test_status_without_sudo_names_only_sudo(server):
    output = run(server, "site", "swarmd status", 1)
    assert ("sudo" in output, "personal" in output) == (True, False)
