"""A user's first day on Debian 13: npm from a Node.js in the home directory, and gunicorn."""

import shlex
import shutil
import subprocess

import pytest

from tests.support.paths import ROOT

pytestmark = [
    pytest.mark.timeout(1800),
    pytest.mark.skipif(not shutil.which("micromamba"), reason="micromamba is not installed"),
]
FILES = {
    "site/package.json": '{"scripts": {"start": "node server.js"}}',
    "site/server.js": """
require("http").createServer((_, response) => {
  response.end(`${process.execPath} ${process.env.GREETING}`)
}).listen(8001)
""",
    "api/app.py": """
import os, sys

def app(environ, start_response):
    start_response("200 OK", [])
    return [f"{sys.prefix} {os.environ.get('GREETING')}".encode()]
""",
}
PROGRAMS = {
    "site": ("npm start", "npm run strat", "curl -fsS 127.0.0.1:8001", "/home/anna/node/bin/node"),
    "api": ("gunicorn app:app", "gunicorn ap:app", "curl -fsS 127.0.0.1:8000", "/home/anna/venv"),
}
COMPOSE = """
services:
  main:
    image: host
    network_mode: host
    command: {}
    user: anna
    working_dir: .
    environment:
      PATH: /home/anna/node/bin:/home/anna/venv/bin:/usr/bin
      GREETING: ${{GREETING}}
"""
UNIT = "systemctl --user {} swarmd"


@pytest.fixture(scope="module")
def layered():
    return True


@pytest.fixture(scope="module")
def node_js(cloud, tmp_path_factory):
    directory = tmp_path_factory.mktemp("tools")
    (directory / "more.txt").write_text("pip\ngunicorn\n")
    for requirements in (ROOT / "deploy/locked.txt", directory / "more.txt"):
        cloud.publish_wheels(requirements, "3.13")
    create = ["micromamba", "create", "-qy", "--always-copy", "-c", "conda-forge"]
    subprocess.run([*create, "-p", directory / "node", "nodejs=26"], check=True)
    return directory / "node"


@pytest.fixture
def server(cloud, node_js):
    server = cloud.add_server("box", "10.0.0.1")
    server.check("apt update; apt install pipx libpam-systemd cron; useradd -ms /bin/bash anna")
    home = server.tree / "home/anna"
    subprocess.run(["cp", "-a", node_js, home], check=True)
    for name, text in FILES.items():
        (home / name).parent.mkdir(exist_ok=True)
        (home / name).write_text(text)
    server.check("chown -R anna: /home/anna; echo 'anna ALL=NOPASSWD: ALL' >/etc/sudoers.d/anna")
    log_in(server, "python3 -m venv venv; venv/bin/pip install gunicorn")
    yield server
    cloud.destroy(server)


def log_in(server, script, status=0):
    """Run a script in a login session that ends with it."""
    script = f"set -e; PATH=~/node/bin:~/venv/bin:~/.local/bin:$PATH; {script}"
    actual, output = server.run(f"runuser -l anna -c {shlex.quote(script)}")
    assert actual == status, f"{script}: {output}"
    return output


def reboot(cloud, server):
    cloud.power_off(server)
    cloud.power_on(server)


def check_responses(server):
    for _, _, request, runtime in PROGRAMS.values():
        server.wait(request, 120)
        assert server.check(request) == f"{runtime} good morning"


def start_and_correct(server, swarmd):
    """Return the output of the first command."""
    outputs = []
    for name, (command, typo, _, _) in PROGRAMS.items():
        start = f"cd {name}; {swarmd} start {name}"
        outputs.append(log_in(server, f"{start} -- {command}"))
        log_in(server, f"""echo 'GREETING="good morning"' >{name}/.env""")
        log_in(server, f"{start} --env-file .env -- {command}")
        assert "rolled back to revision 2" in log_in(server, f"{start} -- {typo}", 1)
        assert "Nothing changed" in log_in(server, f"{start} -- {command}")
    check_responses(server)
    return outputs[0]


def move_to_files_and_remove(server, swarmd):
    for name, (command, _, _, _) in PROGRAMS.items():
        (server.tree / f"home/anna/{name}/compose.yml").write_text(COMPOSE.format(command))
        log_in(server, f"{swarmd} rm {name}")
        output = log_in(server, f"cd {name}; {swarmd} deploy --env-file .env")
        assert f"runs as anna, in /home/anna/{name}" in output
    check_responses(server)
    log_in(server, f"{swarmd} rm site api")
    assert server.run("pgrep 'gunicorn|npm|node'") == (1, "")


def test_pipx(cloud, server):
    log_in(server, "pipx install /srv/dist/swarmd-*.whl")
    warning = start_and_correct(server, "swarmd")
    (fix,) = (line for line in warning.splitlines() if "sudo" in line)
    assert fix.strip() in log_in(server, "swarmd doctor || true")
    assert "reboot" not in log_in(server, f"{fix}; swarmd start")
    server.check("echo KillUserProcesses=yes >>/etc/systemd/logind.conf")
    reboot(cloud, server)
    check_responses(server)
    assert "swarmd.service is enabled" in log_in(server, "swarmd doctor || true")

    doctor = log_in(server, "rm .config/systemd/user/swarmd.service; swarmd doctor || true")
    assert ("swarmd.service is missing" in doctor, "crontab" in doctor) == (True, False)
    assert "is missing, so" not in log_in(server, "swarmd start; swarmd doctor || true")

    log_in(server, "swarmd stop --tasks")
    log_in(server, UNIT.format("is-active"), 3)
    log_in(server, "swarmd start; swarmd restart")
    server.wait("! loginctl list-sessions | grep -w user")
    check_responses(server)
    pid = log_in(server, UNIT.format("show --value -p MainPID"))
    old = server.check("pgrep -d, gunicorn")
    server.check(f"kill -9 {pid}")
    server.wait(f"! ps -p {old}")
    check_responses(server)

    move_to_files_and_remove(server, "swarmd")
    log_in(server, "swarmd stop --tasks; pipx uninstall swarmd")
    reboot(cloud, server)
    server.wait("systemctl is-active user@$(id -u anna)")
    state = log_in(server, UNIT.format("show -p ActiveState,ConditionResult,NRestarts"))
    assert sorted(state.split()) == ["ActiveState=inactive", "ConditionResult=no", "NRestarts=0"]


def test_package(cloud, server):
    server.check("apt install /srv/dist/swarmd_*.deb; systemctl enable swarmd")
    error = log_in(server, "cd site; sudo swarmd start site -- npm start", 1)
    assert 'write `sudo env PATH="$PATH"` in place of `sudo`' in error
    start_and_correct(server, 'sudo env PATH="$PATH" swarmd')
    reboot(cloud, server)
    check_responses(server)
    move_to_files_and_remove(server, "sudo swarmd")


def test_crontab_without_logind(cloud, server):
    server.check("systemctl mask --now systemd-logind; rm -r /run/systemd/seats")
    log_in(server, "pipx install /srv/dist/swarmd-*.whl")
    warning = log_in(server, "cd site; swarmd start site -- npm start")
    (fix,) = (line for line in warning.splitlines() if "crontab" in line)
    log_in(server, fix)
    assert "reboot" not in log_in(server, "swarmd start; swarmd start clock -- sleep 1d")
    assert "your crontab starts this node" in log_in(server, "swarmd doctor || true")
    reboot(cloud, server)
    server.wait(PROGRAMS["site"][2], 120)
