"""swarmd's features in a supervisord.conf: keys, names in the daily commands, and release links."""

import os
import signal
import socket
import sys
from itertools import pairwise
from pwd import getpwnam

import pytest

from tests.support.apps.supervisor_site import SLEEP
from tests.support.consistency.quorum import suspend
from tests.support.host.ports import free_port
from tests.support.nodes.cluster import wait
from tests.support.nodes.unix_users import open_to_users

pytestmark = pytest.mark.timeout(300)
SERVER = """\
import http.server, os, signal, sys, time

def record(event):
    with open("events", "a") as file:
        print(event, os.environ["SUPERVISOR_PROCESS_NAME"], file=file)

signal.signal(signal.SIGTERM, lambda *_: (record("down"), os._exit(0)))
time.sleep(0.5)
address = "127.0.0.1", int(sys.argv[1])
server = http.server.HTTPServer(address, http.server.SimpleHTTPRequestHandler)
record("up")
server.serve_forever()
"""
CONNECT = """'import socket; socket.create_connection(("127.0.0.1", %(process_num)d))'"""


def free_pair():
    """Reserve two consecutive ports, and return the first."""
    return next(low for low, high in pairwise(iter(free_port, None)) if high == low + 1)


@pytest.mark.parametrize(
    "check",
    [
        "swarmd_health_http=%(process_num)d/",
        f"swarmd_health_cmd={sys.executable} -Ic {CONNECT}",
    ],
    ids=["http", "command"],
)
def test_keys_give_a_rolling_restart_and_outlast_an_update(site, check):
    (site.directory / "server.py").write_text(SERVER)
    port = free_pair()
    web = (
        f"command={sys.executable} server.py %(process_num)d\ndirectory=DIR\nnumprocs=2\n"
        f"numprocs_start={port}\nprocess_name=%(process_num)d\nstartsecs=0\n{check}\n"
        "autorestart=true\n"
        "swarmd_health_interval=200ms\nswarmd_health_retries=100\nswarmd_update_parallelism=1\n"
    )
    site.programs(web=web)
    site.start_supervisord()  # it ignores the keys
    site.settle()
    assert "Warning: " + str(site.directory) not in site.deploy()
    pid = site.pid(f"web:{port}")
    site.programs(other=SLEEP)
    assert site.ctl("update") == (0, "other: added process group\n")
    assert site.pid(f"web:{port}") == pid
    site.programs(web=f"{web}environment=V=2")
    for command in ("restart web:*", "deploy supervisord.conf"):
        (site.directory / "events").unlink()
        site.shell.run(command)
        assert site.read("events").split()[::2] == ["down", "up", "down", "up"]


def test_daily_commands_accept_supervisors_names(site):
    site.programs(mail=f"{SLEEP}numprocs=2\nprocess_name=mail_%(process_num)02d", web=SLEEP)
    site.write("others", f"[program:app.sms]\n{SLEEP}[group:workers]\nprograms=mail,app.sms")
    site.deploy()
    site.shell.run("stop workers:mail_01")
    site.wait(mail_00="RUNNING", mail_01="STOPPED")
    site.shell.run("stop workers:*")
    assert set(site.states().values()) == {"STOPPED", "RUNNING"}
    site.wait(**{"mail_00": "STOPPED", "app.sms": "STOPPED", "web": "RUNNING"})
    site.shell.run("status workers:", 3)
    site.shell.run("start workers")
    assert site.shell.run("status workers:*").startswith("No problems: 2 programs running")
    for line in ("restart app.sms web:web", "logs workers:*", "explain mail_00"):
        site.shell.run(line)
    assert "supervisor_app-sms supervisor_mail" in site.shell.run("rm workers:*", 1)
    assert "is a group" in site.shell.run("rollback workers:*", 1)
    assert "no program is named workers:web" in site.shell.run("stop workers:web", 1)
    with suspend([site.node.pid, site.node.worker_pid("manager")]):
        assert "supervisor_mail.2" in site.shell.run("status workers:mail_01", None)


@pytest.fixture
def current(site):
    """A release link of the user `games`."""
    open_to_users(site.node)
    app = site.directory / "app"
    for release in ("1", "2"):
        (app / release).mkdir(parents=True)
    (app / "current").symlink_to("1")
    for path in (app, *app.iterdir()):
        os.lchown(path, getpwnam("games").pw_uid, -1)
    return app / "current"


@pytest.mark.parametrize("user", ["user=games", "user=news", ""])
def test_socket_and_log_below_a_release_link(site, current, user):
    site.deploy()
    site.write(
        "php",
        f"[fcgi-program:php]\ncommand=sh -c 'echo hello; exec sleep 1000'\n{user}\n"
        f"socket=unix://{current}/php.sock\nstdout_logfile={current}/php.log",
    )
    assert site.ctl("update")[0] == 0
    site.wait(php="RUNNING")
    assert (current / "php.sock").is_socket()
    assert "hello" in site.shell.run("logs php")
    if user == "user=games":
        assert (current / "php.log").read_text() == "hello\n"
    else:
        wait(lambda: "is unsafe" in " ".join(site.shell.run("status").split()), "the warning")
        assert "is unsafe" in site.deploy()
        assert site.ctl("tail php") == (0, "hello\n\n")
    current.unlink()
    current.symlink_to("2")
    os.lchown(current, getpwnam("games").pw_uid, -1)
    assert site.ctl("restart php")[0] == 0
    with socket.socket(socket.AF_UNIX) as client:
        client.connect(str(current / "php.sock"))


def test_socket_does_not_follow_a_link_to_another_users_directory(site, current):
    (private := site.node.root / "private").mkdir()
    current.unlink()
    current.symlink_to(private)
    os.lchown(current, getpwnam("games").pw_uid, -1)
    site.deploy()
    site.write("php", f"[fcgi-program:php]\n{SLEEP}user=games\nsocket=unix://{current}/php.sock")
    site.ctl("update")
    wait(lambda: "another user controls" in site.ctl("status")[1], "the refusal")
    assert list(private.iterdir()) == []


def test_tail_after_colors_and_a_rotation(site):
    script = "command=sh -c 'printf \"\\033[31mred\\033[0m\\007\\n\"; exec sleep 1000'"
    site.programs(web=f"{script}\nstdout_logfile=DIR/web.log")
    site.deploy()
    assert site.ctl("tail web") == (0, "red\n\n")
    (site.directory / "web.log").rename(site.directory / "web.log.1")
    os.kill(site.call("getPID"), signal.SIGUSR2)
    wait(lambda: site.ctl("tail web") == (0, "\n"), "a new file")
