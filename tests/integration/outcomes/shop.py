"""A stack whose programs fail or hang while a file exists, and whose releases /proc shows."""

import contextlib
import json

import psutil

from tests.support.nodes.cluster import wait
from tests.support.nodes.shell import Shell

PROGRAM = """
for fault in $NAME $NAME.$SLOT $NAME-$RELEASE; do test -e broken-$fault && exit 3; done
test "$1" = check -a -e unready-$NAME && touch checked-$NAME && exit 1
test $NAME = migrate -o "$1" = check && exit 0
trap 'touch stopping-$NAME; while test -e slow-$NAME; do sleep 0.1; done; exit 0' TERM
sleep 1d & wait
"""
PACE = {"parallelism": 1, "monitor": "1s"}


class Shop(Shell):
    """`web` needs a migration and a healthy `db`. Nothing needs `worker`."""

    def __init__(self, node):
        super().__init__(node, node.root / "shop")
        self.directory.mkdir()
        (self.directory / "program.sh").write_text(PROGRAM)
        self.write()
        self.run("deploy --name shop")

    def module(self, line):
        return "swarmd.ctl" if line.startswith(("service ", "stack ")) else "swarmd"

    def write(self, release=1, replicas=2, **update_config):
        services = {name: self._service(name) for name in ("db", "migrate", "web", "worker")}
        services["migrate"]["deploy"] = {
            "mode": "replicated-job",
            "restart_policy": {"condition": "none"},
        }
        web = services["web"]
        web["environment"]["RELEASE"], web["deploy"]["replicas"] = str(release), replicas
        web["deploy"]["update_config"] = PACE | update_config
        web["depends_on"] = {
            "db": {"condition": "service_healthy"},
            "migrate": {"condition": "service_completed_successfully"},
        }
        web["healthcheck"] = services["db"]["healthcheck"] = {
            "test": "sh program.sh check",
            "interval": "500ms",
            "retries": 1000,
        }
        (self.directory / "compose.yml").write_text(json.dumps({"services": services}))

    def _service(self, name):
        return {
            "image": "host",
            "network_mode": "host",
            "command": "sh program.sh",
            "working_dir": str(self.directory),
            "stop_grace_period": "2m",
            "environment": {"NAME": name, "SLOT": "{{.Task.Slot}}", "RELEASE": "1"},
            "deploy": {"update_config": PACE, "rollback_config": PACE},
        }

    def file(self, name):
        return self.directory / name

    def processes(self, name):
        """Return the variables of each of the service's programs, by process."""
        found = {}
        for process in psutil.process_iter(["cwd", "cmdline"]):
            if process.info["cwd"] == str(self.directory):
                with contextlib.suppress(psutil.Error):
                    is_program = process.cmdline()[1:] == ["program.sh"]
                    is_fork = process.parent().cmdline() == process.cmdline()
                    if is_program and not is_fork and process.environ().get("NAME") == name:
                        found[process] = process.environ()
        return found

    def releases(self, name="web"):
        """Return the releases that run, without the replicas that are about to fail."""
        return sorted(
            int(item["RELEASE"])
            for item in self.processes(name).values()
            if not self.file(f"broken-{name}.{item['SLOT']}").exists()
            and not self.file(f"broken-{name}-{item['RELEASE']}").exists()
        )

    def break_down(self, name, slot="1"):
        """Put a replica into a crash loop."""
        self.file(f"broken-{name}.{slot}").touch()
        for process, variables in self.processes(name).items():
            if variables["SLOT"] == slot:
                process.kill()
        wait(lambda: self.state(name) == "failing", f"the crash loop of {name}", 60)

    def state(self, name):
        status = json.loads(self.node.ctl("status", "--json", f"shop_{name}").stdout)
        return status["programs"][0]["state"]
