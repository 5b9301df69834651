"""A node of the current code that takes over the files of a release."""

import subprocess
import tarfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Final

from swarmd.cli.main import main as swarmd
from tests.stored_data import snapshots
from tests.stored_data.snapshots import HOME, Objects
from tests.support.host.namespaces import in_network_namespace
from tests.support.network.networks import Host, NetNode, lan
from tests.support.nodes.cluster import invoke_cli
from tests.support.nodes.unix_users import open_to_users
from tests.support.paths import ROOT
from tests.support.versions.releases import install_release

_RESOLV_CONF: Final = Path("/etc/resolv.conf")


def unpack(version: str, directory: Path, *prefixes: str) -> None:
    """Extract all files, or those with these prefixes. They keep their modes and times."""
    with tarfile.open(snapshots.state_path(version)) as archive:
        archive.extraction_filter = lambda member, _: member
        members = [member for member in archive if member.name.startswith(prefixes or "")]
        archive.extractall(directory, members)


def run_swarmd(state_dir: Path, *arguments: str, stdin: str = "") -> str:
    result = invoke_cli(swarmd, "swarmd", (*arguments, f"--state-dir={state_dir}"), stdin, {})
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


def dump(state_dir: Path) -> Objects:
    return snapshots.parse_dump(run_swarmd(state_dir, *snapshots.DUMP))


class Server(NetNode):
    def succeed(self, *arguments: str) -> str:
        """Run swarmctl, and return its output."""
        result = self.ctl(*arguments)
        assert result.returncode == 0, result.stdout + result.stderr
        return result.stdout

    def restore(self, version: str) -> None:
        arguments = ("restore", "--force", str(snapshots.backup_path(version)))
        with in_network_namespace(self.host.name):  # It probes the former manager's address.
            run_swarmd(self.state_dir, *arguments, stdin=snapshots.PASSPHRASE)


@contextmanager
def create_server() -> Iterator[Server]:
    """Create a node on a simulated host, because the data has addresses and a proxy.

    A deployed supervisord.conf refers to the node's paths and to swarmd, so `HOME` links to them.
    """
    options = ("--networks=auto", "--engine-addr=supervisor://")
    with lan() as net, Server(_readdress(net.host()), *options) as node, ExitStack() as undo:
        open_to_users(node)
        install_release(ROOT, node.root / "release")
        HOME.symlink_to(node.root)
        undo.callback(HOME.unlink)
        if _RESOLV_CONF.exists():  # A network would move away from the host's name server.
            (file := node.root / "resolv.conf").write_text("nameserver 192.0.2.53\n")
            subprocess.run(["mount", "--bind", file, _RESOLV_CONF], check=True)
            undo.callback(subprocess.run, ["umount", "--lazy", _RESOLV_CONF], check=True)
        yield node


def _readdress(host: Host) -> Host:
    """Give the host the former server's address, which is outside the stored networks."""
    script = f"address flush dev lan0\naddress add {snapshots.ADDRESS}/24 dev lan0"
    subprocess.run(host.enter("ip", "-batch", "-"), input=script, text=True, check=True)
    return replace(host, address=snapshots.ADDRESS)
