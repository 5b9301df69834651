"""A team's supervisord.conf, which either supervisord or a swarmd node runs."""

import contextlib
import os
import shlex
import subprocess
import sys
import xmlrpc.client
from pathlib import Path

from supervisor.xmlrpc import SupervisorTransport

from tests.support.nodes.cluster import RealNode, wait
from tests.support.nodes.shell import Shell

BIN = Path(sys.executable).parent
PASSWORD = "tr0ub4dor"
MAIN = f"""\
[unix_http_server]
file=%(here)s/s.sock
chmod=0770
username=ops
password={PASSWORD}

[supervisord]
logfile=%(here)s/supervisord.log
pidfile=%(here)s/supervisord.pid
childlogdir=%(here)s

[rpcinterface:supervisor]
supervisor.rpcinterface_factory = supervisor.rpcinterface:make_main_rpcinterface

[supervisorctl]
serverurl=unix://%(here)s/s.sock
username=ops
password={PASSWORD}

[include]
files=conf.d/*.conf
"""
SLEEP = "command=sleep 1000\n"
SLOW = (
    'command=sh -c \'trap "touch DIR/stopping; until [ -e DIR/go ]; do sleep 0.1; done; exit" TERM;'
    " while sleep 0.1; do :; done'\nstopwaitsecs=3600"
)
_RECORDER = """\
import sys
from supervisor.childutils import listener

while True:
    headers, payload = listener.wait()
    print(headers["eventname"], payload.strip(), file=sys.stderr, flush=True)
    listener.ok()
"""


class Site:
    def __init__(self, node: RealNode, name="site"):
        self.node = node
        self.directory = node.root / name
        (self.directory / "conf.d").mkdir(parents=True)
        self.file = self.directory / "supervisord.conf"
        self.file.write_text(MAIN)
        self.shell = Shell(node, self.directory)

    def write(self, name, text):
        """Write a file in conf.d, in which DIR stands for the site's directory."""
        path = self.directory / "conf.d" / f"{name}.conf"
        path.write_text(text.replace("DIR", str(self.directory)))

    def programs(self, **options):
        for name, text in options.items():
            self.write(name, f"[program:{name}]\n{text}")

    def edit(self, old, new):
        self.file.write_text(self.file.read_text().replace(old, new))

    def record_events(self):
        (self.directory / "recorder.py").write_text(_RECORDER)
        self.write(
            "recorder",
            f"[eventlistener:recorder]\ncommand={sys.executable} DIR/recorder.py\n"
            "events=PROCESS_STATE,PROCESS_GROUP,REMOTE_COMMUNICATION\nbuffer_size=1000\n"
            "stderr_logfile=DIR/events\nstartsecs=0",
        )

    def events(self):
        """Return all events so far."""
        marker = os.urandom(4).hex()
        self.call("sendRemoteCommEvent", marker, "")
        wait(lambda: marker in self.read("events"), "the last event")
        return [line for line in self.read("events").splitlines() if line.startswith("PROCESS")]

    def read(self, name):
        with contextlib.suppress(FileNotFoundError):
            return (self.directory / name).read_text()
        return ""

    def start_supervisord(self, **variables):
        """Start the real daemon. It has the node's marker, so it is killed with the node."""
        subprocess.run(
            [BIN / "supervisord", "-c", "supervisord.conf"],
            cwd=self.directory,
            env=self.node.environment | variables,
            check=True,
        )

    def deploy(self, flags="", status=0, **variables):
        return self.shell.run(f"deploy {flags} supervisord.conf", status, **variables)

    def popen(self, line):
        return subprocess.Popen(
            [BIN / "supervisorctl", "-c", self.file, *shlex.split(line)],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )

    def ctl(self, line):
        """Return the exit status and output of supervisorctl."""
        with self.popen(line) as process:
            try:
                output, _ = process.communicate(timeout=60)
            finally:
                process.kill()
        return process.returncode, output

    def call(self, method, *arguments):
        transport = SupervisorTransport("ops", PASSWORD, f"unix://{self.directory}/s.sock")
        with xmlrpc.client.ServerProxy("http://localhost", transport) as proxy:
            return getattr(proxy, method if "." in method else f"supervisor.{method}")(*arguments)

    def states(self):
        """Return each process's state by name, or nothing if no daemon responds."""
        with contextlib.suppress(OSError, xmlrpc.client.Fault):
            return {info["name"]: info["statename"] for info in self.call("getAllProcessInfo")}
        return {}

    def wait(self, **states):
        wait(lambda: states.items() <= self.states().items(), f"the states {states}")

    def settle(self):
        transient = {"STARTING", "STOPPING", "BACKOFF"}
        wait(lambda: transient.isdisjoint(self.states().values() or transient), "steady states")

    def pid(self, name):
        return self.call("getProcessInfo", name)["pid"]

    def environment(self, name):
        entries = Path(f"/proc/{self.pid(name)}/environ").read_text().split("\0")
        return dict(entry.partition("=")[::2] for entry in entries)

    def is_swarmd(self):
        return "supervisor-endpoint" in Path(f"/proc/{self.call('getPID')}/cmdline").read_text()
