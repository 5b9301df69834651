"""Real servers that set their title run once behind a shell or `su -`, on Debian 13 with logind."""

import shlex
from concurrent.futures import ThreadPoolExecutor

import pytest

pytestmark = pytest.mark.timeout(1500)
ROUNDS = 10
NGINX_CONF = """
daemon off; pid /home/app/nginx.pid; error_log stderr; worker_processes 2;
events {}
http {
  access_log off;
  client_body_temp_path /home/app/t; proxy_temp_path /home/app/t; fastcgi_temp_path /home/app/t;
  uwsgi_temp_path /home/app/t; scgi_temp_path /home/app/t;
  server { listen 127.0.0.1:8080; return 200; }
}
"""
# The command of each program, and a request to it.
PROGRAMS = {
    "nginx": ("/usr/sbin/nginx -e stderr -c /home/app/nginx.conf", "curl -fs 127.0.0.1:8080"),
    "postgres": (
        "/usr/lib/postgresql/17/bin/postgres -D /home/app/db -k /home/app -p 5544",
        "pg_isready -h 127.0.0.1 -p 5544",
    ),
    "gunicorn": (
        "gunicorn --workers 2 --bind 127.0.0.1:8000 wsgiref.simple_server:demo_app",
        "curl -fs 127.0.0.1:8000",
    ),
}
# Who runs swarmd, the options of `swarmd start`, and what starts a script.
SETUPS = {
    "root": ("root", "--user app", "sh {}"),
    "su": ("root", "--user root", "su - app -c 'sh {}'"),
    "su-session": ("root", "--user root --env XDG_SESSION_CLASS=background", "su - app -c 'sh {}'"),
    "user-unit": ("app", "", "sh {}"),
    "user": ("app", "", "sh {}"),
}


@pytest.fixture(scope="module")
def layered():
    return True


class Host:
    def __init__(self, server, user):
        self.server, self.user = server, user

    def swarmd(self, line):
        return self.server.check(f"su - {self.user} -c {shlex.quote(f'cd /; swarmd {line}')}")

    def processes(self, name):
        """Return the parent of each process of a program."""
        rows = self.server.check("ps -u app -o stat=,pid=,ppid=,comm= || true").splitlines()
        fields = (row.split(maxsplit=3) for row in rows)
        return {pid: parent for state, pid, parent, comm in fields if name in comm and state != "Z"}

    def wait_for_copy(self, name, replaced=()):
        """Return the processes of the only copy, once those of the replaced one are gone."""
        if replaced:
            self.server.wait(f"! ps -p {','.join(replaced)}", 60)
        self.server.wait(PROGRAMS[name][1], 120)
        processes = self.processes(name)
        assert len(masters(processes)) == 1, self.server.check("ps -e --forest -o pid,unit,args")
        return processes


def masters(processes):
    return [pid for pid, parent in processes.items() if parent not in processes]


def prepare(server, setup):
    packages = (
        "libpam-systemd nginx postgresql gunicorn python3-setproctitle /srv/dist/swarmd_*.deb"
    )
    server.check(f"apt update; apt install {packages}; systemctl disable --now nginx postgresql")
    server.check("useradd -m app; su - app -c '/usr/lib/postgresql/17/bin/initdb -N db'")
    (server.tree / "home/app/nginx.conf").write_text(NGINX_CONF)
    if setup == "su":  # as before Debian 13
        server.check("sed -i 's/pam_limits.so/& set_all/' /etc/pam.d/su")
    if setup == "user-unit":
        server.check("loginctl enable-linger app")
    if SETUPS[setup][0] == "app":
        server.check("su - app -c 'mkdir -p .local/state/swarmd'")


def restart_and_crash(host, name):
    processes = host.wait_for_copy(name)
    for number in range(ROUNDS):
        host.swarmd(f"restart {name}")
        processes = host.wait_for_copy(name, processes)
        # In turn: the server, which leaves its workers, and the wrapper, which leaves the server.
        (victim,) = masters(processes)
        if number % 2:
            victim = f"$(pgrep -of '^[^ ]*(su - app -c )?sh /srv/{name}.sh')"
        host.server.check(f"kill -9 {victim}")
        processes = host.wait_for_copy(name, processes)
    return processes


@pytest.mark.parametrize("setup", SETUPS)
def test_one_copy_runs_and_none_remains(cloud, setup):
    user, options, wrapper = SETUPS[setup]
    server = cloud.add_server(setup, f"10.0.0.{list(SETUPS).index(setup) + 1}")
    prepare(server, setup)
    host = Host(server, user)
    for name, (command, _) in PROGRAMS.items():
        (server.tree / f"srv/{name}.sh").write_text(f"{command}\necho ended\n")
        settings = f"{options} --min-uptime 1ms --no-breaker"
        host.swarmd(f"start {name} {settings} -- {wrapper.format(f'/srv/{name}.sh')}")
    cgroup = server.check(f"grep ^0:: /proc/{masters(host.wait_for_copy('nginx'))[0]}/cgroup")
    assert ("swarmd.service/swarmd/" in cgroup) == (setup in ("root", "su", "user-unit")), cgroup
    with ThreadPoolExecutor() as pool:
        copies = list(pool.map(lambda name: restart_and_crash(host, name), PROGRAMS))

    server.check("kill -9 $(pgrep -f 'supervisord.* (-c|--configuration) /')")
    if setup == "user":  # It has no unit.
        server.wait("! pgrep -f 'swarmd ru[n]'")
        host.swarmd("start")
    for name, processes in zip(PROGRAMS, copies, strict=True):
        host.wait_for_copy(name, processes)
    state = server.check("/usr/lib/postgresql/17/bin/pg_controldata /home/app/db")
    assert "in production" in state

    server.wait(f"su - {user} -c 'swarmd status'")
    host.swarmd(f"rm {' '.join(PROGRAMS)}")
    assert [host.processes(name) for name in PROGRAMS] == [{}] * 3
    assert "shut down" in server.check("/usr/lib/postgresql/17/bin/pg_controldata /home/app/db")
    cloud.cut_power(server)
