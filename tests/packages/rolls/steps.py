"""A workstation with SSH access to the servers, and a client behind a load balancer."""

import contextlib
import shutil
from concurrent.futures import ThreadPoolExecutor, wait

from tests.packages.examples.steps import WEB_APP
from tests.packages.manual import ADDRESSES, CURL, HAS_THREE_MANAGERS, POSTPONE_JOBS, blocks
from tests.packages.procedures import MAINTENANCE
from tests.packages.ssh_access import INSTALL_SSH, allow_login
from tests.support.versions.releases import build_release

OLD_PACKAGE, NEW_PACKAGE = "/srv/old/swarmd_*.deb", "/srv/dist/swarmd_*.deb"
ROLL = "swarmctl node roll"
(SWITCH,) = MAINTENANCE.blocks("Upgrade a cluster")
VERSIONS = "swarmctl node ls --format '{{.EngineVersion}}'"
_EXAMPLE = "/usr/share/doc/swarmd/docs/examples/web-app"
_BALANCER = """#!/bin/sh
echo "$1 $NODE_NAME" >>/run/balancer.log
case $1 in
  add) touch /run/backends/$2;;
  remove) flock /run/request rm -f /run/backends/$2;;
esac
"""


def create_servers(cloud, template, user):
    """Return three copies of a server, with the example's programs. The client is `user` there."""
    install, _, _ = WEB_APP["Prepare the server"]
    template.check(f"{INSTALL_SSH}\n{install}")
    cloud.power_off(template)
    servers = [cloud.add_server(f"node{n}", ADDRESSES[n - 1], template.tree) for n in (1, 2, 3)]
    for server, address in zip(servers, ADDRESSES, strict=True):
        allow_login(cloud.client, server, address, user)
    (cloud.client.tree / "balancer").write_text(_BALANCER)
    cloud.client.check(f"""
        chmod +x /balancer
        apt-get install -y {NEW_PACKAGE}
        swarmctl context create prod --host ssh://{user}@{ADDRESSES[0]}
        swarmctl context use prod
    """)
    return servers


def deploy_shop(cloud, server):
    """Deploy the installed release's example, with a static file that needs no database."""
    page = server.check(f"cat {_EXAMPLE}/README.md")
    _, settings, create_secrets = blocks("Prepare the server", page)
    deploy, order = blocks("Deploy\n", page)
    (server.tree / "root/restic.env").write_text(settings)
    server.check(f"cd {_EXAMPLE}/app; mkdir static; echo open >static/hours")
    assert '"orders":["book"]' in server.check(create_secrets + deploy + order)
    (cloud.client.tree / "ca.crt").write_text((server.tree / "root/ca.crt").read_text())


def create_old_cluster(cloud, version, directory):
    """Return three managers of a release, which run its example."""
    source = build_release(version, directory)
    template = cloud.add_server("template", "10.0.0.9")
    for system in (template, cloud.client):
        shutil.copytree(source / "dist", system.tree / "srv/old")
    template.check(f"""
        apt update
        apt install {OLD_PACKAGE} etcd-server
        systemctl disable --now etcd
        useradd --create-home ci
    """)
    node1, *others = servers = create_servers(cloud, template, "admin")
    node1.check(f"{POSTPONE_JOBS}; swarmd start")
    deploy_shop(cloud, node1)
    token = node1.check("swarmctl cluster join-token -q manager 2>/dev/null")
    for server in others:
        server.check(f"swarmd start --join-addr {ADDRESSES[0]}:4242 --join-token {token}")
    node1.wait(HAS_THREE_MANAGERS)
    node1.check("swarmctl service scale shop_web=4; swarmctl role grant admin --user admin")
    return servers


def request(address, path="/"):
    url = f"https://shop.localhost{path}"
    return f"{CURL} --cacert /ca.crt --resolve shop.localhost:443:{address} {url}"


@contextlib.contextmanager
def no_failed_requests(cloud, path, expected):
    """Send requests to each server that the client's `./balancer` has not removed."""
    for address in ADDRESSES:
        cloud.client.wait(request(address, path), 60)
    cloud.client.check(f"""
        mkdir -p /run/backends
        cd /run/backends
        touch {" ".join(ADDRESSES)} /run/sending
        (while [ -e /run/sending ]; do
          for address in *; do
            (flock 9; [ ! -e $address ] || {request("$address", path)} ||
              echo "$address failed at $(date +%T)") 9>/run/request
          done
          sleep 0.1
        done; echo end) &>/run/responses &
    """)
    try:
        yield
    finally:
        cloud.client.check("rm /run/sending")
    cloud.client.wait("grep -x end /run/responses")
    *responses, _ = cloud.client.check("cat /run/responses").splitlines()
    assert responses
    failures = [line for line in responses if expected not in line]
    assert not failures, failures


def run_with_reboots(cloud, servers, command):
    """Run a command on the client. Return its output, and the servers that have rebooted."""
    rebooted = []
    with ThreadPoolExecutor() as pool:
        # A server exits with the thread that has started it, so the command gets the other thread.
        output = pool.submit(cloud.client.check, command)
        while not wait([output], timeout=0.2).done:
            for server in servers:
                if server.has_halted():
                    cloud.finish_reboot(server)
                    rebooted.append(server.tree.name)
    return output.result(), rebooted


def start_roll(cloud, command):
    """Start a roll in the background, and return the command that kills it."""
    pid = cloud.client.check(f"{command.strip()} &>/run/roll.log & echo $!")
    return f"kill -9 {pid}"


def refusal(system, command):
    status, output = system.run(command)
    assert status == 1, output
    return output
