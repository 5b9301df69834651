"""Compare converted units with systemd itself, and run a sandbox under swarmd's own unit.

The tests share one guest and run in order. The file name keeps them out of the default test run.
"""

import shlex

import pytest

from tests.vm.probe import PROBE, answers

USERS = ("root", "daemon")
# Everyone may write to these and to a file in each, so only a protection can deny access.
DIRECTORIES = (
    *("/usr/p", "/boot/p", "/etc/p", "/var/lib/p", "/run/p", "/tmp/p", "/var/tmp/p", "/dev/shm/p"),
    *("/home/p", "/home/q", "/root/p", "/run/user/p"),
    *("/opt/a", "/opt/a/b", "/opt/a/b/c", "/opt/a/mount", "/opt/x y", "/opt/x,y"),
)
PATHS = (
    *DIRECTORIES,
    *(f"{directory}/file" for directory in DIRECTORIES),
    *("/", "/home", "/tmp", "/var/tmp", "/dev", "/dev/null", "/dev/urandom", "/dev/vdb"),
    *("/proc/sys/kernel/domainname", "/proc/kallsyms", "/proc/self/comm"),
    *("/sys/kernel/mm/ksm/run", "/sys/fs/cgroup/cgroup.max.depth"),
)
OWN_DIRECTORIES = ("/run/%N", "/var/lib/%N", "/var/lib/%N/a", "/var/log/%N", "/var/cache/%N")
CASES = {
    "none": "",
    "system": "ProtectSystem=yes\nProtectHome=read-only",
    "full": "ProtectSystem=full\nReadWritePaths=/usr/p /etc",
    "strict": "ProtectSystem=strict\nReadWritePaths=/opt/a -/missing /var/run/p /etc/p/file",
    "home": "ProtectHome=yes\nReadWritePaths=/home/p\nReadOnlyPaths=/root/p",
    "home-tmpfs": "ProtectHome=tmpfs\nBindPaths=/home/p\nBindReadOnlyPaths=-/root/p\n"
    "ReadWritePaths=-/home/q",
    "tmp": "PrivateTmp=yes\nProtectSystem=strict\nReadWritePaths=/tmp -/tmp/p\n"
    "BindPaths=/var/tmp/p",
    "devices": "PrivateDevices=yes\nReadOnlyPaths=-/dev/vdb /dev/shm/p",
    "kernel": "ProtectKernelTunables=yes",
    "cgroups": "ProtectControlGroups=yes",
    "nested": "ReadOnlyPaths=/opt/a /opt/a/b/c\nReadWritePaths=/opt/a/b\n"
    "InaccessiblePaths=/etc/p/file /var/lib/p -/missing",
    "root": "ReadOnlyPaths=/\nReadWritePaths=/var /run",
    "syntax": "ReadOnlyPaths=/etc\nReadOnlyDirectories=\nReadOnlyDirectories=/opt/x,y -+%t/p/\n"
    "InaccessibleDirectories=/opt/x\\ y '/opt/a/b'",
    "directories": "ProtectSystem=strict\nRuntimeDirectory=%N\nStateDirectory=%N/a\n"
    "LogsDirectory=%N\nCacheDirectory=%N\nCacheDirectoryMode=0500\nConfigurationDirectory=p",
    "below-bind": "BindReadOnlyPaths=/opt/a:/opt/a/b\nReadWritePaths=/opt/a/b/file\n"
    "BindPaths=/usr/p:/etc/p\nInaccessiblePaths=/etc/p/file",
    "mounts": "TemporaryFileSystem=/var/lib:ro /etc/p /usr/p:mode=1777\nStateDirectory=%N\n"
    "BindReadOnlyPaths=/opt/a:/var/lib/p\nBindPaths=/run/p /boot/p\nReadOnlyPaths=/run/p",
}
# systemd 252 leaves these writable, contrary to its manual: the mounts of ProtectHome=tmpfs, and
# /run if ProtectSystem=strict is combined with ProtectKernelTunables= or ProtectProc=.
STRICTER = {"home-tmpfs": {"/home": "r-"}, "redis-server": {"./run/p": "r-", "./run/p/file": "r-"}}
# Each unit, its program, and a request that it must answer.
PACKAGES = {
    "redis-server": ("redis-server", "redis-cli -e save"),
    "memcached": ("memcached", "echo version | busybox nc 127.0.0.1 11211 | grep VERSION"),
    "nginx": ("nginx", "busybox wget -qO- http://127.0.0.1/"),
    "postgresql@15-main": ("postgres", "runuser -u postgres -- psql -c checkpoint"),
}


@pytest.fixture(scope="module", autouse=True)
def installation(guest):
    guest.check(f"""
        PIP_COMPILE=false /srv/current/deploy/install
        systemctl enable --now swarmd
        DEBIAN_FRONTEND=noninteractive apt-get install -qq --no-install-recommends \
          redis-server memcached nginx-light postgresql
        chmod 755 /root
        mount --mkdir -t tmpfs none /opt/a/mount
        for directory in {shlex.join(DIRECTORIES)}; do
          install -d -m 777 "$directory"
          install -m 666 /etc/hostname "$directory/file"
        done
    """)


@pytest.fixture(scope="module")
def probes(guest):
    """Run every case as a unit (output in /srv/expected) and converted (output in /srv/out)."""
    units = []
    for case, directives in CASES.items():
        for user in USERS:
            units.append(f"probe-{case}-{user}.service")
            text = (
                f"[Service]\nType=oneshot\nUser={user}\nStandardOutput=append:/srv/out/%N\n"
                f"ExecStart=/bin/sh {PROBE} {shlex.join(PATHS + OWN_DIRECTORIES)}\n{directives}"
            )
            guest.check(f"echo {shlex.quote(text)} >/etc/systemd/system/{units[-1]}")
    guest.check(f"""
        mkdir /srv/out
        systemctl daemon-reload
        systemctl start {shlex.join(units)}
        mv /srv/out /srv/expected
        mkdir /srv/out
        rm -r /var/lib/probe-* /var/log/probe-* /var/cache/probe-*
        swarmctl stack from-systemd {shlex.join(units)} >/srv/probes.yml
        swarmctl stack deploy --detach -c /srv/probes.yml probes
    """)
    finished = "swarmctl stack ps probes | grep -ciE ' (complete|failed|rejected) '"
    guest.wait(f"sleep 5; [ $({finished}) -ge {len(units)} ]")


@pytest.mark.usefixtures("probes")
@pytest.mark.parametrize("user", USERS)
@pytest.mark.parametrize("case", CASES)
def test_probe_gets_the_same_answers(guest, case, user):
    expected = answers(guest.check(f"cat /srv/expected/probe-{case}-{user}"))
    unprotected = answers(guest.check(f"cat /srv/expected/probe-none-{user}"))
    assert {unprotected[path] for path in DIRECTORIES} == {"rw"}
    if user == "root" and case != "none":
        assert any(expected[path] != unprotected[path] for path in PATHS)
    found = answers(guest.check(f"cat /srv/out/probe-{case}-{user}"))
    assert found == expected | STRICTER.get(case, {})


@pytest.mark.parametrize("unit", PACKAGES)
def test_debian_unit_runs_with_its_protections(guest, unit):
    program, request = PACKAGES[unit]

    def protections():
        guest.wait(request, seconds=90)
        output = guest.check(f"""
            pid=$(pgrep -ox {program})
            cd /proc/$pid/root
            sh {PROBE} {shlex.join(f".{path}" for path in PATHS)} var/lib/redis etc/redis
            grep -E '^(Uid|Gid|Umask|CapEff|CapBnd|NoNewPrivs)' /proc/$pid/status
            echo oom_score_adj $(cat /proc/$pid/oom_score_adj)
        """)
        return answers(output)

    guest.check(f"systemctl restart {unit}")
    expected = protections()
    guest.check(f"""
        systemctl stop {unit}
        swarmctl stack from-systemd {unit}.service >/srv/{program}.yml
        swarmctl stack deploy --detach -c /srv/{program}.yml {program}
    """)
    assert protections() == expected | STRICTER.get(unit, {})
    guest.check(f"swarmctl stack rm {program}")
    guest.wait(f"! pgrep -x {program}", seconds=30)


def assert_sandbox_works(guest):
    guest.check("rm -f /opt/a/checked; busybox wget -qO- http://127.0.0.1:8000/file")
    guest.wait("grep -q directories /opt/a/checked", seconds=60)
    expected = {"/opt/a": "rw", "/etc/p": "r-", "/home/p": "--", "/tmp/p": "--", "/tmp": "rw"}
    for command in ("cat /opt/a/checked", f"swarmctl exec boxed sh {PROBE} {' '.join(expected)}"):
        found = answers(guest.check(command))
        assert {path: found[path] for path in expected} == expected
        assert found["NoNewPrivs:"] == "1"


def test_sandbox_confines_health_checks_and_exec(guest):
    check = f"cd /opt/a; sh {PROBE} /opt/a /etc/p /home/p /tmp/p /tmp >new; mv new checked"
    guest.check(f"""
        timeout 90 swarmctl service create --name boxed --sandbox --user daemon \
          --writable-path /opt/a --health-cmd '{check}' --health-interval 3s \
          --limit-memory 64M --stop-grace-period 10m host busybox httpd -f -p 8000 -h /opt/a
    """)
    assert_sandbox_works(guest)


@pytest.mark.parametrize("command", ["swarmd restart", "systemctl reload swarmd"])
def test_sandbox_survives_a_restart_of_swarmd(guest, command):
    pid = guest.check("pgrep -x busybox")
    guest.check(command)
    guest.wait("swarmctl exec boxed true", seconds=90)
    assert_sandbox_works(guest)
    assert guest.check("pgrep -x busybox") == pid


def test_sandbox_stops_before_its_grace_period_ends(guest):
    guest.check("timeout 30 systemctl stop swarmd")
    assert guest.run("pgrep -u daemon") == (1, "")
    guest.check("systemctl start swarmd")
    guest.wait("swarmctl exec boxed true", seconds=90)
    guest.check("swarmctl service rm boxed")
    guest.wait("! pgrep -u daemon", seconds=10)
