"""The owner of a supervisord.conf gets no more than its hardened unit allows, on Debian 13.

The tests share one server and run in order. 0.7.0 has moved its stack, and has accepted listeners
and logs that escape the unit.
"""

import shutil

import pytest

from tests.packages.procedures import UPGRADE_STOPPED
from tests.support.versions.releases import build_release

pytestmark = [pytest.mark.timeout(1800), pytest.mark.usefixtures("stop_after_a_failure")]
CTL = "runuser -u blog -- supervisorctl -c /srv/blog/supervisord.conf"
UNIT = """
[Service]
User=blog
SupplementaryGroups=adm
ExecStart=/usr/bin/supervisord -n -c /srv/blog/supervisord.conf
RuntimeDirectory=blog
NoNewPrivileges=yes
InaccessiblePaths=/srv/private
ReadOnlyPaths=/srv/shared
ProtectSystem=strict
ReadWritePaths=/srv/blog /tmp
PrivateDevices=yes
CapabilityBoundingSet=CAP_NET_BIND_SERVICE
AmbientCapabilities=CAP_NET_BIND_SERVICE
LimitNOFILE=2000
Nice=5
OOMScoreAdjust=300
[Install]
WantedBy=multi-user.target
"""
MAIN = """
[unix_http_server]
file=/run/blog/s.sock
[supervisord]
logfile=/dev/null
logfile_maxbytes=0
pidfile=/run/blog/pid
minfds=1500
[rpcinterface:supervisor]
supervisor.rpcinterface_factory=supervisor.rpcinterface:make_main_rpcinterface
[supervisorctl]
serverurl=unix:///run/blog/s.sock
[include]
files=conf.d/*.conf
"""
PROBE = """
{
  cat /srv/private/key; touch /srv/shared/escaped /var/tmp/escaped /srv/blog/allowed
  ulimit -Sn; ulimit -Hn; nice; cat /proc/self/oom_score_adj; id; ls /dev/tty
  grep -E '^(NoNewPrivs|Cap(Eff|Bnd|Amb))' /proc/self/status
} >/srv/blog/$1.new 2>&1
mv /srv/blog/$1.new /srv/blog/$1.seen
[ "$2" ] || { echo output >&2; exec sleep 1d; }
"""
FIRST = """
[program:web]
command=sh /srv/probe web
swarmd_health_cmd=sh /srv/probe check once
swarmd_health_interval=1s
[eventlistener:watch]
command=sh /srv/probe watch
events=TICK_3600
"""
ESCAPING = """
[program:old]
command=sh /srv/probe old
stderr_logfile=/srv/private/logs/old.log
[eventlistener:old-watch]
command=sh /srv/probe old-watch
events=TICK_3600
stderr_logfile=/srv/shared/watch.log
"""
SLEEP = "command=sh -c 'echo output; exec sleep 1d'"


@pytest.fixture(scope="module")
def layered():
    return True


@pytest.fixture(scope="module")
def server(cloud, tmp_path_factory):
    server = cloud.add_server("box", "10.0.0.1")
    old_source = build_release("0.7.0", tmp_path_factory.mktemp("old"))
    shutil.copytree(old_source / "dist", server.tree / "srv/old")
    server.check("""
        apt update; apt install supervisor /srv/old/swarmd_*.deb
        useradd blog; mkdir -p /srv/{blog/conf.d,private/logs,shared}
        echo confidential >/srv/private/key
    """)
    (server.tree / "srv/probe").write_text(PROBE)
    (server.tree / "srv/blog/supervisord.conf").write_text(MAIN)
    (server.tree / "etc/systemd/system/blog.service").write_text(UNIT)
    write(server, "first", FIRST)
    server.check("chown -R blog /srv/{blog,private,shared}; systemctl enable --now blog")
    return server


@pytest.fixture(scope="module")
def expected(server):
    """What a process sees under the real supervisord."""
    text = seen(server, "watch")
    assert "NoNewPrivs:\t1" in text
    assert "confidential" not in text
    return text


@pytest.fixture
def servers(server):
    return [server]


def write(server, name, text):
    (server.tree / f"srv/blog/conf.d/{name}.conf").write_text(text)


def seen(server, name):
    server.wait(f"test -e /srv/blog/{name}.seen", 60)
    return server.check(f"cat /srv/blog/{name}.seen; rm /srv/blog/{name}.seen")


def test_upgrade_confines_the_listeners_and_disables_only_their_logs(server, expected):
    server.check("systemctl enable swarmd; swarmd start")
    server.check("swarmd deploy --name blog /srv/blog/supervisord.conf")
    write(server, "old", ESCAPING)
    server.check(f"{CTL} update")
    assert "confidential" in seen(server, "old-watch")
    server.wait(f"{CTL} status", 60)
    stop, upgrade = UPGRADE_STOPPED.strip().split("\n", 1)
    server.check(f"{stop}; rm /srv/blog/*.seen /srv/shared/* /var/tmp/escaped")

    server.check(upgrade)
    assert [seen(server, "watch"), seen(server, "old-watch")] == [expected] * 2
    server.wait(f"{CTL} status", 60)
    server.wait("swarmd status | grep -z 'cannot.*use.*/srv/shared/watch.log'", 60)
    assert server.check("ls /srv/shared") == ""


def test_boot_starts_every_program_without_the_forbidden_logs(cloud, server, expected):
    cloud.power_off(server)  # The health check writes its file until then.
    for path in (*server.tree.glob("srv/blog/*.seen"), *server.tree.glob("srv/private/logs/*")):
        path.unlink()
    cloud.power_on(server)
    names = ("web", "check", "watch", "old", "old-watch")
    assert {name: seen(server, name) for name in names} == dict.fromkeys(names, expected)
    server.wait(f"{CTL} status", 60)
    server.wait("swarmd status | grep -z '/srv/private/logs/old.log'", 60)
    assert server.check("find /srv/shared /srv/private/logs -type f") == ""
    assert server.check("swarmd logs blog_old").count("output") >= 1

    write(server, "other", f"[program:other]\n{SLEEP}")
    assert server.check(f"{CTL} update") == "other: added process group"
    server.check(f"rm /srv/blog/conf.d/{{old,other}}.conf; {CTL} update")
    server.wait("swarmd status | grep 'No problems'", 60)


@pytest.mark.parametrize(
    "text",
    [
        f"[program:x]\n{SLEEP}\nstdout_logfile=/srv/shared/x",
        f"[program:x]\n{SLEEP}\nstdout_logfile=/var/tmp/x",
        f"[program:x]\n{SLEEP}\nstderr_logfile=/srv/private/x",
        f"[program:x]\n{SLEEP}\nstdout_logfile=/srv/blog/out/x",
        f"[program:x]\n{SLEEP}\nswarmd_socket=/srv/shared/x",
        f"[fcgi-program:x]\n{SLEEP}\nsocket=unix:///srv/shared/x",
    ],
    ids=["read-only", "strict", "hidden", "link", "socket", "fcgi"],
)
def test_new_path_outside_the_unit_is_refused(server, text):
    server.check("runuser -u blog -- ln -sfn /srv/shared /srv/blog/out")
    write(server, "x", text)
    for command in (f"{CTL} update", "swarmd deploy /srv/blog/supervisord.conf"):
        status, output = server.run(command)
        assert status, output
        assert "x: cannot use the" in output
        assert "blog.service" in output
    server.check("rm /srv/blog/conf.d/x.conf; ! ls /srv/{shared,private}/x /var/tmp/x | grep x")


def test_new_log_of_a_listener_is_refused(server):
    write(server, "x", f"[eventlistener:x]\n{SLEEP}\nevents=TICK\nstdout_logfile=/srv/shared/x")
    assert "blog.service makes it read-only" in server.run(f"{CTL} update")[1]
    server.check("rm /srv/blog/conf.d/x.conf; test ! -e /srv/shared/x")


def test_link_that_changes_later_reaches_nothing_outside_the_unit(server):
    as_owner = "runuser -u blog --"
    server.check(f"{as_owner} mkdir /srv/blog/one; {as_owner} ln -sfn one /srv/blog/out")
    write(
        server,
        "x",
        f"[program:x]\n{SLEEP}\nstdout_logfile=/srv/blog/out/key\n"
        f"[program:y]\n{SLEEP}\nswarmd_socket=/srv/blog/out/socket\n"
        f"[eventlistener:z]\n{SLEEP}\nevents=TICK\nstdout_logfile=/srv/blog/out/z",
    )
    server.check(f"{CTL} update")
    server.wait(f"{CTL} status && grep output /srv/blog/one/key /srv/blog/one/z", 60)
    server.check(f"{as_owner} ln -sfn /srv/shared /srv/blog/out")
    assert server.check(f"{CTL} restart x").endswith("x: started")
    server.run(f"{CTL} restart y z; {CTL} clear all")
    assert server.check("ls -A /srv/shared") == ""
    server.check(f"{as_owner} ln -sfn /srv/private /srv/blog/out")
    assert "confidential" not in server.run(f"{CTL} tail x; {CTL} clear x")[1]
    assert server.check("cat /srv/private/key") == "confidential"
    server.check(f"{as_owner} ln -sf /srv/private/key /srv/blog/conf.d/x.conf")
    assert "confidential" not in server.run(f"{CTL} reread")[1]
    server.check(f"rm /srv/blog/conf.d/x.conf; {CTL} update")


def test_deployment_applies_a_changed_unit_to_the_listeners(server):
    server.check("""
        rm -f /srv/blog/watch.seen
        sed -i s/Nice=5/Nice=7/ /etc/systemd/system/blog.service; systemctl daemon-reload
        swarmd deploy /srv/blog/supervisord.conf
    """)
    assert "7" in seen(server, "watch").split()


@pytest.mark.parametrize("key", ["hidden_path=/etc/sudoers.d/b", "private_tmp=true"])
def test_mount_of_an_unprivileged_owner_disables_setuid_programs(server, key):
    server.check("""
        echo 'blog ALL=NOPASSWD: /usr/bin/id' >/etc/sudoers.d/a
        echo 'blog ALL=NOPASSWD: !/usr/bin/id' >/etc/sudoers.d/b
        sed -i '/NoNew\\|Private\\|Capabilit/d' /etc/systemd/system/blog.service
        systemctl daemon-reload; systemctl restart blog
    """)
    script = "{ sudo -n id; grep NoNewPrivs /proc/self/status; } >x.new 2>&1; mv x.new x.seen"
    program = f"[program:x]\ncommand=sh -c '{script.replace('; ', ';')};sleep 1d'\n"
    write(server, "x", f"{program}directory=/srv/blog\nswarmd_{key}")
    server.check(f"{CTL} update")
    output = seen(server, "x")
    assert "uid=0" not in output
    assert "NoNewPrivs:\t1" in output
    server.check(f"rm /srv/blog/conf.d/x.conf; {CTL} update")


def test_keys_of_root_do_not_lift_the_units_protections(server):
    server.check("""
        printf '[Service]\\nProtectSystem=full\\nProtectHome=yes\\n' |
          systemctl edit --stdin supervisor
        systemctl restart supervisor
        swarmd deploy /etc/supervisor/supervisord.conf
    """)
    for key in ("writable_path=/etc", "read_only_path=/root", "node_env_file=/root/.profile"):
        (server.tree / "etc/supervisor/conf.d/x.conf").write_text(
            f"[program:x]\n{SLEEP}\nswarmd_{key}"
        )
        assert "x: cannot use the path" in server.run("supervisorctl update")[1]
