"""Debian 13's Puppet purges swarmd's drop-in, and other files are deleted or edited.

The tests share one server and run in order.
"""

import json
import re

import pytest

from tests.packages.supervisor_site import MOVE, PROGRAM, SETTLED

pytestmark = [pytest.mark.timeout(1800), pytest.mark.usefixtures("stop_after_a_failure")]
MANIFEST = """
systemd::dropin_file { 'site.conf':
  unit    => 'supervisor.service',
  content => "[Service]\\nEnvironment=RELEASE=1\\nRuntimeDirectory=site\\n",
}
"""
PUPPET = "puppet apply /srv/site.pp; systemctl daemon-reload"
DROP_IN = "/etc/systemd/system/supervisor.service.d/swarmd.conf"
NEEDRESTART = "/etc/needrestart/conf.d/swarmd-supervisor.service.conf"
PIDS = "pgrep -f '^sh /srv/program' || true"


@pytest.fixture(scope="module")
def layered():
    return True


@pytest.fixture(scope="module")
def server(cloud):
    server = cloud.add_server("box", "10.0.0.1")
    server.check("""
        apt update; apt install supervisor /srv/dist/swarmd_*.deb
        apt install --no-install-recommends puppet-agent puppet-module-camptocamp-systemd
    """)
    (server.tree / "srv/site.pp").write_text(MANIFEST)
    (server.tree / "srv/program").write_text(PROGRAM)
    section = "[program:web]\ncommand=sh /srv/program 0\n"
    (server.tree / "etc/supervisor/conf.d/site.conf").write_text(section)
    server.check(f"{PUPPET}; systemctl restart supervisor; {SETTLED}; swarmd start; {MOVE}")
    return server


@pytest.fixture
def servers(server):
    return [server]


def runner(server):
    """Return what runs the program, which must have one process."""
    (pid,) = server.check(f"{SETTLED}; {PIDS}").split()
    return re.search(r"(\w+)\.service", server.check(f"cat /proc/{pid}/cgroup"))[1]


def follow_status(server):
    status, output = server.run("swarmd status --check")
    assert (status, DROP_IN in output, "No problems" in output) == (4, True, False), output
    server.check(re.search(r"`(.*?)`", " ".join(output.split()))[1])
    assert runner(server) == "swarmd"
    assert server.check("swarmd status --check").startswith("No problems")
    assert server.check(f"systemctl stop supervisor; {PIDS}") == ""
    server.check("systemctl start supervisor")


def findings(server):
    rows = json.loads(server.run("swarmd doctor --json")[1])
    return [row for row in rows if row["check"] in ("files", "boot") and row["fix"]]


def test_purge_is_repaired_without_a_restart(server):
    pids = server.check(f"{PUPPET} >/dev/null; {PIDS}").split()[-1]
    (finding,) = findings(server)
    assert (finding["severity"], DROP_IN in finding["message"]) == ("error", True)
    assert "Would restore" in server.check(f"{MOVE.strip()} --dry-run; test ! -e {DROP_IN}")
    assert server.check(f"{MOVE.strip()} >/dev/null 2>&1; {PIDS}") == pids
    server.check(PUPPET)
    follow_status(server)


def test_no_command_succeeds_while_supervisord_runs_the_programs(server):
    server.check(f"{PUPPET}; systemctl restart supervisor")
    assert runner(server) == "supervisor"
    server.wait("swarmctl status | grep 'has lost'", 60)
    for verb in ("start", "restart", "stop"):
        for name in ("supervisor", "web", "all"):
            status, output = server.run(f"swarmd {verb} {name}")
            assert (status, DROP_IN in output) == (1, True), output
    assert runner(server) == "supervisor"
    follow_status(server)


def test_repair_keeps_the_variables_and_states_that_supervisord_had(server):
    sections = "".join(
        f"[program:{name}]\ncommand=busybox sleep {number}d\nautostart={autostart}\n"
        for number, (name, autostart) in enumerate([("a", True), ("b", True), ("c", False)], 1)
    )
    (file := server.tree / "etc/supervisor/conf.d/more.conf").write_text(sections)
    server.check(f"""
        supervisorctl update; {SETTLED}; supervisorctl stop b
        sed -i 's/RELEASE=1/RELEASE=2/' /srv/site.pp; {PUPPET}; systemctl restart supervisor
        {SETTLED}; supervisorctl stop a; supervisorctl start c; : >/srv/events
        {MOVE}
    """)
    assert (runner(server), server.check("cat /srv/events")) == ("swarmd", "stop web\nstart web 2")
    assert sorted(server.check("pgrep -a busybox | grep -o '.d$'").split()) == ["2d", "3d"]
    file.unlink()
    server.check("supervisorctl update")


def test_repair_of_a_stopped_unit_starts_nothing(server):
    server.check(f"""
        sed -i s,/var/run/supervisord.pid,/run/site/pid, /etc/supervisor/supervisord.conf
        systemctl restart supervisor; {MOVE}
        systemctl stop supervisor; {PUPPET}; test ! -e /run/site; {MOVE}
    """)
    assert server.check(f"test -e {DROP_IN}; {PIDS}; systemctl start supervisor") == ""
    assert runner(server) == "swarmd"


def test_purge_before_a_reboot(cloud, server):
    server.check(PUPPET)
    cloud.power_off(server)
    cloud.power_on(server)
    server.wait("swarmd status | grep 'has lost'", 60)
    assert runner(server) == "supervisor"
    follow_status(server)


def test_purge_of_a_stopped_stack(server):
    server.check("swarmd stop supervisor")
    server.wait("[ $(systemctl is-active supervisor) = inactive ]", 60)
    server.check(PUPPET)
    assert server.run("swarmd start supervisor")[0] == 1
    assert server.check(f"{PIDS}; systemctl start supervisor") == ""
    follow_status(server)


def test_edits_are_neither_reported_nor_overwritten(server):
    server.check(f"echo Nice=1 >>{DROP_IN}; : >{NEEDRESTART}; systemctl daemon-reload; {MOVE}")
    assert server.check(f"tail -n 1 {DROP_IN}; cat {NEEDRESTART}") == "Nice=1"
    assert findings(server) == []


@pytest.mark.parametrize(
    "path",
    [NEEDRESTART, "/etc/needrestart/conf.d/swarmd.conf", "/usr/lib/systemd/system/swarmd.service"],
)
def test_doctor_names_the_command_that_restores_a_file(server, path):
    pids = server.check(f"rm {path}; systemctl daemon-reload; {PIDS}")
    (finding,) = findings(server)
    assert finding["message"].startswith(f"{path} is missing")
    server.check("cd /srv/dist; " + re.search(r"`(.*?)`", finding["fix"])[1])
    assert (findings(server), server.check(PIDS)) == ([], pids)


@pytest.mark.parametrize("command", ["rollback --to supervisord", "rm"])
def test_supervisord_can_keep_the_programs(server, command):
    server.check(f"{MOVE}\n{PUPPET}; systemctl restart supervisor; {SETTLED}")
    pids = server.check(PIDS)
    server.check(f"swarmd {command} supervisor; swarmd status --check")
    assert (server.check(PIDS), runner(server), findings(server)) == (pids, "supervisor", [])
