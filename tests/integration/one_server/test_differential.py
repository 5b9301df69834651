"""Run one file under plain supervisord and under swarmd, and compare the results.

Each difference that these tests accept must be listed in the migration guide.
"""

import contextlib
import itertools
import json
import os
import shutil
import signal
from collections import Counter
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.integration.one_server.servers import MAIL_ADDRESS, Supervisord, Swarmd
from tests.support.nodes.cluster import wait
from tests.support.paths import ROOT

pytestmark = [
    pytest.mark.timeout(600),
    pytest.mark.skipif(
        os.getuid() != 0 or not shutil.which("dnsmasq"), reason="requires root and dnsmasq"
    ),
]
GUIDE = (ROOT / "docs/reference/supervisord.md").read_text().partition("## Differences")[2]
HEADER = """
[supervisord]
directory=/
childlogdir=/run/srv
[unix_http_server]
file=/run/supervisor.sock
[supervisorctl]
serverurl=unix:///run/supervisor.sock
[rpcinterface:supervisor]
supervisor.rpcinterface_factory=supervisor.rpcinterface:make_main_rpcinterface
[program:sentinel]
command=sleep 1d
"""
PROBE = "command=sh -c 'python3 /run/srv/probe.py %(program_name)s.json && exec sleep 2d'"
PROBES = f"""
[program:mail]
{PROBE}
[program:custom]
{PROBE}
user=nobody
umask=027
directory=/run/srv
environment=GREETING="a, b",HOME=/run/srv,LC_TIME=C
"""
PROBE_DIFFERENCES = {
    "Variables of the shell": [
        f"variable {name}" for name in ("PATH", "SWARMD_STATE_DIR", "_", "PWD", "OLDPWD", "SHLVL")
    ],
    "`HOME`, `USER` and `LOGNAME`": ["variable HOME", "variable USER", "variable LOGNAME"],
    "`SUPERVISOR_SERVER_URL`": ["variable SUPERVISOR_SERVER_URL"],
    "`SWARMD_TASK_ID` and `SWARMD_SUPERVISOR`": [
        "variable SWARMD_TASK_ID",
        "variable SWARMD_SUPERVISOR",
    ],
    "`XDG_SESSION_CLASS`": ["variable XDG_SESSION_CLASS"],
    "`PYTHONUNBUFFERED`": ["variable PYTHONUNBUFFERED"],
    "Open files": ["RLIMIT_NOFILE"],
    "`SIGPIPE` and `SIGXFSZ`": ["ignored signals"],
    "Session, cgroup and `ulimit -x`": ["leads its session"],
}
"""The observations that each row of the guide's table explains."""
HOST_STATE = r"""
    ls /proc/sys/net/ipv4/conf
    hostname -I
    ip -4 route show table all
    ip rule
    nft list ruleset
    sysctl net.ipv4.conf net.ipv4.ip_forward net.ipv4.ip_local_reserved_ports
    ss -Hltun | awk '{print "listener", $1, $5}'
    findmnt -rno TARGET
    find /run/etc -type f -exec cksum {} +
"""
# Records its start, and exits with the code that it reads from a named pipe.
PROGRAM = 'exec <>"/run/srv/$1"; echo "$1" >>/run/srv/starts; read code; exit "$code"'


class Case(NamedTuple):
    autostart: str
    autorestart: str
    exit_code: str
    action: str

    @property
    def name(self):
        return "-".join(self)

    @property
    def section(self):
        return (
            f"[program:{self.name}]\ncommand=sh /run/srv/program {self.name}\nstartsecs=0\n"
            f"autostart={self.autostart}\nautorestart={self.autorestart}\n"
        )


CASES = [
    Case(*values)
    for values in itertools.product(
        ("true", "false"),
        ("true", "false", "unexpected"),
        ("none", "0", "1"),
        ("none", "stop", "start"),
    )
]


@pytest.fixture
def servers(tmp_path_factory):
    pair = [kind(tmp_path_factory.mktemp("server")) for kind in (Supervisord, Swarmd)]
    with contextlib.ExitStack() as stack:
        for server in pair:
            server.power_on("box", "10.0.1.10")
            stack.callback(server.power_off)
        yield pair


def deploy(server, programs):
    (server.files / "supervisord.conf").write_text(HEADER + programs)
    server.start()
    server.apply()


def test_programs_and_host_see_only_documented_differences(servers):
    host_changes = []
    for server in servers:
        shutil.copy(Path(__file__).with_name("probe.py"), server.files)
        before = set(server.check(HOST_STATE).splitlines())
        deploy(server, PROBES)
        server.wait("[ $(pgrep -cfx 'sleep 2d') = 2 ]", 60)
        host_changes.append(before.symmetric_difference(server.check(HOST_STATE).splitlines()))

    differences = {}
    for name in ("mail.json", "custom.json"):
        old, new = (json.loads((server.files / name).read_text()) for server in servers)
        values = {key: (old.get(key), new.get(key)) for key in old | new}
        differences |= {key: pair for key, pair in values.items() if pair[0] != pair[1]}
        assert (new["address of mail"], new["variable LANG"]) == (MAIL_ADDRESS, "C.UTF-8")
        assert all(a <= b for a, b in zip(*values["RLIMIT_NOFILE"], strict=True))
        ignored = old["ignored signals"] ^ new["ignored signals"]
        assert ignored == 1 << signal.SIGPIPE - 1 | 1 << signal.SIGXFSZ - 1

    assert set(differences) == set().union(*PROBE_DIFFERENCES.values()), differences
    assert host_changes == [set(), {"listener tcp 127.0.0.1:4242"}]
    assert [row for row in (*PROBE_DIFFERENCES, "Port 4242") if f"| {row} |" not in GUIDE] == []


def read_states(server):
    """Return each program's number of processes, and its number of starts in this boot."""
    running = Counter(server.check("ps -eo args").split())
    starts = Counter((server.files / "starts").read_text().split())
    return {case: (running[case.name], starts[case.name]) for case in CASES}


def assert_same_states(supervisord, swarmd, **exceptions):
    supervisord.settle()
    states = read_states(supervisord)
    expected = {case: exceptions.get(case.name, state) for case, state in states.items()}
    with contextlib.suppress(AssertionError):  # The assertion below shows the difference.
        wait(lambda: read_states(swarmd) == expected)
    swarmd.settle()
    assert read_states(swarmd) == expected


def exit_programs(server):
    for case, (is_running, _) in read_states(server).items():
        if is_running and case.exit_code != "none":
            (server.files / case.name).write_text(f"{case.exit_code}\n")


def stop_and_start(server):
    for action in ("stop", "start"):
        server.control(action, *(case.name for case in CASES if case.action == action))


def test_same_programs_run_after_exits_commands_and_a_reboot(servers):
    for server in servers:
        (server.files / "program").write_text(PROGRAM)
        for case in CASES:
            os.mkfifo(server.files / case.name)
        deploy(server, "".join(case.section for case in CASES))
    assert_same_states(*servers)

    for step in (exit_programs, stop_and_start, exit_programs, lambda server: server.apply()):
        for server in servers:
            step(server)
        assert_same_states(*servers)

    assert "| `stop` and `start` |" in GUIDE
    kept = {
        case.name: (running, running)
        for case, (running, _) in read_states(servers[0]).items()
        if (case.autostart, case.action) in {("true", "stop"), ("false", "start")}
    }
    for server in servers:
        server.power_off()
        (server.files / "starts").write_text("")
        server.power_on("web01", "10.0.1.99")
        server.start()
    assert_same_states(*servers, **kept)
