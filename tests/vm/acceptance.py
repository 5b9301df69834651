"""Take Redis and a web server through crashes, upgrades, reboots, a full disk and a power cut.

The tests share one guest and run in order. The file name keeps them out of the default test run.
"""

import json

import pytest

from swarmd import __version__
from tests.vm.workload import PREVIOUS_VERSION, WEB_REQUEST


def test_install_previous_release(guest, workload):
    assert guest.check("stat -fc %T /sys/fs/cgroup") == "cgroup2fs"
    workload.deploy_on_previous_release()
    workload.assert_intact()


def test_upgrade_keeps_processes(guest, workload):
    workload.record_change("before-upgrade")
    guest.check("PIP_COMPILE=false /srv/current/deploy/install")
    workload.restart_node(__version__)


def test_rollback_keeps_processes(guest, workload):
    workload.record_change("before-rollback")
    guest.check("/srv/current/deploy/install --back")
    workload.restart_node(PREVIOUS_VERSION)


def test_second_upgrade_keeps_processes(guest, workload):
    workload.record_change("before-second-upgrade")
    guest.check("/srv/current/deploy/install --back")
    workload.restart_node(__version__)


@pytest.mark.parametrize("plugin", ["previous", "current"])
def test_reboot(guest, workload, plugin):
    """Supervisord keeps the previous release's plugin until the first reboot."""
    workload.record_change(f"before-reboot-with-{plugin}-plugin")
    guest.reboot()
    workload.assert_intact()


@pytest.mark.parametrize("service", ["redis", "web"])
def test_crash(guest, workload, service):
    workload.record_change(f"before-{service}-crash")
    before = workload.pids()
    guest.check(f"kill -KILL {before[service]}")
    workload.assert_intact()
    assert [name for name, pid in workload.pids().items() if pid != before[name]] == [service]


def test_oom_kill(guest, workload):
    workload.record_change("before-oom-kill")
    guest.run("""redis-cli eval 'return #string.rep(string.rep("x", 1e6), 200)' 0""")
    guest.wait("swarmctl service ps --no-trunc redis | grep 'memory limit'")
    workload.assert_intact()


def test_port_conflict_is_reported_in_the_journal(guest, workload):
    guest.check("systemctl stop swarmd; systemd-run --unit=blocker busybox httpd -f -p 4242")
    assert guest.run("timeout 60 systemctl start swarmd")[0] == 0
    guest.wait("journalctl -b -u swarmd | grep 'cannot listen on 127.0.0.1:4242'")
    guest.check("systemctl stop blocker; swarmd stop")
    guest.check("swarmd start --listen-remote-api 127.0.0.1:2377")
    workload.assert_intact()


def test_power_cut(guest, workload):
    workload.record_change("before-power-cut")
    guest.power_off()
    guest.power_on()
    workload.assert_intact()
    guest.check("swarmd store check")


def test_boot_with_a_full_disk(guest, workload):
    """Redis cannot append to its log on a full disk, so only the web server is crashed."""
    workload.record_change("before-full-disk")
    fill = "fallocate -l $(df -B1 --output=avail / | tail -1) /ballast; cat /dev/zero >>/ballast"
    guest.check(f"""
        cat >/etc/systemd/system/fill.service <<'END'
[Unit]
Before=swarmd.service swarmd-resume.service
[Service]
Type=oneshot
ExecStart=-/bin/sh /fill.sh
[Install]
WantedBy=multi-user.target
END
        echo '{fill}' >/fill.sh
        systemctl enable fill
    """)
    guest.reboot()
    guest.wait(f"systemctl is-active swarmd && redis-cli -e ping && {WEB_REQUEST}")
    guest.wait("swarmd status | grep -E 'degraded.*(No space left|disk is full)'")
    crashed = workload.pids()["web"]
    guest.check(f"kill -KILL {crashed}")
    workload.assert_intact()
    assert workload.pids()["web"] != crashed
    guest.check("rm /ballast; systemctl disable fill")
    guest.wait("swarmd status")
    workload.record_change("after-full-disk")
    workload.assert_intact()


def test_start_options_survive_a_boot(guest):
    listeners = guest.check("ss -Hltn")
    assert "127.0.0.1:2377" in listeners
    assert ":4242" not in listeners


def test_doctor_reports_only_the_missing_time_server(guest):
    findings = json.loads(guest.check("swarmd doctor --json"))
    assert [finding["check"] for finding in findings if finding["fix"]] == ["clock"]


def test_installer_leaves_debians_etcd_service_off(guest):
    assert guest.run("systemctl is-active etcd")[1] == "inactive"


def test_tasks_do_not_inherit_the_oom_score_of_the_unit(guest, workload):
    assert guest.check(f"cat /proc/{workload.pids()['redis']}/oom_score_adj") == "0"


def test_virtual_ip_and_isolation_work_in_the_cgroup_of_the_unit(guest):
    guest.check("""
        swarmctl network create front
        swarmctl network create back
        swarmctl service create --name api --network back host busybox httpd -f -p 81 -h /srv/www
        swarmctl service create --name peer --network back host \
          sh -c 'until busybox wget -O /run/peer http://api:81/; do sleep 1; done; sleep 1d'
        swarmctl service create --name outsider --network front host \
          sh -c 'timeout 5 busybox wget -O- http://127.0.0.1:81/; echo $? >/run/outsider; sleep 1d'
    """)
    guest.wait("grep hello /run/peer && test -s /run/outsider", seconds=60)
    assert guest.check("cat /run/outsider") != "0"
    guest.check("swarmctl service rm api peer outsider")
    guest.wait("! pgrep -f 'httpd -f -p 8[1]'")  # The next test counts the web servers.


def test_systemctl_starts_a_node_that_swarmd_stopped(guest, workload):
    pids = workload.pids()
    guest.check("swarmd stop; systemctl start swarmd; swarmd status")
    assert workload.pids() == pids


def test_grace_period_extends_the_stop_timeout(guest):
    guest.check(r"""
        mkdir -p /run/systemd/system/swarmd.service.d
        printf '[Service]\nTimeoutStopSec=8\n' >/run/systemd/system/swarmd.service.d/short.conf
        systemctl daemon-reload
        swarmctl service create --name slow --stop-grace-period 5m host \
          sh -c 'trap "sleep 14; touch /run/graceful; exit" TERM; sleep 1d & wait'
        systemctl stop swarmd
        test -e /run/graceful
    """)
    assert guest.run("systemctl is-active swarmd")[1] == "inactive"


def test_force_new_cluster(guest, workload):
    guest.check("swarmd start --force-new-cluster; swarmctl service rm slow")
    workload.assert_intact()


def test_join_and_leave(guest):
    hostnames = guest.check("""
        swarmd start --state-dir /srv/other --hostname other --networks off \
          --listen-control-api /srv/other.sock --listen-remote-api 127.0.0.1:5000
        token=$(SWARM_SOCKET=/srv/other.sock swarmctl cluster join-token -q worker)
        swarmd join --force --label a=b --join-addr 127.0.0.1:5000 --join-token "$token"
        systemctl is-active swarmd
        SWARM_SOCKET=/srv/other.sock swarmctl node ls --format '{{.Hostname}}'
    """).splitlines()[-2:]
    assert sorted(hostnames) == ["guest", "other"]
    guest.check("swarmd leave")
    assert guest.run("systemctl is-active swarmd")[1] == "inactive"
