"""Run a server's whole life on Debian 13 under supervisord and under swarmd, and compare.

The tests share the two servers and run in order.
"""

import itertools
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.packages.supervisor_site import MOVE, PROGRAM, SETTLED

pytestmark = [pytest.mark.timeout(1800), pytest.mark.usefixtures("stop_after_a_failure")]
FILES = {
    "srv/program": PROGRAM,
    "etc/systemd/system/db.service": """
[Service]
ExecStartPre=sh -c 'sleep 8; echo db up >>/srv/events'
ExecStart=sleep infinity
ExecStopPost=sh -c 'echo db down >>/srv/events'
""",
    "etc/logrotate.d/site": """
/var/log/supervisor/web.log {
  rotate 1
  nocreate
  postrotate
    kill -USR2 $(cat /var/run/supervisord.pid)
  endscript
}
""",
    "srv/provision": """
set -e
mkdir -p /etc/systemd/system/supervisor.service.d
cat >/etc/systemd/system/supervisor.service.d/site.conf <<END
[Unit]
Wants=db.service
After=db.service
[Service]
ExecStartPre=mkdir -p /run/site
EnvironmentFile=/etc/default/site
NoNewPrivileges=yes
ProtectSystem=full
LimitNOFILE=4321
UMask=0027
END
cat >/etc/supervisor/conf.d/site.conf <<END
[program:store]
command=sh /srv/program 0
priority=1
[program:queue]
command=sh /srv/program 0.3
priority=2
[program:web]
command=sh /srv/program 0.6
directory=/run/site
stdout_logfile=/var/log/supervisor/web.log
[program:manual]
command=sh /srv/program 0.9
autostart=false
priority=1000
END
[ -e /etc/default/site ] || printf 'RELEASE=1\\nEXTRA=yes\\n' >/etc/default/site
systemctl daemon-reload
systemctl enable supervisor 2>/dev/null
service supervisor start
service supervisor restart
until supervisorctl pid >/dev/null; do sleep 0.2; done
supervisorctl reread
supervisorctl update
""",
}
FACTS = """
    systemctl is-active supervisor || true
    supervisorctl status | awk '/RUNNING|STOPPED|FATAL/ {print $1, $2}'
    for pid in $(pgrep -f '^sh /srv/program'); do
      grep -hE 'NoNewPrivs|open files|Umask' /proc/$pid/{status,limits} | xargs
      nsenter -t $pid -m test -w /etc || echo read-only
    done
"""


@pytest.fixture(scope="module")
def layered():
    return True


@pytest.fixture(scope="module")
def servers(cloud):
    plain, moved = servers = [cloud.add_server(f"box{n}", f"10.0.0.{n}") for n in (1, 2)]
    for server in servers:
        for path, text in FILES.items():
            (server.tree / path).parent.mkdir(exist_ok=True)
            (server.tree / path).write_text(text)
    on_both(servers, lambda server: server.check("apt update; apt install supervisor logrotate"))
    on_both(servers, lambda server: server.check(f"bash /srv/provision; {SETTLED}"))
    moved.check("apt install /srv/dist/swarmd_*.deb; swarmd start")
    assert "warning" not in moved.check(MOVE).lower()
    for server in (plain, moved):
        server.check(f"{SETTLED}; : >/srv/events")
    return servers


def on_both(servers, action):
    with ThreadPoolExecutor() as pool:
        return list(pool.map(action, servers))


def boot(cloud, servers):
    for server in servers:
        cloud.power_on(server, wait=False)
    for server in servers:
        server.wait_for_boot()


def compare(servers, script="", *, settles=True):
    """Return the output, the facts and the events, which must be the same on both servers."""

    def run(server):
        output = server.check(script)
        facts = server.check(f"{SETTLED if settles else ':'}; {FACTS}")
        lines = server.check("cat /srv/events; : >/srv/events").splitlines()
        # The programs report their starts in no particular order.
        runs = itertools.groupby(lines, lambda line: line.startswith("start"))
        events = [line for is_start, own in runs for line in (sorted(own) if is_start else own)]
        return output.splitlines(), facts.splitlines(), events

    expected, actual = on_both(servers, run)
    assert actual == expected
    return actual


STOPS = ["stop web", "stop queue", "stop store"]


def starts(variables, names=("queue", "store", "web")):
    return [f"start {name} {variables}".strip() for name in names]


def test_provisioning_runs_twice_more(servers):
    for _ in range(2):
        _, facts, events = compare(servers, "bash /srv/provision")
        assert events == STOPS + starts("1 yes")
        assert facts[:3] == ["active", "manual STOPPED", "queue RUNNING"]
        assert facts.count("read-only") == 3
        assert "Umask: 0027 NoNewPrivs: 1 Max open files 4321 4321 files" in facts


def test_stop_migrate_start(servers):
    script = "supervisorctl stop queue; supervisorctl start manual; service supervisor stop"
    _, facts, events = compare(servers, f"{script}; echo migrate >>/srv/events", settles=False)
    assert (facts, events[-4:]) == (
        ["inactive"],
        ["stop manual", "stop web", "stop store", "migrate"],
    )
    assert servers[1].check("swarmd status --check").startswith("Nothing is running: 4 programs")
    script = "echo RELEASE=2 >/etc/default/site; service supervisor start"
    assert compare(servers, script)[2] == starts("2")


@pytest.mark.parametrize(
    "command", ["systemctl reload supervisor", "kill -HUP $(cat /var/run/supervisord.pid)"]
)
def test_reload_keeps_the_order(servers, command):
    has_started = (
        "until [ $(grep -c start /srv/events) = 3 ]; do [ $SECONDS -lt 60 ]; sleep 1; done"
    )
    assert compare(servers, f"{command}; {has_started}")[2] == STOPS + starts("2")


def test_logrotate(servers):
    script = """
        logrotate --force /etc/logrotate.d/site
        until [ -e /var/log/supervisor/web.log ]; do [ $SECONDS -lt 60 ]; sleep 1; done
        stat -c %a /var/log/supervisor/web.log
        supervisorctl tail web
        supervisorctl signal USR1 web
        until supervisorctl tail web | grep .; do [ $SECONDS -lt 60 ]; sleep 1; done
    """
    output = compare(servers, script)[0]
    assert (output[0], output[-1]) == ("640", "signalled")


def test_changed_unit(servers):
    script = f"""
        printf '[Service]\\nUMask=0077\\nWorkingDirectory=/srv\\nLimitNOFILE=infinity' \\
          >/etc/systemd/system/supervisor.service.d/tuning.conf
        systemctl daemon-reload; systemctl restart supervisor; {SETTLED}
        readlink /proc/$(supervisorctl pid store)/cwd
        grep Umask /proc/$(supervisorctl pid store)/status
        rm /etc/systemd/system/supervisor.service.d/tuning.conf
        systemctl daemon-reload; systemctl restart supervisor
    """
    assert compare(servers, script)[0] == ["/srv", "Umask:\t0077"]


def test_conversion_to_compose_keeps_or_names_the_units_settings(servers):
    output = servers[1].check("swarmctl stack from-supervisor /etc/supervisor/supervisord.conf")
    for text in ("/etc/default/site", "nofile: 4321", "027", "ExecStartPre is not", "After is not"):
        assert text in output
    assert "swarmd.conf" not in output


def test_edit_and_reboot(cloud, servers):
    edit = """
        sed -i s/program:queue/program:mail/ /etc/supervisor/conf.d/site.conf
        echo RELEASE=3 >/etc/default/site
    """
    for server in servers:
        server.check(edit)
        cloud.power_off(server)
    boot(cloud, servers)
    expected = [*STOPS, "db down", "db up", *starts("3", ("mail", "store", "web"))]
    assert compare(servers)[2] == expected


def test_power_cut(cloud, servers):
    for server in servers:
        server.check("echo RELEASE=4 >/etc/default/site")
        cloud.cut_power(server)
    boot(cloud, servers)
    assert compare(servers)[2] == ["db up", *starts("4", ("mail", "store", "web"))]
    servers[1].check("swarmd status --check")


def test_disabled_unit_starts_nothing_at_boot(cloud, servers):
    for server in servers:
        server.check("systemctl disable supervisor")
        cloud.power_off(server)
    boot(cloud, servers)
    servers[1].wait("swarmd status --check | grep 'Nothing is running'", 60)
    assert compare(servers, settles=False)[1] == ["inactive"]
    assert len(compare(servers, "systemctl enable --now supervisor 2>/dev/null")[2]) == 4


def test_reinstallation_of_supervisor(servers):
    _, facts, events = compare(servers, "apt reinstall supervisor &>/dev/null")
    assert (facts[0], len(events)) == ("active", 6)
    servers[1].check("grep -q supervisor-endpoint /proc/$(supervisorctl pid)/cmdline")


def test_removal_of_swarmd(servers):
    plain, moved = servers
    plain.check("systemctl restart supervisor")
    assert "supervisor.service runs the programs of" in moved.check("swarmd stop; apt purge swarmd")
    _, facts, events = compare(
        servers, "systemctl is-enabled supervisor; ls /etc/systemd/system/su*.d"
    )
    assert (facts[0], len(events)) == ("active", 6)
