"""Replace Debian 13's supervisord, use Ansible and Superlance unchanged, reboot, and go back.

The tests share one server and run in order.
"""

import pytest

from tests.packages.supervisor_site import DAILY, GUIDE, MOVE

pytestmark = [pytest.mark.timeout(1800), pytest.mark.usefixtures("stop_after_a_failure")]
TOOLS = "ansible==12.3.0\nsuperlance==2.0.0\n"
PROGRAMS = """
[program:web]
command=python3 -m http.server --bind 127.0.0.1 8000
directory=/srv
user=www-data

[program:leak]
command=python3 -c "import sys; data = [b'x' * (80 << 20) for _ in sys.stdin]"

[program:mail]
command=sh -c '[ -e /srv/refuse -a -n "$SWARMD_TASK_ID" ] || exec sleep 9999'
numprocs=2
process_name=mail_%(process_num)d

[group:workers]
programs=mail

[eventlistener:memmon]
command=/opt/tools/bin/memmon -p leak=50MB
events=TICK_5

[eventlistener:httpok]
command=/opt/tools/bin/httpok -p web http://127.0.0.1:8000/healthy
events=TICK_5

[eventlistener:crashmail]
command=/opt/tools/bin/crashmail -a -m root -s "cat >>/srv/mail"
events=PROCESS_STATE_EXITED
"""
APP = """
def app(_, respond):
    respond("200 OK", [])
    return []
"""
ALL_RUNNING = "[ $(supervisorctl status | grep -c RUNNING) = 7 ]"
MAIL_AND_LOG = "cat /srv/mail; tail -40 /var/log/supervisor/supervisord.log"
UNITS = "systemctl is-active supervisor || true; systemctl is-enabled supervisor swarmd || true"


@pytest.fixture(scope="module")
def layered():
    return True


@pytest.fixture(scope="module")
def server(cloud, tmp_path_factory):
    (requirements := tmp_path_factory.mktemp("tools") / "requirements.txt").write_text(TOOLS)
    cloud.publish_wheels(requirements, "3.13")
    server = cloud.add_server("box", "10.0.0.1")
    server.check("""
        apt update; apt install supervisor python3-venv /srv/dist/swarmd_*.deb
        python3 -m venv /opt/tools; /opt/tools/bin/pip install --no-compile ansible superlance
        touch /srv/healthy
    """)
    (server.tree / "etc/supervisor/conf.d/shop.conf").write_text(PROGRAMS)
    server.check("supervisorctl update; swarmd start")
    server.wait(ALL_RUNNING, 60)
    return server


@pytest.fixture
def servers(server):
    return [server]


def test_failed_move_restores_the_unit(server):
    status, output = server.run(f"touch /srv/refuse; {MOVE}")
    assert status == 1
    assert output.endswith("supervisor.service runs the programs again")
    assert server.check(UNITS).split()[:2] == ["active", "enabled"]
    server.wait(f"rm -f /srv/refuse; {ALL_RUNNING}", 60)


def test_one_command_moves_the_server(server):
    output = server.check(MOVE)
    assert "warning" not in output.lower()
    assert server.check(UNITS).split() == ["active", "enabled", "enabled"]
    server.check(DAILY)
    server.wait(ALL_RUNNING, 60)
    assert server.check("pgrep -cx sleep") == "2"


def test_ansible_module(server):
    def apply(arguments):
        module = "/opt/tools/bin/ansible localhost -m community.general.supervisorctl"
        return "CHANGED" in server.check(f"LC_ALL=C.UTF-8 {module} -a '{arguments}' </dev/null")

    assert [apply("name=workers: state=stopped") for _ in range(2)] == [True, False]
    assert server.run("pgrep -cx sleep")[1] == "0"
    assert [apply("name=workers: state=started") for _ in range(2)] == [True, False]
    old = server.check("supervisorctl pid web")
    assert apply("name=web state=restarted")
    assert server.check("supervisorctl pid web") != old
    assert apply("name=web state=signalled signal=CONT")
    assert apply("name=leak state=absent stop_before_removing=true")
    assert apply("name=leak state=present")
    server.wait(ALL_RUNNING, 60)


@pytest.mark.parametrize(
    ("name", "fault"), [("leak", "echo >/proc/{pid}/fd/0"), ("web", "rm /srv/healthy")]
)
def test_memmon_and_httpok_restart_a_program(server, name, fault):
    pid = server.check(f"supervisorctl pid {name}")
    server.check(fault.format(pid=pid))
    server.wait(f"! test -e /proc/{pid}", 60)
    server.wait(f"touch /srv/healthy; {ALL_RUNNING}", 60)


def test_crashmail_reports_only_the_crash(server):
    server.check("kill -KILL $(supervisorctl pid workers:mail_1)")
    server.wait("grep 'Process mail_1 in group workers exited unexpectedly' /srv/mail", 60)
    assert server.check("grep -o Subject: /srv/mail") == "Subject:", server.check(MAIL_AND_LOG)


def test_reboot(cloud, server):
    cloud.power_off(server)
    cloud.power_on(server)
    server.wait(ALL_RUNNING, 60)
    assert "no suitable node" not in server.check("cat /var/log/supervisor/supervisord.log")
    assert server.check(UNITS).split() == ["active", "enabled", "enabled"]
    assert server.check("grep -o Subject: /srv/mail") == "Subject:", server.check(MAIL_AND_LOG)


def test_keys_of_the_guide(server):
    (section,) = GUIDE.blocks("Add health checks")
    server.check(
        "mkdir -p /srv/app/venv/bin; apt install gunicorn; ln -s /bin/gunicorn /srv/app/venv/bin"
    )
    (server.tree / "srv/app/app.py").write_text(APP)
    file = server.tree / "etc/supervisor/conf.d/app.conf"
    file.write_text(section.replace("80%(", "90%("))  # `web` has port 8000
    server.check("swarmd deploy /etc/supervisor/supervisord.conf")
    server.check("""
        swarmd restart app &
        while kill -0 $!; do
          curl -fs localhost:9000/up || curl -fs localhost:9001/up; sleep 0.1
        done
        wait $!
    """)
    file.unlink()
    server.check("supervisorctl update")


def test_one_command_goes_back(server):
    server.check(*GUIDE.blocks("Go back"))
    server.wait(ALL_RUNNING, 60)
    assert server.check(UNITS).split()[:2] == ["active", "enabled"]
    assert server.check("pgrep -cx sleep; swarmctl service ls -q") == "2"


def test_stopped_unit_is_moved_too(server):
    server.check(f"systemctl stop supervisor; {MOVE}")
    server.wait(ALL_RUNNING, 60)
    assert server.check(UNITS).split()[:2] == ["active", "enabled"]
