"""Compare the proxy with hand-written nginx configurations: python -m bench.network.https.

One node runs the proxy, three replicas, and a second nginx that lists those replicas as its
upstream servers, with and without keep-alive. Runs of wrk alternate between the configurations, and
each ratio is the median over these rounds. Conntrack is measured in a cluster of two nodes.
Requires root, wrk, and the programs that `deploy/test --suite https` installs.
"""

import contextlib
import http.client
import re
import statistics
import subprocess
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import click

from bench.harness.figures import Figure, show
from tests.integration.https.sites import OPTIONS, single_node
from tests.interop.net_nodes import ctl
from tests.support.apps.system_python import PYTHON
from tests.support.network.networks import Host, NetNode, lan
from tests.support.nodes.cluster import wait
from tests.support.paths import ROOT
from tests.support.servers.acme import Client, create_certificate, pebble

_REPLICAS = 3
_PORTS = {"swarmd": 443, "no keep-alive": 8443, "keep-alive": 8444}
_PEERS = ("no keep-alive", "keep-alive")
_SECONDS_BY_CLIENTS = {16: 2, 160: 6}  # A run includes the TLS handshakes.
_CONNTRACK_RATE = 100
_CONNTRACK_SECONDS = 150  # longer than the kernel's default timeout
# Each replica responds with its port.
_STATIC = """
cat >$PORT.conf <<END
daemon off; master_process off; pid $PORT.pid; events {}
http { access_log off; server { listen $PORT; return 200 $PORT; } }
END
exec nginx -e stderr -p . -c $PORT.conf
"""
_WSGI = """
import os
def app(environ, start_response):
    start_response("200 OK", [("Content-Length", str(len(os.environ["PORT"])))])
    return [os.environ["PORT"].encode()]
"""
_EXPRESS = """
const port = process.env.PORT;
require(process.argv[1])().get("/", (_, response) => response.send(port)).listen(port);
"""
_APPLICATIONS = {
    "static": ("sh", "-c", _STATIC),
    "gunicorn": (PYTHON, "-m", "gunicorn", "--threads=4", "wsgi:app"),
    "express": ("node", "-e", _EXPRESS, f"{ROOT}/.venv/node_modules/express"),
}
_NGINX = """
daemon off; worker_processes auto; pid nginx.pid; events {{}}
http {{
    access_log off;
    ssl_protocols TLSv1.2 TLSv1.3;
    ssl_certificate tls.crt;
    ssl_certificate_key tls.key;
    proxy_http_version 1.1;
    proxy_set_header Host $host;
    proxy_set_header X-Forwarded-For $remote_addr;
    proxy_set_header X-Forwarded-Proto https;
    proxy_set_header Connection $connection_header;
    map $server_port $connection_header {{ 8443 close; 8444 ""; }}
    upstream plain {{ {servers} }}
    upstream pooled {{ {servers} keepalive 64; }}
    server {{ listen 8443 ssl; location / {{ proxy_pass http://plain; }} }}
    server {{ listen 8444 ssl; location / {{ proxy_pass http://pooled; }} }}
}}
"""
_WRK_SCRIPT = """
local resolve = wrk.resolve
wrk.resolve = function(_, port) resolve("{address}", port) end
"""


@dataclass(frozen=True)
class Site:
    node: NetNode
    outsider: Host
    client: Client
    directory: Path


@click.command()
@click.option("--json", "as_json", is_flag=True, help="Print JSON instead of a table.")
@click.option("--runs", default=11, show_default=True, help="Runs to take the median of.")
def main(as_json: bool, runs: int) -> None:
    """Benchmark requests through the proxy, and the time to add a domain."""
    show(measure(runs), as_json=as_json)


def measure(runs: int) -> Iterator[Figure]:
    """Yield each result as it is measured."""
    yield from _measure_conntrack()
    with (
        tempfile.TemporaryDirectory() as home,
        lan() as net,
        NetNode(net.host(), *OPTIONS) as node,
        pebble(net.host()) as ca,
    ):
        outsider = net.host()
        site = Site(node, outsider, Client(outsider, ca.root), Path(home))
        (site.directory / "wsgi.py").write_text(_WSGI)
        (site.directory / "wrk.lua").write_text(_WRK_SCRIPT.format(address=node.host.address))
        create_certificate(node.host.address, *(site.directory / f for f in ("tls.crt", "tls.key")))
        ca.set_default_address(node.host.address)
        node.run()
        ctl(node, "proxy", "enable", *ca.options)
        for name, command in _APPLICATIONS.items():
            flags = (f"--name={name}", f"--domains={name}.test", f"--replicas={_REPLICAS}")
            flags += ("--auto-port", f"--workdir={home}")
            ctl(node, "service", "create", *flags, "host", *command)
            site.client.wait(node.host.address, f"https://{name}.test")
            yield from _measure_requests(site, name, runs)
        for count in (20, 200):
            yield from _measure_new_domain(site, count, runs)


def _measure_requests(site: Site, name: str, runs: int) -> Iterator[Figure]:
    ports = _count_responses(site, f"{name}.test")
    assert len(ports) == _REPLICAS, ports
    for label, count in (("least", min(ports.values())), ("most", max(ports.values()))):
        yield Figure(f"{name}: share of the {label} used replica", 100 * count / ports.total(), "%")
    with _hand_written_nginx(site, list(ports)):
        for clients in _SECONDS_BY_CLIENTS:
            rounds = [
                {
                    key: _run_wrk(site, f"{name}.test:{port}", clients)
                    for key, port in _PORTS.items()
                }
                for _ in range(runs)
            ]
            label = f"{name}, {clients} clients"
            for key in _PORTS:
                yield Figure(f"{label}: {key}", statistics.median(r[key] for r in rounds), "1/s")
            for peer in _PEERS:
                ratio = statistics.median(rates["swarmd"] / rates[peer] for rates in rounds)
                yield Figure(f"{label}: ratio to {peer}", 100 * ratio, "%")


def _measure_conntrack() -> Iterator[Figure]:
    """Send requests at a fixed rate through one node to the replicas on another."""
    with lan() as net, single_node(net) as cluster, NetNode(net.host(), *OPTIONS) as worker:
        worker.join(cluster.manager.address, cluster.manager.worker_token)
        cluster.ctl("proxy", "enable")
        flags = (f"--replicas={_REPLICAS}", "--constraint=node.role==worker")
        cluster.create("web", "web.internal", *flags)
        cluster.get(url := "https://web.internal")
        hosts = {"proxy": cluster.manager.host, "replica": worker.host}
        client, peaks, start = cluster.client(), dict.fromkeys(hosts, 0), time.monotonic()
        for second in range(_CONNTRACK_SECONDS):
            with contextlib.closing(http.client.HTTPConnection("web.internal")) as connection:
                connection.sock = client.connect(cluster.manager.host.address, url)
                for index in range(_CONNTRACK_RATE):
                    time.sleep(max(0, start + second + index / _CONNTRACK_RATE - time.monotonic()))
                    connection.request("GET", "/")
                    response = connection.getresponse()
                    body = response.read()
                    assert response.status == http.HTTPStatus.OK, body
            for role, host in hosts.items():
                command = host.enter("cat", "/proc/sys/net/netfilter/nf_conntrack_count")
                peaks[role] = max(peaks[role], int(subprocess.check_output(command)))
        rate = _CONNTRACK_RATE * _CONNTRACK_SECONDS / (time.monotonic() - start)
    yield Figure("conntrack: requests", rate, "1/s")
    for role, peak in peaks.items():
        yield Figure(f"conntrack: most entries on the {role}'s node", peak, "")


def _count_responses(site: Site, domain: str) -> Counter[str]:
    """Count the responses of each replica to the requests of a single client connection."""
    counts = Counter[str]()
    with contextlib.closing(http.client.HTTPConnection(domain)) as connection:
        connection.sock = site.client.connect(site.node.host.address, f"https://{domain}")
        for _ in range(900):
            connection.request("GET", "/")
            counts[connection.getresponse().read().decode()] += 1
    return counts


@contextlib.contextmanager
def _hand_written_nginx(site: Site, ports: list[str]) -> Iterator[None]:
    servers = " ".join(f"server 127.0.0.1:{port};" for port in ports)
    (site.directory / "nginx.conf").write_text(_NGINX.format(servers=servers))
    command = ("nginx", "-e", "stderr", "-p", str(site.directory), "-c", "nginx.conf")
    # Like the proxy, it gets its own session, because the kernel divides CPU time by session.
    with subprocess.Popen(site.node.host.enter(*command), start_new_session=True) as process:
        try:
            wait((site.directory / "nginx.pid").exists, "nginx")
            yield
        finally:
            process.terminate()


def _run_wrk(site: Site, target: str, clients: int) -> float:
    """Return the requests per second of persistent connections. No request may fail."""
    seconds, script = _SECONDS_BY_CLIENTS[clients], site.directory / "wrk.lua"
    options = ("-t1", f"-c{clients}", f"-d{seconds}s", "--timeout=10s", f"--script={script}")
    command = site.outsider.enter("wrk", *options, f"https://{target}")
    output = subprocess.check_output(command, text=True, start_new_session=True)
    assert not re.search("Non-2xx|Socket errors", output), output
    return float(re.findall(r"Requests/sec:\s+(\S+)", output)[0])


def _measure_new_domain(site: Site, count: int, runs: int) -> Iterator[Figure]:
    """Add idle services up to `count` domains. Then time further names until they are served."""
    node, address = site.node, site.node.host.address
    existing = len(ctl(node, "service", "ls", "--quiet").split())
    for number in range(existing, count):
        flags = (f"--name=idle{number}", f"--domains=idle{number}.test", "--replicas=0")
        ctl(node, "service", "create", "--detach", "--auto-port", *flags, "host", "true")
    for number in range(existing, count):
        site.client.wait(address, f"https://idle{number}.test", 502, seconds=600)
    times = []
    for number in range(runs):
        name, start = f"new{count}-{number}.test", time.monotonic()
        ctl(node, "service", "update", "--detach", f"--domains=static.test,{name}", "static")
        site.client.wait(address, f"https://{name}")
        times.append(time.monotonic() - start)
    yield Figure(f"add a domain to {count}", statistics.median(times), "s")


if __name__ == "__main__":
    main()
