"""Debian servers in an isolated network that is laid out like a cloud's.

The servers are in 10.0.0.0/24 and have only a default route. Their name server and Python package
index are in the next subnet, and the client is outside the private block. A server can also have a
public interface, which then has the default route and drops packets from private addresses.
"""

import contextlib
import subprocess
import sys
import uuid
from collections.abc import Iterator
from pathlib import Path

from tests.packages.layers import Layer
from tests.packages.system import System, SystemdSystem

CLIENT = "203.0.113.2"
NAME_SERVER = "10.0.1.2"
INDEX = "index.example.com"
_GATEWAY = "10.0.0.254"
_PUBLIC_GATEWAY = "198.51.100.254"


class Cloud(contextlib.ExitStack):
    """A router, a client and servers, each with its own copy of a root file system."""

    def __init__(self, image: Path, dist: Path, directory: Path, *, layered: bool) -> None:
        """`layered` copies are overlay mounts. They are fast, but their image must not change."""
        super().__init__()
        self._layered = layered
        self._disks: dict[Path, contextlib.ExitStack] = {}
        self._image = image
        self._dist = dist
        self._directory = directory
        self._power: dict[SystemdSystem, contextlib.ExitStack] = {}
        self._public: set[SystemdSystem] = set()
        self._layers: dict[Path, Layer] = {}

    def start_network(self) -> None:
        tree = self._copy(self._image, "router")
        self._router = self.enter_context(System(tree, self._dist))
        self.client = self.enter_context(System(tree, self._dist))
        _configure_links(
            self._router,
            "link add lan address 02:00:00:00:01:00 up type bridge",
            f"link add wan up type veth peer eth0 netns {self.client.init.pid}",
            "link add public address 02:00:00:00:03:00 up type bridge",
            f"address add {_GATEWAY}/24 dev lan",
            f"address add {_PUBLIC_GATEWAY}/24 dev public",
            f"address add {NAME_SERVER}/32 dev lo",
            "address add 203.0.113.1/24 dev wan",
        )
        _configure_links(
            self.client,
            "link set eth0 up",
            f"address add {CLIENT}/24 dev eth0",
            "route add default via 203.0.113.1",
        )
        self._router.check(f"""
            sysctl net.ipv4.ip_forward=1
            apt-get update
            apt-get install -y dnsmasq-base
            dnsmasq --no-resolv --local=/#/ --host-record={INDEX},backup.example.com,{NAME_SERVER}
            mkdir /srv/index
            busybox httpd -h /srv/index
        """)

    def publish_wheels(self, requirements: Path, python: str) -> None:
        """Add the wheels of a requirements file to the package index."""
        index = self._router.tree / "srv/index"
        options = (f"--python-version={python}", "--only-binary=:all:", f"--dest={index}")
        download = [sys.executable, "-m", "pip", "download", "-qr", requirements, *options]
        subprocess.run(download, check=True)
        links = [f'<a href="{wheel.name}"></a>' for wheel in index.iterdir()]
        (index / "index.html").write_text("\n".join(links))

    def start_backup_server(self) -> None:
        """Serve restic repositories at backup.example.com:8000."""
        self._router.check("""
            apt-get install -y restic-rest-server
            restic-rest-server --no-auth --path /srv/backups &>/dev/null &
        """)
        self._router.wait(f"curl {NAME_SERVER}:8000")

    def add_server(
        self,
        name: str,
        address: str,
        image: Path | None = None,
        *,
        public: str = "",
        disk: str = "",
    ) -> SystemdSystem:
        """Boot a server from the base image, or from a copy of another server's files.

        With a kind of `disk` from `power.KINDS`, a power cut loses its unsynced writes.
        """
        tree = self._copy(image or self._image, name, disk)
        settings = {
            "hostname": name,
            "hosts": f"127.0.0.1 localhost\n::1 localhost\n127.0.1.1 {name}",
            "machine-id": uuid.uuid4().hex,
            "apt/apt.conf.d/assume-yes": 'APT::Get::Assume-Yes "true";',
            "dpkg/dpkg.cfg.d/unsafe-io": "force-unsafe-io",
            "pip.conf": f"[global]\nno-index=1\nfind-links=http://{INDEX}/\ntrusted-host={INDEX}",
            "systemd/network/eth0.network": "[Match]\nName=eth0\n[Network]\nIPv6AcceptRA=no\n"
            f"Address={address}/24\nGateway={_GATEWAY}\nDNS={NAME_SERVER}",
        }
        if public:
            settings["systemd/network/eth0.network"] = (
                f"[Match]\nName=eth0\n[Network]\nIPv6AcceptRA=no\nAddress={address}/24\n"
                f"DNS={NAME_SERVER}\n[Route]\nDestination=10.0.0.0/16\nGateway={_GATEWAY}"
            )
            settings["systemd/network/eth1.network"] = (
                f"[Match]\nName=eth1\n[Network]\nIPv6AcceptRA=no\nAddress={public}/24\n"
                f"Gateway={_PUBLIC_GATEWAY}\nIPv4ReversePathFilter=strict"
            )
        for path, text in settings.items():
            (tree / "etc" / path).write_text(f"{text}\n")
        (tree / "etc/resolv.conf").unlink(missing_ok=True)
        (tree / "etc/resolv.conf").symlink_to("../run/systemd/resolve/stub-resolv.conf")
        server = SystemdSystem(tree, self._dist)
        self._power[server] = self.enter_context(contextlib.ExitStack())
        if public:
            self._public.add(server)
        self.power_on(server)
        server.check("systemctl enable --now systemd-networkd systemd-networkd-wait-online")
        return server

    def power_on(self, server: SystemdSystem, *, wait: bool = True) -> None:
        pid = self._power[server].enter_context(server).init.pid
        number = list(self._power).index(server)
        for index, (port, bridge) in enumerate(self._ports(server).items()):
            peer = f"eth{index} address 02:00:00:{index:02x}:00:{number:02x} netns {pid}"
            link = f"link add {port} up master {bridge} type veth peer {peer}"
            _configure_links(self._router, link)
        if wait:
            server.wait_for_boot()

    def power_off(self, server: SystemdSystem) -> None:
        server.shut_down()
        self._unplug(server)

    def finish_reboot(self, server: SystemdSystem) -> None:
        """Wait until the server has shut itself down, and boot it, as its firmware would."""
        server.wait_for_halt()
        self._unplug(server)
        self.power_on(server)

    def _unplug(self, server: SystemdSystem) -> None:
        self._power[server].close()
        # The network namespace can outlive its processes, and would keep the server's addresses.
        for port in self._ports(server):
            with contextlib.suppress(subprocess.CalledProcessError):
                _configure_links(self._router, f"link del {port}")

    def _ports(self, server: SystemdSystem) -> dict[str, str]:
        """Map the router's end of each of the server's links to its bridge."""
        public = {f"pub{server.init.pid}": "public"} if server in self._public else {}
        return {f"port{server.init.pid}": "lan", **public}

    def cut_power(self, server: SystemdSystem) -> None:
        """Kill all of the server's processes. Without a `disk`, it keeps its unsynced writes."""
        layer = self._layers.get(server.tree)
        with layer.power_cut(server.cgroup) if layer else contextlib.nullcontext():
            _configure_links(self._router, *(f"link del {port}" for port in self._ports(server)))
            self._power[server].close()

    @contextlib.contextmanager
    def disconnected(self, server: SystemdSystem) -> Iterator[None]:
        ports = self._ports(server)
        _configure_links(self._router, *(f"link set {port} nomaster" for port in ports))
        yield
        _configure_links(self._router, *(f"link set {port} master {ports[port]}" for port in ports))

    def destroy(self, server: SystemdSystem) -> None:
        """Cut the server's power and discard its disk."""
        self.cut_power(server)
        self._disks.pop(server.tree).close()

    def _copy(self, image: Path, name: str, disk: str = "") -> Path:
        tree = self._directory / name
        if not self._layered:
            subprocess.run(["cp", "-a", image, tree], check=True)
            return tree
        layer = self._layers[tree] = Layer(image, tree, disk)
        layer.mount()
        self._disks[tree] = self.enter_context(contextlib.ExitStack())
        self._disks[tree].callback(layer.unmount)
        return tree


def _configure_links(system: System, *commands: str) -> None:
    command = ["nsenter", f"--target={system.init.pid}", "--net", "ip", "-batch", "-"]
    subprocess.run(command, input="\n".join(commands), text=True, check=True)
