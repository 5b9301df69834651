"""Deploy the stack to a cluster of either kind, and observe its containers."""

import json
import re
import subprocess
from contextlib import closing

from docker import APIClient

from tests.interop.stack_parity import stack
from tests.support.network import dns_peers
from tests.support.nodes.cluster import wait
from tests.support.servers.docker_engine import IMAGE


class Cluster:
    """A cluster of one host. `address` is its Engine API, and `engine` runs its containers."""

    def __init__(self, engine, address):
        self.engine, self.address = engine, address
        self.symbols = {}
        """Names for the addresses and IDs that each cluster chooses differently."""
        self._containers, self._pids = {}, {}
        engine.api.tag("busybox", IMAGE)

    def docker(self, *args, stdin=""):
        command = ["docker", f"--host={self.address}", *args]
        result = subprocess.run(
            command, input=stdin, capture_output=True, text=True, timeout=120, check=False
        )
        assert 0 == result.returncode, result.stdout + result.stderr
        return result.stdout

    def deploy(self, services, directory):
        text = json.dumps(stack.compose_file(services, directory))
        self.docker("stack", "deploy", "--resolve-image=never", "-c-", "s", stdin=text)

    def create(self, name, *flags):
        common = ("--detach", "--no-resolve-image", "--stop-signal=SIGKILL", f"--name=s_{name}")
        self.docker("service", "create", *common, *flags, IMAGE, *stack.COMMAND)

    def wait_started(self, names):
        with closing(APIClient(self.address, version="auto")) as api:

            def has_started(name):
                tasks = api.tasks({"service": f"s_{name}"})
                is_running = any(task["Status"]["State"] == "running" for task in tasks)
                return (is_running or name == "sick") and self.engine.containers(f"s_{name}")

            for name in names:
                wait(lambda name=name: has_started(name), f"the task of {name}", 180)
                (container,) = self.engine.containers(f"s_{name}")
                self._containers[name] = container
                self._add_symbols(api, name)

    def _add_symbols(self, api, name):
        task = api.inspect_task(self.inspect(name)["Config"]["Labels"]["com.docker.swarm.task.id"])
        self.symbols |= {task["ID"]: f"task:{name}", self._containers[name]: f"id:{name}"}
        vips = api.inspect_service(f"s_{name}")["Endpoint"].get("VirtualIPs") or ()
        for attachment in task["NetworksAttachments"]:
            network = attachment["Network"]
            place = f"{name}@{network['Spec']['Name'].removeprefix('s_')}"
            self.symbols[attachment["Addresses"][0].partition("/")[0]] = place
            for vip in vips:
                if vip["NetworkID"] == network["ID"]:
                    self.symbols[vip["Addr"].partition("/")[0]] = f"vip:{place}"

    def value(self, symbol):
        return next(value for value, name in self.symbols.items() if name == symbol)

    def symbolic(self, text):
        pattern = r"\d+\.\d+\.\d+\.\d+|\w+"
        return re.sub(pattern, lambda match: self.symbols.get(match[0], match[0]), text)

    def inspect(self, name):
        """Inspect the container of a service, or else a standalone container."""
        return self.engine.api.inspect_container(self._containers.get(name, name))

    def namespace(self, name):
        if name not in self._pids:
            self._pids[name] = self.inspect(name)["State"]["Pid"]
        return f"/proc/{self._pids[name]}/ns/net"

    def sh(self, name, script):
        process = self.engine.api.exec_create(self._containers[name], ["sh", "-c", script])
        return self.symbolic(self.engine.api.exec_start(process).decode())

    def resolve(self, client, name, kind="A", **options):
        records = dns_peers.query(self.namespace(client), name, kind, **options)
        return set(map(self.symbolic, records))
