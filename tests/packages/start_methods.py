"""Redis and gunicorn run once on Debian 13, however the packaged node starts and stops."""

import json

import pytest

pytestmark = pytest.mark.timeout(1200)
STACK = """
services:
  redis:
    image: host
    command: redis-server --dir /srv/shop
  web:
    image: host
    command: gunicorn --bind 127.0.0.1:8000 wsgiref.simple_server:demo_app
    depends_on: [redis]
"""
# Each copy of a program has its own process group.
WATCH = """
while sleep 0.05; do
  ps -C redis-server,gunicorn -o stat=,pgid=,comm= | awk '!/^Z/ {print $2, $3}' | sort -u |
    cut -d' ' -f2 | sort | uniq -d >>/srv/doubled
done
"""
WATCH_UNIT = "[Service]\nExecStart=sh /srv/watch\n[Install]\nWantedBy=multi-user.target\n"
SECTION = "/etc/supervisor/conf.d/swarmd.conf"
OUTAGES = "/var/lib/swarmd/worker/outages-v1.json"
DELAY = "[Unit]\nAfter=network-online.target\n[Service]\nExecStartPre=sleep {}\n"
# The seconds by which the unit and supervisor.service are late, so that the race has each outcome.
BOOT_DELAYS = [*[(0, 0)] * 3, (0, 0.1), (0, 0.2), (0, 0.4), (0, 0.8), (0, 5), (0.2, 0), (5, 0)]
RUN = "setsid -f swarmd run </dev/null >>/srv/run.log 2>&1"
CTRL_C = "kill -INT $(cat /var/lib/swarmd/swarmd.lock); flock /var/lib/swarmd/swarmd.lock true"
KILL_NODE = "kill -9 $(cat /var/lib/swarmd/swarmd.lock)"
KILL_SUPERVISORD = "kill -9 $(ps -C redis-server -o ppid=)"


@pytest.fixture(scope="module")
def layered():
    return True


def working_pids(server):
    server.wait("swarmd status --check shop && redis-cli ping && curl -fs 127.0.0.1:8000")
    server.wait("swarmd exec shop_redis -- true")  # The agent controls the process.
    pids = server.check("ps -C redis-server,gunicorn -o pid=").split()
    assert len(pids) == 3, "Redis, and gunicorn with one worker"
    assert (server.tree / "srv/doubled").read_text() == ""
    return pids


def kill_and_wait(server, command, pids):
    server.check(command)
    server.wait(f"! ps -p {','.join(pids)}")
    return working_pids(server)


def test_programs_never_run_twice(cloud):
    server = cloud.add_server("box", "10.0.0.1")
    server.check("apt update; apt install redis-server gunicorn /srv/dist/swarmd_*.deb")
    server.check("systemctl disable --now redis-server; mkdir /srv/shop")
    (server.tree / "srv/shop/stack.yml").write_text(STACK)
    (server.tree / "srv/watch").write_text(WATCH)
    server.check(f"systemd-run sh /srv/watch; {RUN}")
    server.wait("swarmd status")
    assert "runs outside swarmd.service" in server.run("systemctl enable swarmd; swarmd doctor")[1]
    server.check("cd /srv/shop; swarmd deploy stack.yml")
    pids = working_pids(server)
    for step in (f"{CTRL_C}; swarmd start", "swarmd stop; systemctl start swarmd", KILL_NODE):
        server.check(step)
        assert working_pids(server) == pids, step
    assert server.check("ps -o unit= $(ps -C redis-server -o ppid=)").strip() == "swarmd.service"

    pids = kill_and_wait(server, KILL_SUPERVISORD, pids)  # The unit's supervisord takes over.
    for step in (f"swarmd stop; {RUN}", f"{KILL_NODE}; swarmd start"):
        server.check(step)
        assert working_pids(server) == pids, step
    pids = kill_and_wait(server, KILL_SUPERVISORD, pids)
    kill_and_wait(server, f"systemctl stop swarmd; {RUN}", pids)
    server.check(f"{CTRL_C}; systemctl start swarmd; systemctl stop swarmd")
    assert server.run("ps -C redis-server,gunicorn")[0] == 1


def reboot(cloud, server):
    server.run("reboot")
    cloud.finish_reboot(server)


def winner(server):
    """Wait until the programs work and the loser has given up, and return the node's unit."""
    working_pids(server)
    server.wait("systemctl is-failed swarmd || supervisorctl status swarmd | grep EXITED")
    working_pids(server)
    return server.check("ps -o unit= $(cat /var/lib/swarmd/swarmd.lock)")


def test_node_leaves_a_hardened_supervisord(cloud):
    server = cloud.add_server("hardened", "10.0.0.3")
    server.check("apt update; apt install supervisor /srv/dist/swarmd_*.deb")
    drop_in = server.tree / "etc/systemd/system/supervisor.service.d/hardening.conf"
    drop_in.parent.mkdir()
    drop_in.write_text("[Service]\nNoNewPrivileges=yes\n")
    server.check("systemctl daemon-reload; systemctl restart supervisor; swarmd start")
    server.check("swarmd deploy /etc/supervisor/supervisord.conf")
    advice = "swarmd rollback --to supervisord supervisor"
    assert f"`{advice}`" in server.check("swarmd supervisord-config")
    server.check(f"{advice}; systemctl disable swarmd; swarmd stop --tasks")
    assert "warning" not in server.check(f"swarmd supervisord-config >{SECTION}")
    server.check("supervisorctl update; swarmd start; swarmd start bot -- sleep 7000")
    privileges = "grep NoNewPrivs /proc/$(pgrep -x sleep)/status | cut -f2"
    assert server.check(privileges) == "1"

    drop_in.write_text("[Service]\nProtectKernelTunables=yes\nCapabilityBoundingSet=CAP_KILL\n")
    server.check("systemctl daemon-reload")
    for command in ("supervisord-config", "doctor"):
        output = " ".join(server.run(f"swarmd {command}")[1].split())
        assert "has ProtectKernelTunables=, CapabilityBoundingSet=," in output

    server.check(f"swarmd stop --tasks; rm {SECTION}; supervisorctl update")
    server.check("systemctl enable --now swarmd")
    server.wait("swarmd status --check bot", 60)
    assert server.check(privileges) == "0"
    assert server.check("ps -o unit= $(pgrep -x sleep)") == "swarmd.service"


def test_programs_return_with_two_supervisors(cloud):
    server = cloud.add_server("both", "10.0.0.2")
    server.check("apt update; apt install supervisor redis-server gunicorn /srv/dist/swarmd_*.deb")
    server.check("systemctl disable --now redis-server; mkdir /srv/shop")
    (server.tree / "srv/shop/stack.yml").write_text(STACK)
    (server.tree / "srv/watch").write_text(WATCH)
    (server.tree / "etc/systemd/system/watch.service").write_text(WATCH_UNIT)
    server.check("systemctl enable --now watch swarmd; cd /srv/shop; swarmd deploy stack.yml")
    server.check(f"swarmd stop; swarmd supervisord-config >{SECTION}; supervisorctl update")
    working_pids(server)
    assert f"delete [program:swarmd] in {SECTION}" in server.run("swarmd doctor")[1]

    winners = []
    for boot, delays in enumerate(BOOT_DELAYS, 1):
        for unit, seconds in zip(("swarmd", "supervisor"), delays, strict=True):
            drop_in = server.tree / f"etc/systemd/system/{unit}.service.d/delay.conf"
            drop_in.parent.mkdir(exist_ok=True)
            drop_in.write_text(DELAY.format(seconds))
        server.check("redis-cli incr boots")
        reboot(cloud, server)
        winners.append(winner(server))
        assert server.check("redis-cli get boots") == str(boot), "Redis saves at a clean stop"
    assert set(winners) == {"swarmd.service", "supervisor.service"}
    assert json.loads(server.check(f"cat {OUTAGES}"))["outages"] == []

    # The unit takes in the supervisord that has the programs, and stops after the node has left.
    assert winners[-1] == "supervisor.service"
    server.check("swarmd stop; systemctl start swarmd; swarmd stop; supervisorctl start swarmd")
    pids, node = working_pids(server), server.check("cat /var/lib/swarmd/swarmd.lock")
    kill_and_wait(server, "redis-cli set key saved; systemctl disable --now swarmd", pids)
    assert server.check("redis-cli get key; cat /var/lib/swarmd/swarmd.lock") == f"saved\n{node}"
    assert "supervisor.service is enabled" in server.run("swarmd doctor")[1]
    assert "no enabled unit" in server.run("systemctl disable supervisor; swarmd doctor")[1]
    assert f"delete [program:swarmd] in {SECTION}" in server.check("apt remove swarmd")
