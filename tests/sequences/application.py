"""The programs under test: the stacks `shop`, `books` and `crm`, `bot`, and a supervisord.conf.

The name of a release selects its behavior, as in `v3` or `crashing-v4`.
"""

import json
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from tests.sequences import ledger
from tests.sequences.host import Host
from tests.sequences.model import CRM_JOBS, FRONTS, REPLICAS, TALLIES, Books, Job, Schedule

PROGRAM: Final = r"^\S*sh \S*program\.sh$"
RUN: Final = r"^\S*sh \S*(program|job)\.sh$"
CHILD: Final = r"^sleep 99999$"
STOPPING_CHILD: Final = r"^sleep (0\.4|3)$"
BUILD: Final = r"^sleep 1\.5$"
OUTAGE_FILE: Final = "outage"
BOOKS: Final = "books"
HOLD_FILE: Final = "hold"
"""While it exists, no run can finish."""
BUSY_FILE: Final = "busy"
"""While it exists, the worker of `crm` cannot stop."""
SENDING_FILE: Final = "sending"
_HOLD: Final = f"while test -e {HOLD_FILE}; do sleep 0.2; done"
# Each phase lasts long enough to be seen in /proc.
_SCRIPT: Final = f"""
cd "$(dirname "$0")"
if [ $NAME = migrate ]; then {ledger.APPEND}; fi
test -e {OUTAGE_FILE} -o -e $RELEASE-outage && exit 4
case $RELEASE in crashing-*) sleep 0.3; exit 3;; esac
if [ $NAME = migrate ]; then sleep 1; {_HOLD}; exit 0; fi
case $NAME in
  front|portal) {sys.executable} -IS server.py & finish="kill $!";;
  sender|courier) finish='while test -e {BUSY_FILE}; do sleep 0.2; done';;
esac
trap 'eval "$finish"; sleep ${{STOP_SECONDS-0.4}}; exit 0' TERM
sleep 99999 &
wait
"""
_JOB: Final = f"""
cd "$(dirname "$0")"
{ledger.APPEND}
test -e $NAME-outage && exit 4
case $RELEASE in crashing-*) exit 3;; esac
sleep ${{RUN_SECONDS-0}}
{_HOLD}
"""
_AWAIT_RUN: Final = f"""
count() {{ grep -c "^$1 " {ledger.FILE}; }}
known=$(count "start $1")
until [ $(count "start $1") -gt $known ]; do sleep 0.2; done
until grep " $1 " {ledger.FILE} | tail -n 1 | grep -q ^exit; do sleep 0.2; done
"""
# SIGTERM ends it at once, with its open requests.
_SERVER: Final = """
import os, socketserver, time

class Handler(socketserver.StreamRequestHandler):
    def handle(self):
        time.sleep(b"/slow" in self.request.recv(4096))
        name, release = os.environ["NAME"], os.environ["RELEASE"]
        status = 500 if release.startswith("unhealthy") else 200
        body = f"{name} {release}\\n"
        head = f"HTTP/1.0 {status} -\\r\\nContent-Length: {len(body)}\\r\\n\\r\\n"
        self.wfile.write((head + body).encode())

socketserver.ThreadingTCPServer(("", int(os.environ["PORT"])), Handler).serve_forever()
"""
_CLIENT: Final = f"""
while test -e {SENDING_FILE}; do
  echo "$(curl -fsS --max-time 20 127.0.0.1:8000/slow 2>&1 || date +%T.%N)" &
  sleep 0.5
done
wait
"""
SITE_FILE: Final = "site/supervisord.conf"
_SITE: Final = """
[unix_http_server]
file=/run/user/site.sock
[supervisord]
pidfile=/run/user/site.pid
[rpcinterface:supervisor]
supervisor.rpcinterface_factory=supervisor.rpcinterface:make_main_rpcinterface
[supervisorctl]
serverurl=unix:///run/user/site.sock
[include]
files=conf.d/*.conf
"""


def install(directory: Path) -> None:
    (directory / "program.sh").write_text(_SCRIPT)
    (directory / "job.sh").write_text(_JOB)
    (directory / "await-run.sh").write_text(_AWAIT_RUN)
    (directory / "server.py").write_text(_SERVER)
    (directory / "client.sh").write_text(_CLIENT)
    (directory / "token").write_text("first")
    (directory / "invalid.yml").write_text("name: shop\nservices: {web: {image: host, typo: 1}}\n")


def edit_site(host: Host, edit: str, name: str, release: str) -> None:
    """Change the file of a program in the supervisord.conf, as a user would."""
    file = f"site/conf.d/{name}.conf"
    if not host.path(SITE_FILE).exists():
        host.write(SITE_FILE, _SITE)
        # An empty main file is invalid, which would hide the loss of a program's file.
        subprocess.run(["sync", main := host.path(SITE_FILE), main.parent], check=True)
    if edit == "delete":
        host.path(file).unlink()
    elif edit == "empty":
        host.write(file, "")
    else:
        variables = f"NAME={name},SLOT=1,RELEASE={release},STOP_SECONDS=3"
        command = f"sh {host.directory}/program.sh"
        host.write(file, f"[program:{name}]\ncommand={command}\nenvironment={variables}\n")


def write_stack(path: Path, releases: Mapping[str, str], *, has_migration_job: bool) -> None:
    """Write a Compose file. `worker` has the default update settings."""
    services = {
        name: {
            "image": "host",
            "network_mode": "host",
            "command": ["/missing" if "missing" in release else "sh", f"{path.parent}/program.sh"],
            "environment": {"NAME": name, "RELEASE": release, "SLOT": "{{.Task.Slot}}"},
            "deploy": {"replicas": REPLICAS[name]},
        }
        for name, release in releases.items()
    }
    db, migrate, web = services["db"], services["migrate"], services["web"]
    del db["network_mode"]  # An overlay network for all would double the CPU time of a step.
    db["x-swarmd"] = {"data_directory": True}
    db["deploy"]["update_config"] = {"monitor": "3s"}
    migrate["environment"]["SLOT"] = "1"  # The tasks of a job have no slot number.
    migrate["depends_on"] = ["db"]
    migrate["deploy"] = {
        "mode": "replicated-job",
        "restart_policy": {"condition": "on-failure", "max_attempts": 1, "delay": "1s"},
    }
    if not has_migration_job:
        del migrate["deploy"]
    web["environment"]["SCHEMA"] = releases["migrate"]
    web["depends_on"] = {
        "db": {"condition": "service_started"},
        "migrate": {"condition": "service_completed_successfully"},
    }
    web["healthcheck"] = {
        "test": "case $$RELEASE in unhealthy-*) exit 1;; esac",
        "interval": "2s",
        "retries": 2,
    }
    web["deploy"]["update_config"] = {"order": "start-first", "monitor": "3s"}
    nightly, worker = services["nightly"], services["worker"]
    nightly["command"] = ["sh", f"{path.parent}/job.sh"]
    nightly["x-swarmd"] = {"schedule": "0 0 29 2 *"}
    nightly["deploy"] = {"mode": "replicated-job", "restart_policy": {"condition": "none"}}
    worker["x-swarmd"] = {"secret_env": "TOKEN=token"}
    worker["secrets"] = ["token"]
    secrets = {"token": {"file": "token"}}
    path.write_text(json.dumps({"name": "shop", "services": services, "secrets": secrets}))


def write_books(path: Path, books: Books) -> None:
    services = {job.name: _define_job(job, path.parent) for job in books.jobs.values()}
    services["cache"] = {
        "image": "host",
        "network_mode": "host",
        "command": ["sh", f"{path.parent}/program.sh"],
        "environment": {"NAME": "cache", "RELEASE": books.cache, "SLOT": "1"},
        "deploy": {"update_config": {"monitor": "2s"}},
    }
    path.write_text(json.dumps({"name": BOOKS, "services": services}))


def write_crm(path: Path, shape: Mapping[str, str]) -> None:
    """Give every service the migration's release, even one whose profile is inactive."""
    release = shape["schema"]
    (artifact := path.with_name(f"code-{release}")).mkdir(exist_ok=True)
    (artifact / "release").write_text(release)
    services = {}
    for name in shape:
        script = "job.sh" if name in CRM_JOBS else "program.sh"
        seconds = "6" if name in TALLIES else "1"
        services[name] = service = {
            "image": "host",
            "network_mode": "host",
            "command": ["sh", f"{path.parent}/{script}"],
            "environment": {"NAME": name, "RELEASE": release, "SLOT": "1", "RUN_SECONDS": seconds},
            "stop_grace_period": "5m",
            "deploy": {"update_config": {"monitor": "2s"}},
            "x-swarmd": {
                "artifact": f"./{artifact.name}",
                "artifact_setup": "sleep 1.5; ! grep unbuildable release",
            },
        }
        if name in CRM_JOBS:
            service["deploy"] = {"mode": "replicated-job"}
        if name in TALLIES:
            service["x-swarmd"]["schedule"] = Schedule.FREQUENT.value
        if name in FRONTS:
            service["ports"] = ["8000:80"]
            service["depends_on"] = {"schema": {"condition": "service_completed_successfully"}}
            service["healthcheck"] = {"interval": "2s", "retries": 2, "start_period": "8s"}
            service["x-swarmd"] |= {"auto_port": True, "health_http": "/"}
        if name in ("sender", "courier"):
            service["environment"]["STOP_SECONDS"] = "3"
        if name == "debug":
            service["profiles"] = ["debug"]
    path.write_text(json.dumps({"name": "crm", "services": services}))


def _define_job(job: Job, directory: Path) -> dict:
    """Leave the restart policy to the default, unless the job has retries."""
    options = {
        "schedule": job.schedule and job.schedule.value,
        "schedule_paused": job.is_paused,
        "run_at_boot": job.runs_at_boot,
    }
    service = {
        "image": "host",
        "network_mode": "host",
        "command": ["sh", f"{directory}/job.sh"],
        "environment": {"NAME": job.name, "RELEASE": job.release, "RUN_SECONDS": "2"},
        "deploy": {"mode": "replicated-job"},
        "x-swarmd": {name: value for name, value in options.items() if value},
    }
    if job.retries:
        policy = {"condition": "on-failure", "max_attempts": job.retries, "delay": "1s"}
        service["deploy"]["restart_policy"] = policy
    if job.follows_cache:
        service["depends_on"] = {"cache": {"condition": "service_started", "restart": True}}
    return service
