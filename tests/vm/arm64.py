"""Install the arm64 package on an arm64 guest, and use the system calls that may differ there.

The tests share one guest and run in order. The file name keeps them out of the default test run.
"""

import json

import pytest

from tests.vm.architectures import ARM64
from tests.vm.probe import PROBE, answers
from tests.vm.workload import install_package

# The client has its own network namespace, so its requests arrive like those of another host.
CREATE_CLIENT = """
    ip netns add client
    ip link add uplink type veth peer name eth0 netns client
    ip address add 198.51.100.1/24 dev uplink
    ip link set uplink up
    ip -n client address add 198.51.100.2/24 dev eth0
    ip -n client link set eth0 up
"""
REQUESTS = (
    "timeout 10 busybox wget -qO- http://127.0.0.1:8080/",
    "timeout 10 ip netns exec client busybox wget -qO- http://198.51.100.1:8080/",
)
WEB_PID = "pgrep -of '^busybox httpd .* /srv/www'"
# Without a sandbox, every user can write to these.
SANDBOX_ACCESS = {"/opt/open": "rw", "/etc/open": "r-", "/home/open": "--", "/tmp/open": "--"}
CLONE_PARENT = 0x8000


@pytest.fixture(scope="module")
def architecture():
    return ARM64


def assert_port_is_published(guest):
    for request in REQUESTS:
        guest.wait(f'[ "$({request})" = hello ]')


def assert_sandbox_confines(guest):
    guest.wait("grep -q directories /opt/open/probed")
    guest.wait("swarmctl exec boxed true")
    probe = f"sh {PROBE} {' '.join(SANDBOX_ACCESS)}"
    assert {answers(guest.check(probe))[path] for path in SANDBOX_ACCESS} == {"rw"}
    for command in ("cat /opt/open/probed", f"swarmctl exec boxed {probe}"):
        found = answers(guest.check(command))
        assert {path: found[path] for path in SANDBOX_ACCESS} == SANDBOX_ACCESS
        assert found["NoNewPrivs:"] == "1"
    pid = guest.check("pgrep -u daemon -x sleep")
    assert guest.check(f"grep NSpid /proc/{pid}/status").split() == ["NSpid:", pid, "2"]


def test_package_installs_and_starts(guest, tmp_path):
    assert guest.check("uname -m") == "aarch64"
    install_package(guest, tmp_path)
    guest.check("systemctl enable --now swarmd; swarmd status")


def test_published_port(guest):
    guest.check(CREATE_CLIENT)
    guest.check("""
        mkdir /srv/www
        echo hello >/srv/www/index.html
        swarmctl service create --name web --auto-port --publish 8080:80 \
          host sh -c 'exec busybox httpd -f -p $PORT -h /srv/www'
    """)
    assert_port_is_published(guest)


def test_crashed_program_is_restarted(guest):
    crashed = guest.check(WEB_PID)
    guest.check(f"kill -KILL {crashed}")
    guest.wait(f"[ ! -e /proc/{crashed} ] && {WEB_PID}")
    assert_port_is_published(guest)


def test_sandbox(guest):
    paths = " ".join(SANDBOX_ACCESS)
    guest.check(f"""
        install -d -m 777 {paths}
        swarmctl service create --name boxed --sandbox --user daemon --writable-path /opt/open \
          host sh -c 'sh {PROBE} {paths} >/opt/open/probed; exec sleep 1d'
    """)
    assert_sandbox_confines(guest)


def test_landlock_denies_what_a_read_only_mount_allows(guest):
    """A process can write to a named pipe on a read-only mount."""
    write = "sh -c 'true 3<>/etc/open/pipe'"
    guest.check(f"mkfifo -m 666 /etc/open/pipe; runuser -u daemon -- {write}")
    status, output = guest.run(f"swarmctl exec boxed {write}")
    assert status != 0
    assert "Permission denied" in output


def test_zygote_clones_children_of_supervisord(guest):
    """Without a zygote, supervisord forks the tasks itself, so only a trace shows that it works."""
    guest.check(f"""
        cd /sys/kernel/tracing/events/task/task_newtask
        echo 'clone_flags & {CLONE_PARENT}' >filter
        echo 1 >enable
        swarmctl service create --name many --replicas 20 host sleep 2d
        echo 0 >enable
    """)
    cloned = guest.check(r"grep -oP ' pid=\K\d+' /sys/kernel/tracing/trace || true").split()
    tasks = guest.check("pgrep -P $(systemctl show -P MainPID swarmd) -fx 'sleep 2d'").split()
    assert len(tasks) == 20
    assert set(cloned) & set(tasks)
    guest.check("swarmctl service rm many")
    guest.wait("! pgrep -fx 'sleep 2d'")


def test_log_file_is_opened_with_the_groups_of_the_user(guest):
    """Behind a user's link, root calls setgroups by its number, which depends on the processor."""
    guest.check("""
        useradd --groups staff app
        install -d -m 750 -g staff /srv/staff
        install -d -o app /srv/staff/app /srv/staff/app/release
        runuser -u app -- ln -s release /srv/staff/app/current
        swarmctl service create --name logger --user app --log-driver file \
          --log-opt path=/srv/staff/app/current/log host sh -c 'echo started; exec sleep 3d'
    """)
    guest.wait("grep started /srv/staff/app/release/log")


def test_reboot(guest):
    guest.check("rm /opt/open/probed")
    guest.reboot()
    guest.check(CREATE_CLIENT)
    assert_port_is_published(guest)
    guest.check("install -d -m 777 /tmp/open")  # A boot empties /tmp.
    assert_sandbox_confines(guest)
    guest.wait("systemctl is-active swarmd && swarmd status --check")


def test_doctor_reports_only_the_missing_time_server(guest):
    findings = json.loads(guest.check("swarmd doctor --json"))
    assert [finding["check"] for finding in findings if finding["fix"]] == ["clock"]
