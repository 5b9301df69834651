"""Run one script against supervisord and against swarmd, and compare all results and events."""

import re
import sys
import xmlrpc.client
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.apps.supervisor_site import SLEEP, Site
from tests.support.nodes.cluster import wait

pytestmark = pytest.mark.timeout(300)
PROGRAMS = {
    "web": "command=sh -c 'echo serving; echo careful >&2; exec cat'\nautorestart=true\n"
    "stdout_logfile=DIR/web.log",
    "mail": f"{SLEEP}numprocs=2\nnumprocs_start=5\nprocess_name=mail_%(process_num)02d",
    "sms": "command=sh -c 'echo merged >&2; exec sleep 1000'\nredirect_stderr=true",
    "cache": f"{SLEEP}priority=1\nautorestart=false\nstdout_logfile=NONE",
    "manual": f"{SLEEP}autostart=false\nnumprocs=2\nprocess_name=m%(process_num)d",
    "once": "command=sh -c 'sleep 0.2; exit 2'\nautostart=false\nautorestart=false\nstartsecs=0\n"
    "exitcodes=2",
}
BROKEN = {
    "broken": "command=sh -c 'echo no database; exit 3'\nstartretries=1\nstartsecs=10",
    "missing": "command=/no/such/program\nstartretries=0",
}
VARYING = re.compile(
    r"(?<=pid[ :])\d+|(?<=uptime )\S+|\w+ \d\d \d\d:\d\d [AP]M|^[1-9]\d+$", re.MULTILINE
)


class Script:
    def __init__(self, site):
        self.site = site
        self.results = []

    def ctl(self, *lines):
        for line in lines:
            status, output = self.site.ctl(line)
            sys.stdout.write(f"{self.site.directory.name}$ {line}\n{output}")
            rows = self.mask(output).splitlines()
            # These list the processes in the order in which they finish.
            is_unordered = line.startswith(("start", "stop", "restart"))
            self.results.append((line, status, sorted(rows) if is_unordered else rows))

    def call(self, method, *arguments):
        try:
            result = self.site.call(method, *arguments)
        except xmlrpc.client.Fault as fault:
            result = fault.faultCode, fault.faultString
        if isinstance(result, dict) and "pid" in result:
            for key in ("pid", "start", "stop", "now"):
                result[key] = bool(result[key])
        self.results.append((method, arguments, self.mask(repr(result))))

    def mask(self, text):
        text = re.sub(r"(?<=---supervisor-)\w+", "", text.replace(str(self.site.directory), "DIR"))
        return VARYING.sub("N", text)

    def run(self):
        self.site.settle()
        for part in (self.query, self.control, self.crash, self.fail, self.edit):
            part()
        events = {}
        for line in self.site.events():
            events.setdefault(line.split()[1], []).append(self.mask(line))
        self.results += (item for item in sorted(events.items()) if "recorder" not in item[0])
        self.end()
        return self.results

    def query(self):
        self.ctl("status", "status web workers:*", "status mail_05", "status nothing:*", "avail")
        self.ctl("pid web", "pid manual:m0", "version", "-u ops -p wrong status")
        self.ctl("tail web", "tail web stderr", "tail workers:sms", "tail workers:sms stderr")
        self.ctl("tail cache", "tail nothing")
        for name in ("web", "workers:mail_06", "manual:m1", "workers:*", "nothing"):
            self.call("getProcessInfo", name)
        for method in ("getState", "getAPIVersion", "getIdentification", "system.listMethods"):
            self.call(method)
        self.call("system.methodSignature", "supervisor.startProcess")
        self.call("swarmd.getInfo")
        self.call("startProcess")
        self.call("sendProcessStdin", "web", "typed\n")
        wait(lambda: "typed" in self.site.read("web.log"), "the echo")
        self.call("tailProcessStdoutLog", "web", 0, 9)
        self.call("readProcessStdoutLog", "web", -1, 1)
        self.ctl("clear web", "tail web")

    def control(self):
        self.ctl("start web", "stop nothing", "stop cache", "stop cache", "restart web")
        self.call("getProcessInfo", "cache")
        self.ctl("stop workers:mail_06", "start manual:m1", "status", "restart workers:*")
        self.ctl("signal CONT workers:*", "signal NOPE web", "signal HUP cache", "remove web")
        start = {"methodName": "supervisor.startProcess", "params": ["cache"]}
        self.call("system.multicall", [start, start])
        self.ctl("start once")
        self.site.wait(once="EXITED")
        self.call("getProcessInfo", "once")

    def crash(self):
        old = self.site.pid("web")
        self.ctl("signal KILL web cache")
        wait(lambda: self.site.pid("web") not in (0, old), "the restart")
        self.site.wait(web="RUNNING", cache="EXITED")
        self.ctl("status web", "status cache")
        self.call("getProcessInfo", "cache")

    def fail(self):
        self.site.programs(**BROKEN)
        self.ctl("add broken", "reread", "add broken", "add broken", "update")
        self.site.wait(broken="FATAL", missing="FATAL")
        self.ctl("status", "tail -12 broken", "start missing", "start broken")
        self.site.wait(broken="FATAL")
        self.call("getProcessInfo", "broken")
        self.ctl("stop broken", "status broken")

    def edit(self):
        self.site.programs(sms=f"{SLEEP}environment=V=2", first=f"{SLEEP}priority=5")
        for name in BROKEN:
            self.site.write(name, "")
        self.ctl("reread", "update workers", "update", "reread")
        self.site.wait(sms="RUNNING", first="RUNNING")
        self.site.settle()
        self.results.append(self.site.environment("workers:sms")["V"])
        self.ctl("status", "stop first", "remove first", "status first", "add first")
        self.site.wait(first="RUNNING")

    def end(self):
        self.ctl("stop all", "status", "restart all")
        self.site.wait(once="EXITED")
        self.ctl("stop web", "reload")
        self.site.wait(web="RUNNING", cache="RUNNING", m0="STOPPED", recorder="RUNNING")
        self.site.settle()
        self.ctl("status", "shutdown")
        wait(lambda: not (self.site.directory / "s.sock").exists(), "the shutdown")
        self.ctl("status")


def test_results_and_events_agree(site):
    plain = Site(site.node, "plain")
    for each in (plain, site):
        each.programs(**PROGRAMS)
        each.write("groups", "[group:workers]\nprograms=mail,sms")
        each.record_events()
    plain.start_supervisord()
    site.deploy()
    assert (False, True) == (plain.is_swarmd(), site.is_swarmd())
    with ThreadPoolExecutor() as pool:
        expected, actual = pool.map(Script.run, map(Script, (plain, site)))
    assert len(expected) > 80
    differences = [f"{a}\n{b}" for a, b in zip(expected, actual, strict=True) if a != b]
    assert not differences, "\n\n".join(differences)
