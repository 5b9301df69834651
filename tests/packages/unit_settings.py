"""Units of supervisord whose settings act on the main process, and instances of a template.

The tests share one server and run in order.
"""

import shutil

import pytest

from tests.packages.procedures import UPGRADE_STOPPED
from tests.support.versions.releases import build_release

pytestmark = [pytest.mark.timeout(1800), pytest.mark.usefixtures("stop_after_a_failure")]
FILE = """
[unix_http_server]
file=/run/{0}.sock
[supervisord]
logfile=/srv/{0}.log
pidfile=/run/{0}.pid
[rpcinterface:supervisor]
supervisor.rpcinterface_factory=supervisor.rpcinterface:make_main_rpcinterface
[supervisorctl]
serverurl=unix:///run/{0}.sock
[program:{0}-web]
command=busybox sleep 1d {1}
"""
TEMPLATE = """
[Service]
ExecStart=/usr/bin/supervisord -n -c /srv/%i.conf
Environment=INSTANCE=%i
[Install]
WantedBy=multi-user.target
"""
SETTINGS = """
[Unit]
StartLimitIntervalSec=1h
StartLimitBurst=4
[Service]
Environment=HOME=/srv
Restart=always
RestartSec=0
RestartKillSignal=SIGHUP
SendSIGHUP=yes
ExitType=cgroup
WatchdogSec=1h
RuntimeMaxSec=1d
"""
NAMES = ("old", "broken", "later", "new")


@pytest.fixture(scope="module")
def layered():
    return True


def configure(server, name, text, file="override.conf"):
    directory = server.tree / f"etc/systemd/system/supervisord@{name}.service.d"
    directory.mkdir(exist_ok=True)
    (directory / file).write_text(text)
    server.check("systemctl daemon-reload")


def ctl(name):
    return f"supervisorctl -c /srv/{name}.conf"


def pids(name):
    return f"pgrep -fx 'busybox sleep 1d {NAMES.index(name)}'"


def move(name):
    return f"swarmd deploy --name {name} /srv/{name}.conf"


@pytest.fixture(scope="module")
def server(cloud, tmp_path_factory):
    server = cloud.add_server("box", "10.0.0.1")
    for version in ("0.6.0", "0.7.0"):
        source = build_release(version, tmp_path_factory.mktemp("old"))
        shutil.copytree(source / "dist", server.tree / "srv" / version)
    server.check("apt update; apt install supervisor /srv/0.6.0/swarmd_*.deb; swarmd start")
    (server.tree / "etc/systemd/system/supervisord@.service").write_text(TEMPLATE)
    for number, name in enumerate(NAMES):
        (server.tree / f"srv/{name}.conf").write_text(FILE.format(name, number))
    return server


@pytest.fixture
def servers(server):
    return [server]


def start_supervisord(server, name):
    server.check(f"systemctl enable --now supervisord@{name}")
    server.wait(f"{ctl(name)} status", 60)


def reboot(cloud, server):
    cloud.power_off(server)
    cloud.power_on(server)


def test_upgrade_leaves_no_program_down(cloud, server):
    """0.7.0 fails to convert an instance. The unit of `broken` can no longer start at all."""
    for name in NAMES[:3]:
        start_supervisord(server, name)
        server.check(move(name))
    configure(server, "broken", "[Service]\nExecStartPre=false\n")
    configure(server, "later", "[Service]\nType=forking\n", "type.conf")
    server.check("apt install /srv/0.7.0/swarmd_*.deb; swarmd restart")
    server.wait("[ $(grep -l 'cannot convert' /srv/*.log | wc -l) = 3 ]", 90)
    reboot(cloud, server)
    server.check(UPGRADE_STOPPED)
    for _ in range(2):
        server.wait("systemctl is-active supervisord@old", 90)
        server.wait("grep -q 'type.conf:2' /srv/later.log", 90)
        server.wait("grep -q 'did not start' /srv/broken.log", 90)
        for name in NAMES[:3]:
            server.wait(f"{ctl(name)} status", 90)
            assert len(server.check(pids(name)).split()) == 1
        server.check("swarmd status --check; truncate -s 0 /srv/*.log")
        reboot(cloud, server)


@pytest.mark.parametrize(
    ("file", "text", "error"),
    [
        ("zz.conf", "[Service]\nRemainAfterExit=yes", "give it an earlier name"),
        ("zz.conf", "[Unit]\nRefuseManualStart=yes", "has RefuseManualStart="),
    ],
)
def test_unit_that_cannot_control_a_stack_is_refused(server, file, text, error):
    start_supervisord(server, "new")
    configure(server, "new", text, file)
    before = server.check(pids("new"))
    status, output = server.run(move("new"))
    assert (status, error in " ".join(output.split())) == (1, True), output
    assert server.check(pids("new")) == before
    configure(server, "new", "", file)


def test_move_names_only_the_settings_that_are_lost(server):
    configure(server, "new", SETTINGS)
    warnings = [line for line in server.check(move("new")).splitlines() if "Warning" in line]
    assert [("WatchdogSec" in line, "HOME" in line) for line in warnings] == [
        (True, False),
        (False, True),
    ]
    assert server.check("systemctl show -P WatchdogUSec supervisord@new") == "0"
    assert "INSTANCE=new" in server.check(f"cat /proc/$({pids('new')})/environ")


def test_stops_and_starts_last(server):
    before = server.check(pids("new"))
    server.check("systemctl reset-failed; timeout 60 systemctl restart supervisord@new")
    assert server.check(pids("new")) != before
    for _ in range(4):  # more than the start limit allows
        server.check("swarmd stop new")
        server.wait("[ $(systemctl is-active supervisord@new) = inactive ]", 60)
        assert server.run(pids("new"))[0] == 1
        server.check(f"timeout 60 swarmd start new; {pids('new')}")
        server.wait("systemctl is-active supervisord@new", 60)


def test_start_applies_an_edit_since_the_stop(server):
    server.check("swarmd stop new")
    server.wait("[ $(systemctl is-active supervisord@new) = inactive ]", 60)
    server.check("echo environment=V=2 >>/srv/new.conf; systemctl reset-failed; swarmd start new")
    assert "V=2" in server.check(f"cat /proc/$({pids('new')})/environ")


def test_shutdown_is_undone_by_restart_always_as_before(server):
    before = server.check(f"{pids('new')}; {ctl('new')} shutdown >/dev/null")
    server.wait(f"{ctl('new')} status && [ $({pids('new')}) != {before} ]", 60)


def test_sigusr2_reopens_the_main_log(server):
    server.wait("systemctl is-active supervisord@old", 60)
    server.check("rm /srv/old.log; systemctl kill -s USR2 --kill-whom=main supervisord@old")
    server.wait("test -e /srv/old.log", 60)


def test_stop_reaches_the_programs_after_the_holder_was_killed(server):
    holder = "$(systemctl show -P MainPID supervisord@old)"
    before = server.check(f"echo {holder}; kill -KILL {holder}")
    server.wait(f"[ {holder} != {before} ] && systemctl is-active supervisord@old", 60)
    assert server.run(f"systemctl stop supervisord@old; {pids('old')}") == (1, "")


def test_failed_restart_is_a_problem(server):
    server.check("systemctl start supervisord@old")
    configure(server, "old", "[Service]\nExecStartPre=false\n")
    assert server.run("systemctl restart supervisord@old")[0] == 1
    server.wait("swarmd status old; [ $? = 4 ]", 60)
    assert "systemctl status supervisord@old" in " ".join(server.run("swarmd status")[1].split())
    assert [server.run("timeout 60 swarmd start old")[0] for _ in range(2)] == [1, 1]
    configure(server, "old", "[Service]\nRuntimeDirectory=old\n")
    server.check("swarmd start old")


def test_stopped_unit_with_a_runtime_directory_can_go_back(server):
    server.check(f"""
        systemctl restart supervisord@old; sed -i s,/run/old.pid,/run/old/pid, /srv/old.conf
        {move("old")}; systemctl stop supervisord@old; swarmd rollback --to supervisord old
    """)
    server.wait(f"{ctl('old')} status", 60)
