"""Real nodes with a replica that appends its host's name to a file each time it starts."""

import json

from swarmd import api
from swarmd.state.artifact_dirs import ArtifactDirs
from swarmd.state.state_dir import StateDir
from tests.support.nodes.cluster import wait

_PROGRAM = 'echo {{.Node.Hostname}} >> "$DATA_DIRECTORY/starts"; exec sleep 1000'


def ctl(manager, *args):
    result = manager.ctl(*args)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


def refusal(manager, *args):
    result = manager.ctl(*args)
    assert result.returncode != 0, result.stdout
    return result.stderr


def join(node, manager):
    (cluster,) = manager.call("ListClusters", api.ListClustersRequest()).clusters
    token = cluster.root_ca.join_tokens.worker
    node.environment |= {"SWARMD_JOIN_ADDR": manager.remote, "SWARMD_JOIN_TOKEN": token}
    node.start()


def create(manager, name, *flags, on=""):
    """Create the service. It starts on the host `on`, but has no constraint afterwards."""
    hosts = ctl(manager, "node", "ls", "--format={{.Hostname}}").split()
    others = [host for host in hosts if on and host != on]
    for host in others:
        ctl(manager, "node", "update", "--availability=pause", host)
    flags = (f"--name={name}", "--data-directory", "--update-monitor=1ms", "--timeout=60", *flags)
    ctl(manager, "service", "create", *flags, "host", "sh", "-c", _PROGRAM)
    for host in others:
        ctl(manager, "node", "update", "--availability=active", host)


def directory(node, name):
    return ArtifactDirs(StateDir(node.state_dir)).data / name / "1"


def wait_starts(node, name, *hosts):
    """Wait until the replica's directory on this node has seen exactly these starts."""
    path = directory(node, name) / "starts"
    wait(lambda: path.exists() and tuple(path.read_text().split()) == hosts, f"starts on {hosts}")


def listed(manager, name, field="State"):
    rows = map(json.loads, ctl(manager, "data", "ls", "--format={{json .}}").splitlines())
    return {row["Node"]: row[field] for row in rows if row["Service"] == name}


def wait_error(manager, name, text):
    wait(lambda: text in ctl(manager, "service", "ps", "--no-trunc", name), text)


def swarmd(node, *args):
    result = node.swarmd(*args)
    assert result.returncode == 0, result.stderr
    return result.stdout


def back_up(manager):
    """Take a backup, and return the arguments that restore it."""
    (manager.root / "pass").write_text("correct horse battery staple")
    args = (f"--passphrase-file={manager.root}/pass", f"{manager.root}/backup")
    ctl(manager, "backup", *args)
    return ("restore", "--force", *args)
