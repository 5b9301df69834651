"""The endpoint grants no more than supervisord did, and limits its requests."""

import contextlib
import http.client
import os
import socket
import subprocess
import sys
import xmlrpc.client
from functools import partial

import psutil
import pytest

from swarmd.rules.labels import STACK
from swarmd.supervisor_endpoint import limits
from tests.support.apps.supervisor_site import PASSWORD, SLEEP
from tests.support.host.ports import free_port
from tests.support.nodes.cluster import wait
from tests.support.nodes.unix_users import User, open_to_users

pytestmark = pytest.mark.timeout(300)


def test_only_its_own_stack_is_controlled(site):
    other = site.node.create_service("sleep", "1000")
    running = site.node.settled(other)
    site.programs(web=SLEEP)
    site.deploy()
    old = site.pid("web")
    assert list(site.states()) == ["web"]
    site.ctl("reload")
    wait(lambda: site.states() == {"web": "RUNNING"} and site.pid("web") != old, "the reload")
    assert site.ctl("shutdown") == (0, "Shut down\n")
    wait(lambda: site.node.running() == running, "the shutdown")
    site.shell.run("start supervisor")
    site.wait(web="RUNNING")


def test_files_load_no_code_and_only_a_deployment_changes_the_socket(site):
    site.write("plugin", "[rpcinterface:x]\nsupervisor.rpcinterface_factory=os:abort")
    assert "[rpcinterface:x] is not converted" in site.deploy()
    site.edit("chmod=0770", "chmod=0777")
    assert site.ctl("update") == (0, "")
    assert "run `swarmd deploy" in site.ctl("maintail")[1]
    assert "swarmd deploy" in site.ctl("reload")[1]
    assert (site.directory / "s.sock").stat().st_mode & 0o777 == 0o770
    site.deploy()
    assert (site.directory / "s.sock").stat().st_mode & 0o777 == 0o777
    with pytest.raises(xmlrpc.client.Fault, match="INCORRECT_PARAMETERS"):
        site.call("reloadConfig", str(site.file))
    site.write("l", "[eventlistener:l]\ncommand=cat\nevents=TICK\nresult_handler=os:abort")
    assert "result_handler=os:abort is not loaded" in site.ctl("reread")[1]


@pytest.mark.parametrize("value", [PASSWORD, "%(ENV_LOGIN)s"])
def test_password_is_stored_only_as_a_secret(site, value):
    site.edit(PASSWORD, value)
    site.programs(web=SLEEP)
    site.record_events()
    output = site.deploy(LOGIN=PASSWORD)
    pid = site.call("getPID")
    output += site.deploy(LOGIN="from another shell")
    assert site.call("getPID") == pid
    assert PASSWORD not in output + str(site.node.tasks())
    assert not any("ENDPOINT" in name for name in site.environment("recorder"))
    assert site.call("reloadConfig") == [[[], [], []]]
    site.edit(value, "changed")
    site.deploy()
    with pytest.raises(xmlrpc.client.ProtocolError, match="401"):
        site.call("getPID")
    assert site.ctl("status web")[0] == 0


def test_deployer_cannot_change_the_endpoint(site):
    open_to_users(site.node)
    site.edit("chmod=0770", "chmod=0770\nchown=games:mail")
    site.deploy()
    path, pid = site.directory / "s.sock", site.call("getPID")
    assert (path.owner(), path.group()) == ("games", "mail")
    user = User(site.node, "news").grant(
        "deployer", "--stack=supervisor", "--run-as=news", "--no-private-network"
    )
    for command in (
        f"stack deploy -c {site.file} supervisor",
        "service update -d --env-add A=b supervisor_endpoint",
        "secret update supervisor_unix_http_server -",
    ):
        result = user.ctl(*command.split(), stdin="mine")
        assert result.returncode == 1, command
        assert "admin" in result.stderr or "sudo" in result.stderr
    (task,) = site.node.tasks()
    spec = {"annotations": {"name": "supervisor_endpoint", "labels": {STACK: "supervisor"}}}
    request = {"id": "a" * 25, "action": "START", "service_ids": [task.service_id], "spec": spec}
    call = f"Manager('{site.node.socket}').call('Deployments/StartOperation', **{request})"
    result = user.run(sys.executable, "-c", f"from swarmd.ctl.json_client import Manager; {call}")
    assert "admin role" in result.stderr
    assert site.call("getPID") == pid


def test_unprivileged_supervisord_gains_no_rights(site):
    open_to_users(site.node)
    private = site.node.root / "private"
    private.mkdir(0o700)
    (private / "key.conf").write_text("confidential")
    site.edit("[supervisord]", "[supervisord]\nuser=games")
    site.programs(web=f"{SLEEP}stdout_logfile=DIR/web.log")
    site.write("l", "[eventlistener:l]\ncommand=cat\nevents=TICK_3600")
    subprocess.run(["chown", "-R", "games", site.directory], check=True)
    site.start_supervisord()
    site.settle()
    site.deploy()
    site.settle()
    assert {psutil.Process(site.pid(name)).username() for name in ("web", "l")} == {"games"}
    as_owner, pid = partial(subprocess.call, user="games", cwd="/"), site.call("getPID")
    assert as_owner(["sh", "-c", f"kill -0 {pid}"]) == 0
    assert as_owner(["cat", f"/proc/{pid}/environ"]) == 1
    for text, error in {
        f"[program:x]\n{SLEEP}user=root": "cannot switch to user root",
        "[supervisord]\nuser=root\n[program:x]\ncommand=id\nuser=0": "cannot switch to user 0",
        "[eventlistener:x]\ncommand=id\nevents=TICK\nuser=root": "cannot switch",
        f"[program:x]\n{SLEEP}swarmd_node_env_file=/etc/shadow": "x.conf:3: swarmd_node_env_file",
        f"[program:x]\n{SLEEP}stdout_logfile={site.node.root}/x": "games cannot write to",
        f"[fcgi-program:x]\n{SLEEP}socket=unix://{site.node.root}/x": "games cannot listen",
        f"[fcgi-program:x]\n{SLEEP}socket=unix:///proc/self/cwd/x": "games cannot listen",
    }.items():
        site.write("x", text)
        assert error in site.ctl("update")[1]
        assert error in site.deploy(status=1)
    site.programs(x=f"{SLEEP}stdout_logfile=DIR/x.log")
    assert site.ctl("update") == (0, "x: added process group\n")
    assert (site.directory / "x.log").owner() == "games"
    for name in ("web.log", "conf.d/x.conf"):
        (site.directory / name).unlink()
        (site.directory / name).symlink_to(private / "key.conf")
    assert "Permission denied" in site.ctl("reread")[1]
    assert site.ctl("tail web") == (1, "web: ERROR (no log file)\n")


def test_requests_are_limited(site):
    address = "127.0.0.1", free_port()
    site.edit("[include]", f"[inet_http_server]\nport=127.0.0.1:{address[1]}\n[include]")
    site.programs(web=f"{SLEEP}stdout_logfile=DIR/web.log\nstdout_logfile_maxbytes=0")
    site.deploy()

    def request(method, path, **headers):
        with contextlib.closing(http.client.HTTPConnection(*address, timeout=30)) as connection:
            connection.request(method, path, headers=headers)
            return connection.getresponse().status

    for length in (limits.MAX_BODY_BYTES + 1, -1):
        assert request("POST", "/RPC2", **{"Content-Length": str(length)}) == 413
    assert request("GET", "/", Cookie="x" * limits.MAX_HEADER_BYTES) == 431
    os.truncate(site.directory / "web.log", limits.MAX_LOG_BYTES + 1)
    with pytest.raises(xmlrpc.client.Fault, match="64 MiB"):
        site.call("readProcessStdoutLog", "web", 0, 0)
    with contextlib.ExitStack() as stack:
        first, *_ = (
            stack.enter_context(socket.create_connection(address, 30))
            for _ in range(limits.MAX_CONNECTIONS + 1)
        )
        assert first.recv(1) == b""
        assert request("GET", "/") == 200
    assert request("GET", "/index.html?processname=web&action=stop") == 301
    site.wait(web="STOPPED")
