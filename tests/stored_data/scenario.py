"""Create every kind of object on a node of any release, with that release's own commands.

Each program prints one line with what it has received, and then sleeps.
"""

import json
import subprocess
from pathlib import Path
from typing import Any, Final

from swarmd import api
from tests.stored_data import snapshots
from tests.stored_data.snapshots import HOME, Objects, Record
from tests.support.nodes.cluster import wait
from tests.support.versions.releases import UpgradableNode

_CENTURY: Final = "876000h"
_DOTENV: Final = "WORD=test-only\nURL=db:${WORD}\nPRICE='5$'\n"
_FAST: Final = {"update_config": {"monitor": "100ms"}, "rollback_config": {"monitor": "100ms"}}
# The content of the data directory is random, so a program that starts empty prints another line.
_CREATE_DATA: Final = (
    'cd "$DATA_DIRECTORY"; [ -e rows ] || cat /proc/sys/kernel/random/uuid > rows; '
)
_CONFINEMENT: Final = "$(id -un) $(test -w /run/lock || echo confined)"
_SERVE: Final = "/usr/bin/python3 -S -m http.server $PORT"
_SUPERVISORD_CONF: Final = """
[supervisord]
logfile=%(here)s/supervisord.log
pidfile=%(here)s/supervisord.pid

[unix_http_server]
file=%(here)s/supervisor.sock

[rpcinterface:supervisor]
supervisor.rpcinterface_factory=supervisor.rpcinterface:make_main_rpcinterface

[program:clock]
command=sh -c 'echo "sees $ZONE"; exec sleep 100000'
environment=ZONE=UTC
startsecs=0
"""


def _program(text: str, before: str = "", then: str = "sleep 100000") -> list[str]:
    return ["sh", "-c", f'{before}echo "sees {text}"; exec {then}']


def _service(command: list[str], **options: Any) -> dict[str, Any]:
    escaped = [word.replace("$", "$$") for word in command]
    service = {"image": "host", "command": escaped, "network_mode": "host", "deploy": _FAST}
    return service | ({"x-swarmd": options} if options else {})


class Scenario:
    """A server in `HOME`. The caller's namespaces end its processes."""

    def __init__(self, version: str, release: Path) -> None:
        self._version = version
        self._release = release
        self._project = HOME / "project"
        self._project.mkdir()
        self.node = self._make_node("--label=purpose=test", state_dir=HOME / "state")
        self.node.remote, self.node.socket = "0.0.0.0:4242", HOME / self.node.socket.name
        self.node.environment |= {"SWARMD_NETWORKS": "auto", "SWARM_SOCKET": str(self.node.socket)}

    def play(self, backup: Path) -> Record:
        """Create the objects, write the backup, and stop the node and its programs."""
        self.node.start()
        self._configure_cluster()
        self._create_swarmkit_objects()
        self._deploy_shop(release=1)
        self._deploy_shop(release=2)
        self._create_services()
        if self._has("0.4.0"):
            self._deploy_blog()
        if self._has("0.5.0"):
            # Later versions refuse a new include with the first of these lines.
            timeout = "" if self._has("0.7.0") else "proxy_connect_timeout 9;"
            file = self._write("site.conf", f"{timeout} add_header X-Include stored;")
            self._ctl("proxy", "include", f"--domain={snapshots.DOMAIN}", file)
        if self._has("0.6.0"):
            self._create_local_programs()
        outputs = self._read_outputs()
        workers = self._lose_workers()
        self._back_up(backup)  # The next backup contains the status of this one.
        in_backup = self._back_up(backup)
        self._ctl("node", "remove", "--force", *workers)
        wait(lambda: "pause" not in self._dump(), "the end of the pause")
        proxy_ca = self._ctl("proxy", "ca") if self._has("0.5.0") else ""
        self._swarmd("stop", "--tasks")
        return Record(self._dump(), in_backup, outputs, proxy_ca)

    def _configure_cluster(self) -> None:
        self._ctl("cluster", "update", "--taskhistory=4", "default")
        self._ctl("node", "update", "--label-add=rack=1", "server")
        if self._has("0.3.0"):
            # The command fails, so its deliveries stay in the store.
            self._ctl("cluster", "update", "--alert-command=false", "--mass-failure-timeout=1h")
        if self._has("0.4.0"):
            self._ctl("cluster", "update", "--alert-format=slack")
            limits = ["--max-replicas=3"] if self._has("0.5.0") else []
            grant = ("--user=games", "--stack=shop", "--run-as=www-data", *limits)
            self._ctl("role", "grant", "deployer", *grant)
            self._ctl("role", "grant", "viewer", "--group=mail")
        if self._has("0.5.0"):
            self._ctl("proxy", "enable")
        if self._has("0.6.0"):
            self._ctl("cluster", "update", "--revision-history-limit=7")

    def _create_swarmkit_objects(self) -> None:
        self._ctl("network", "create", "--subnet=10.77.0.0/24", "--name=spare")
        if self._has("0.2.0"):
            self._ctl("network", "create", "--driver=overlay", "--opts=encrypted=", "--name=vault")
        self._ctl("volume", "create", "--driver=absent", "--name=disk")
        request = api.CreateExtensionRequest(annotations=api.Annotations(name="notes"))
        self.node.call("CreateExtension", request)
        resource = api.CreateResourceRequest(annotations=api.Annotations(name="note"), kind="notes")
        resource.payload.Pack(api.Annotations(name="payload"))
        self.node.call("CreateResource", resource)

    def _deploy_shop(self, release: int) -> None:
        files = "$(cat $CREDENTIALS_DIRECTORY/password) $(cat $CREDENTIALS_DIRECTORY/motd)"
        web = _service(_program(f"release $RELEASE {files}"))
        web |= {"secrets": ["password"], "configs": [{"source": "motd", "target": "motd"}]}
        web["environment"] = {"RELEASE": str(release)}
        cache = {"image": "example.invalid/cache", "ports": ["6379"], "networks": ["back"]}
        services = {"web": web, "cache": cache | {"deploy": {"replicas": 0}}}
        secrets = {"password": {"file": self._write("password", "test-only-password")}}
        configs = {"motd": {"file": self._write("motd", "welcome")}}
        if self._has("0.3.0"):
            self._write("app/code", f"code {release}")
            artifact = {"artifact": "./app", "artifact_setup": "echo built > build"}
            services["app"] = _service(_program("$(cat code) $(cat build)"), **artifact)
            database = _program("$(cat rows)", before=_CREATE_DATA)
            services["db"] = _service(database, data_directory=True, node_loss="at-most-one")
        if self._has("0.5.0"):
            secrets["variables"] = {"file": self._write("variables.env", _DOTENV)}
            services["app"] = _service(
                _program("$(cat code) $(cat build) $URL $PRICE $PASSWORD", then=_SERVE),
                **artifact,
                secret_env_file="variables",
                secret_env={"PASSWORD": "password"},
                auto_port=True,
                domains=[snapshots.DOMAIN],
            )
        self._deploy("shop", services, secrets=secrets, configs=configs, networks={"back": {}})

    def _deploy_blog(self) -> None:
        """Leave a sandboxed program with a rotated secret and a failed second release."""
        secrets = {"key": {"file": self._write("key", "test-only-key")}}

        def deploy(release: int, migration: str, status: int) -> None:
            job = {"mode": "replicated-job", "restart_policy": {"condition": "none"}}
            migrate = _service([migration]) | {"deploy": job}
            text = f"release {release} $(cat $CREDENTIALS_DIRECTORY/key) {_CONFINEMENT}"
            web = _service(_program(text), sandbox=True) | {"user": "www-data"}
            web["depends_on"] = {"migrate": {"condition": "service_completed_successfully"}}
            services = {"migrate": migrate, "web": web | {"secrets": ["key"]}}
            self._deploy("blog", services, status, secrets=secrets)

        deploy(1, "true", 0)
        self._ctl("secret", "update", "blog_key", self._write("key", "test-only-rotated-key"))
        deploy(2, "false", 1)

    def _deploy(self, name: str, services: Any, status: int = 0, **objects: Any) -> None:
        file = self._write(f"{name}.yml", json.dumps({"services": services, **objects}, indent=1))
        deploy = ("stack", "deploy", "--resolve-image=never", f"--compose-file={file}", name)
        self._run("swarmctl", *deploy, status=status)

    def _create_services(self) -> None:
        self._create("broken", "--detach", "--restart-delay=100ms", "host", "false")
        wait(lambda: "breaker" in self._dump(), "the circuit breaker")
        pin = ["--pin"] if self._has("0.3.0") else []
        flags = ("--detach", "--restart-condition=on-failure", "--env=QUEUE=mail", *pin)
        self._create("worker", *flags, "host", *_program("$QUEUE"))
        if self._has("0.2.0"):
            schedule = ("--mode=replicated-job", "--label=swarmd.cron=0 3 1 1 *")
            self._create("yearly", "--detach", *schedule, "host", "true")
            self._ctl("service", "run", "yearly")
        if self._has("0.3.0"):
            retention = ("--detach", f"--log-retention={_CENTURY}")
            service_id = self._create("retired", *retention, "host", *_program("its last day"))
            snapshots.read_output(self.node, self._ctl, service_id)
            self._ctl("service", "scale", "retired=0")
            wait(lambda: not self.node.tasks(service_id), "the removal of the task")
            self._ctl("exec", "shop_web", "true")
            wait(lambda: "delivery" in self._dump(), "an alert", 180)

    def _create_local_programs(self) -> None:
        """Create the programs that refer to a directory of this host."""
        variables = f"--env-file={self._project}/variables.env"
        flags = [variables] if self._has("0.7.0") else []
        self._run("swarmd", "start", "bot", *flags, "--", *_program("$PWD $URL"), cwd=Path("/"))
        (site := HOME / "site").mkdir()
        (site / "supervisord.conf").write_text(_SUPERVISORD_CONF)
        self._run("swarmd", "deploy", "--name=site", "supervisord.conf", cwd=site)

    def _read_outputs(self) -> dict[str, str]:
        return {
            service["spec"]["annotations"]["name"]: snapshots.read_output(self.node, self._ctl, key)
            for key, service in self._dump()["service"].items()
            if "sees " in json.dumps(service["spec"]) and service["spec"]["replicated"]
        }

    def _lose_workers(self) -> list[str]:
        """Let two workers join and disappear, which pauses rescheduling. Return their names."""
        (cluster,) = self._dump()["cluster"].values()
        token = cluster["root_ca"]["join_tokens"]["worker"]
        join = ("--join-addr=127.0.0.1:4242", f"--join-token={token}", "--availability=drain")
        names = ["worker1", "worker2"]
        workers = [self._make_node(*join, f"--hostname={name}") for name in names]

        def count(state: str) -> int:
            return sum(
                n.get("status", {}).get("state") == state for n in self._dump()["node"].values()
            )

        for worker in workers:
            worker.spawn()
        wait(lambda: count("READY") == 3, "the workers")
        for worker in workers:
            worker.kill_all()
        wait(lambda: count("DOWN") == 2, "the loss of the workers")
        return names

    def _back_up(self, file: Path) -> Objects:
        """Write a backup while nothing else changes, and return its objects."""
        # 0.1.0 took the byte order mark for a part of the passphrase.
        passphrase = self._write("passphrase", f"\ufeff{snapshots.PASSPHRASE}")
        uploads = ["--include-uploads"] if self._has("0.4.0") else []
        for _ in range(10):
            before = self._dump()
            self._ctl("backup", "--force", f"--passphrase-file={passphrase}", *uploads, str(file))
            after = self._dump()
            changed = {kind for kind in before | after if before.get(kind) != after.get(kind)}
            if changed <= {"backup", "command", "journal"}:  # They record the backup itself.
                return before
        raise AssertionError(f"these kinds keep changing: {changed}")

    def _has(self, first: str) -> bool:
        return snapshots.is_since(self._version, first)

    def _make_node(self, *options: str, state_dir: Path | None = None) -> UpgradableNode:
        node = UpgradableNode("--engine-addr=supervisor://", *options, state_dir=state_dir)
        node.use(self._release)
        return node

    def _write(self, name: str, text: str) -> str:
        path = self._project / name
        path.parent.mkdir(exist_ok=True)
        path.write_text(text)
        return name

    def _create(self, name: str, *arguments: str) -> str:
        return self._ctl("service", "create", f"--name={name}", *arguments).strip()

    def _dump(self) -> Objects:
        return snapshots.parse_dump(self._swarmd(*snapshots.DUMP))

    def _ctl(self, *arguments: str) -> str:
        return self._run("swarmctl", *arguments)

    def _swarmd(self, *arguments: str) -> str:
        return self._run("swarmd", *arguments)

    def _run(self, command: str, *arguments: str, status: int = 0, cwd: Path | None = None) -> str:
        result = subprocess.run(
            [self._release / "bin" / command, *arguments],
            cwd=cwd or self._project,
            env=self.node.environment | {"SWARMD_STATE_DIR": str(self.node.state_dir)},
            capture_output=True,
            text=True,
            timeout=180,
            check=False,
        )
        assert result.returncode == status, f"{command} {arguments}: {result.stdout}{result.stderr}"
        return result.stdout
