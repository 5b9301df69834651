"""The stack that is deployed to both clusters."""

from tests.support.servers.docker_engine import IMAGE

HOST_DNS, OTHER_DNS, DEAD_DNS = "10.0.0.251", "10.0.0.252", "10.0.0.253"
# The first lookup happens before anything can react to the container's start.
_SCRIPT = "nslookup -type=a db. >/dev/shm/first & hostname -i >/dev/shm/own; exec httpd -f -h /etc"

# Each case runs twice: as it is, and as CASE-pub with a port in the routing mesh.
CASES = {
    "plain": {},
    "hostname": {"hostname": "{{.Service.Name}}-{{.Task.Slot}}.example.test"},
    "networks": {
        "networks": {
            "default": {"aliases": ["www.shop"]},
            "back": {"aliases": ["rear"]},
            "side": {},
        }
    },
    "internal": {"networks": ["back"], "dns": [OTHER_DNS]},
    "dns": {"dns": ["fd00::53", "127.0.0.1", OTHER_DNS], "dns_search": ["a.test", "b.test"]},
    "hosts": {"extra_hosts": ["one:10.1.2.3", "two:fd00::2", "gateway:host-gateway"]},
    "limits": {
        "user": "1234:1240",
        "read_only": True,
        "environment": {"SLOT": "{{.Task.Slot}}"},
        "volumes": ["data:/data", {"type": "tmpfs", "target": "/fast"}, "/etc/hosts:/etc/hosts:ro"],
        "secrets": ["key"],
        "configs": ["conf"],
        "ulimits": {"nofile": {"soft": 512, "hard": 1024}},
        "sysctls": {"net.core.somaxconn": 512},
        "deploy": {"resources": {"limits": {"memory": "64M", "cpus": "0.5"}}},
    },
}
_HOST_PORT = {"target": 80, "mode": "host"}
SERVERS = {
    "db": {"hostname": "db", "ports": ["80"], "networks": ["default", "back"]},
    "app": {"hostname": "app"},
    "impostor": {"hostname": "plain"},
    "rr": {"hostname": "rr", "ports": [_HOST_PORT], "deploy": {"endpoint_mode": "dnsrr"}},
    "sick": {"hostname": "sick", "healthcheck": {"test": "false", "start_period": "1h"}},
}
SERVICES = SERVERS | CASES | {f"{name}-pub": c | {"ports": ["80"]} for name, c in CASES.items()}
# What a stack file cannot express, as flags of `docker service create`.
_NDOTS = ("--network=s_default", "--dns-option=ndots:2", "--dns-option=attempts:3")
FLAGS = {"ndots": _NDOTS, "ndots-pub": (*_NDOTS, "--publish=80"), "alone": ("--publish=80",)}
CLIENTS = [*SERVICES, *FLAGS]
COMMAND = ("sh", "-c", _SCRIPT)


def compose_file(services, directory):
    (directory / "payload").write_text("text")
    common = {"image": IMAGE, "command": COMMAND, "stop_signal": "SIGKILL"}
    return {
        "version": "3.9",
        "services": {name: common | service for name, service in services.items()},
        "networks": {"default": {"attachable": True}, "back": {"internal": True}, "side": {}},
        "volumes": {"data": {}},
        "secrets": {"key": {"file": str(directory / "payload")}},
        "configs": {"conf": {"file": str(directory / "payload")}},
    }
