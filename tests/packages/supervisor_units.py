"""Units of supervisord on Debian 13 that 0.6.0 has moved, that have a user, or that do not exist.

The tests share one server and run in order.
"""

import shutil

import pytest

from tests.packages.procedures import UPGRADE_STOPPED
from tests.packages.supervisor_site import MOVE, PROGRAM, SETTLED
from tests.support.versions.releases import build_release

pytestmark = [pytest.mark.timeout(1800), pytest.mark.usefixtures("stop_after_a_failure")]
OLD, NEW = "/srv/old/swarmd_*.deb", "/srv/dist/swarmd_*.deb"
PROGRAMS = """
[program:store]
command=sh /srv/program 0
priority=1
[program:web]
command=sh /srv/program 0.3
"""
BACK = "swarmd rollback --to supervisord supervisor"
PIDS = "pgrep -f '^sh /srv/program' || true"
EVENTS = "cat /srv/events; : >/srv/events"
APP_FILE = """
[unix_http_server]
file=/run/app/s.sock
[supervisord]
logfile=/srv/app/main.log
pidfile=/run/app/pid
[rpcinterface:supervisor]
supervisor.rpcinterface_factory=supervisor.rpcinterface:make_main_rpcinterface
[supervisorctl]
serverurl=unix:///run/app/s.sock
[program:app]
command=sleep 1d
"""
APP_UNIT = """
[Service]
User=app
ExecStart=/usr/bin/supervisord -n -i blue -c /srv/app/supervisord.conf
ExecReload=kill -HUP $MAINPID
EnvironmentFile=/srv/app/env
RuntimeDirectory=app
ProtectSystem=strict
ReadWritePaths=/srv/app /tmp
MemoryMax=1G
Restart=on-failure
RestartSec=1
[Install]
WantedBy=multi-user.target
"""
GALAXY = """
gravity:
  process_manager: supervisor
  galaxy_root: /home/galaxy
  virtualenv: /home/galaxy/venv
  gunicorn: {start_timeout: 1}
  celery: {start_timeout: 1, enable_beat: false}
galaxy: {}
"""


@pytest.fixture(scope="module")
def layered():
    return True


@pytest.fixture(scope="module")
def server(cloud, tmp_path_factory):
    (requirements := tmp_path_factory.mktemp("tools") / "requirements.txt").write_text(
        "gravity==1.2.4"
    )
    cloud.publish_wheels(requirements, "3.13")
    server = cloud.add_server("box", "10.0.0.1")
    old_source = build_release("0.6.0", tmp_path_factory.mktemp("old"))
    shutil.copytree(old_source / "dist", server.tree / "srv/old")
    server.check(f"apt update; apt install supervisor python3-venv {OLD}")
    (server.tree / "srv/program").write_text(PROGRAM)
    (server.tree / "etc/supervisor/conf.d/site.conf").write_text(PROGRAMS)
    server.check(f"supervisorctl update; {SETTLED}; swarmd start; {MOVE}")
    return server


@pytest.fixture
def servers(server):
    return [server]


def test_server_that_0_6_0_moved_is_converted(server):
    server.check(UPGRADE_STOPPED)
    server.wait("systemctl is-active supervisor", 60)
    server.wait("! swarmctl service inspect supervisor_web | grep depends-on", 60)
    assert len(server.check(f"{SETTLED}; {PIDS}").split()) == 2
    assert server.check("systemctl is-enabled supervisor") == "enabled"
    assert server.check("supervisorctl reread") == "No config updates to processes"
    events = server.check(f": >/srv/events; service supervisor restart; {SETTLED}; {EVENTS}")
    assert events.splitlines()[:2] == ["stop web", "stop store"]


def test_stop_and_start_need_no_running_node(server):
    output = server.check(
        f": >/srv/events; swarmd stop >/dev/null; systemctl stop supervisor; {EVENTS}"
    )
    assert (output, server.check(PIDS)) == ("stop web\nstop store", "")
    assert len(server.check(f"systemctl start supervisor; {PIDS}").split()) == 2
    server.check(f"{SETTLED}; swarmd status --check")


def test_invalid_file_stops_nothing_and_is_reported(server):
    pids = server.check(f"echo typo >/etc/supervisor/conf.d/typo.conf; {PIDS}")
    assert server.run("systemctl reload supervisor")[0] == 1
    assert server.check(PIDS) == pids
    assert len(server.check(f"systemctl restart supervisor; {PIDS}").split()) == 2
    assert "typo.conf:1" in server.check("systemctl status supervisor")
    server.wait("swarmd status | grep typo.conf:1", 60)
    server.check("rm /etc/supervisor/conf.d/typo.conf; supervisorctl update")
    server.wait("! swarmd status | grep typo.conf", 60)
    server.wait("! systemctl show -P StatusText supervisor | grep typo.conf", 60)


@pytest.mark.parametrize("stop", ["swarmd stop supervisor", "supervisorctl shutdown"])
@pytest.mark.parametrize("start", ["swarmd start supervisor", "systemctl start supervisor"])
def test_every_start_follows_every_stop(server, stop, start):
    server.check(stop)
    server.wait("[ $(systemctl is-active supervisor) = inactive ]", 60)
    assert server.check(PIDS) == ""
    assert len(server.check(f"{start} >/dev/null 2>&1; {PIDS}").split()) == 2
    server.wait("systemctl is-active supervisor", 60)
    server.check(f"{SETTLED}; swarmd status --check")


def test_programs_start_when_a_node_that_booted_drained_is_activated(cloud, server):
    server.check("swarmctl node drain box || true")
    cloud.power_off(server)
    cloud.power_on(server)
    assert server.run("systemctl is-active supervisor")[1] == "failed"
    server.check(f"swarmctl node activate box; {SETTLED}")
    server.wait("systemctl is-active supervisor", 60)


def test_power_cut_during_the_move_back_leaves_the_programs_with_swarmd(cloud, server):
    trap = "[ -e /srv/stopping ] && exit; touch /srv/stopping"  # ignores only the first stop
    slow = f"""sh -c 'trap "{trap}" TERM; while :; do sleep 1; done'"""
    file = server.tree / "etc/supervisor/conf.d/slow.conf"
    file.write_text(f"[program:slow]\ncommand={slow}\nstopwaitsecs=600\n")
    server.check(f"supervisorctl update; {SETTLED}; {BACK} >/dev/null 2>&1 &")
    server.wait("test -e /srv/stopping", 60)
    cloud.cut_power(server)
    cloud.power_on(server)
    server.wait(f"[ $({{ {PIDS}; }} | wc -l) = 2 ] && systemctl is-active supervisor", 100)
    server.check(f"{SETTLED}; swarmd status --check")
    server.check("rm /etc/supervisor/conf.d/slow.conf; supervisorctl update")


def test_going_back_is_refused_while_a_converted_stack_runs(server):
    server.check("""
        swarmctl stack from-supervisor /etc/supervisor/supervisord.conf >/srv/shop.yml
        swarmd rm supervisor; swarmd deploy --name shop /srv/shop.yml
    """)
    status, output = server.run(BACK)
    assert (status, "swarmd rm shop" in " ".join(output.split())) == (1, True)
    assert len(server.check(PIDS).split()) == 2
    server.check(f"swarmd rm shop; {BACK}; {SETTLED}; {MOVE}")


def test_unit_with_a_user_gains_no_rights(server):
    server.check("useradd -m -d /srv/app app; echo COLOR=red >/srv/app/env")
    (server.tree / "srv/app/supervisord.conf").write_text(APP_FILE)
    (server.tree / "etc/systemd/system/app-supervisor.service").write_text(APP_UNIT)
    ctl = "supervisorctl -c /srv/app/supervisord.conf"
    server.check("chown -R app /srv/app; systemctl enable --now app-supervisor")
    server.wait(f"{ctl} status", 60)
    output = server.check("swarmd deploy --name app /srv/app/supervisord.conf")
    assert output.index("MemoryMax is not converted") < output.index("Stopping app-supervisor")
    assert "blue" in server.check(
        "curl -s --unix-socket /run/app/s.sock http://x/RPC2 -d"
        " '<methodCall><methodName>supervisor.getIdentification</methodName></methodCall>'"
    )
    variables = "COLOR=green\\nLD_DEBUG=libs\\nLD_DEBUG_OUTPUT=/dev/shm/trace\\nPYTHONHOME=/nowhere"
    server.check(f"printf '{variables}' >/srv/app/env; systemctl restart app-supervisor")
    server.wait(f"{ctl} status", 60)
    pid = server.check(f"{ctl} pid app")
    assert "COLOR=green" in server.check(f"cat /proc/{pid}/environ")
    assert server.check("stat -c %U /dev/shm/trace* | sort -u") == "app"
    assert server.run(f"nsenter -t {pid} -m test -w /var/lib")[0] == 1

    holder = "$(systemctl show -P MainPID app-supervisor)"
    old_holder = server.check(f"echo {holder}; kill -KILL {holder}")
    server.wait(f"[ {holder} != {old_holder} ] && systemctl is-active app-supervisor", 60)
    assert server.check("pgrep -fx 'sleep 1d'") == pid
    server.check("systemctl restart app-supervisor; systemctl reload app-supervisor")
    server.check("runuser -u app -- kill $(cat /run/app/pid)")
    server.wait("[ $(systemctl is-active app-supervisor) = inactive ]", 60)
    assert server.run("pgrep -fx 'sleep 1d'")[0] == 1
    server.check("systemctl start app-supervisor; swarmd rm app")
    assert server.run("systemctl is-enabled app-supervisor")[1] == "disabled"
    server.check(f": >/srv/app/env; swarmd rollback --to supervisord app; {ctl} status")
    server.check("systemctl is-enabled app-supervisor; systemctl disable --now app-supervisor")


def test_galaxyctl(server):
    server.check("""
        useradd -m galaxy; cd /home/galaxy
        python3 -m venv venv; venv/bin/pip install --no-compile gravity
        mkdir -p lib/galaxy; echo 'VERSION = "25.0"' >lib/galaxy/version.py; touch requirements.txt
        for name in gunicorn celery; do
          printf '#!/bin/sh\\nexec /bin/sleep 2d\\n' >venv/bin/$name; chmod +x venv/bin/$name
        done
    """)
    (server.tree / "home/galaxy/galaxy.yml").write_text(GALAXY)
    server.check("chown -R galaxy /home/galaxy")
    ctl = "sudo -iu galaxy env PATH=/home/galaxy/venv/bin:/bin galaxyctl -c galaxy.yml"
    pids = "pgrep -fx '/bin/sleep 2d' || true"
    server.check(f"{ctl} start")
    file = "/home/galaxy/database/gravity/supervisor/supervisord.conf"
    server.check(f"swarmd deploy --name galaxy {file}")
    assert server.check(f"{ctl} status").count("RUNNING") == 2
    before = server.check(pids).split()
    server.check(f"{ctl} restart; swarmd status galaxy")
    after = server.check(pids).split()
    assert (len(after), {*before} & {*after}) == (2, set())
    assert "supervisord has terminated" in server.check(f"{ctl} stop")
    assert server.check(pids) == ""
    server.check(f"{ctl} start")  # this runs the real supervisord, so the stack must not start
    server.wait("[ $(pgrep -cfx '/bin/sleep 2d') = 2 ]", 60)
    status, output = server.run("swarmd start galaxy")
    assert (status, "supervisord (pid" in output) == (1, True)
    assert len(server.check(pids).split()) == 2
    server.check(f"{ctl} stop; swarmd start galaxy")
    assert server.check(f"{ctl} status").count("RUNNING") == 2


def test_removal_starts_only_what_was_running(server):
    server.check("systemctl stop supervisor; apt remove swarmd")
    assert server.run("systemctl is-active supervisor app-supervisor")[1] == "inactive\ninactive"
    server.wait("[ $(pgrep -cfx '/bin/sleep 2d') = 2 ]", 60)
    server.check(f"systemctl start supervisor; ! ls /etc/systemd/system/*.d/swarmd.conf; {SETTLED}")
    pids = server.check(PIDS)
    server.check(f"apt install {NEW}; swarmd start")
    server.wait("swarmd status | grep 'supervisor.service has lost'", 60)
    assert server.check(PIDS) == pids
