"""`swarmd doctor` on hosts with real problems."""

import json
import os
import platform
import shutil
import socket
import subprocess
import sys

import pytest

from swarmd.cli.doctor import disk, host, network
from swarmd.config import NodeConfig
from swarmd.state import peers_file
from tests.support.faults import disks
from tests.support.host.ports import free_port
from tests.support.network import networks
from tests.support.nodes.cluster import RealNode

NFTABLES_DROP = "nft 'add table inet fw; add chain inet fw incoming { type filter hook input priority 0; policy drop; }; add chain inet fw routed { type filter hook forward priority 0; policy drop; }'"  # noqa: E501
IPTABLES_DROP = "iptables -P INPUT DROP; iptables -P FORWARD DROP"


def run_doctor(directory, settings, enter=lambda *command: command):
    config = directory / "swarmd.toml"
    config.write_text(f'listen-control-api = "{directory}/s"\n{settings}')
    options = ["--json", f"--state-dir={directory}/state", f"--config={config}"]
    command = enter(sys.executable, "-m", "swarmd", "doctor", *options)
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    assert result.stdout, result.stderr
    return result.returncode, json.loads(result.stdout)


def filter_findings(findings, check):
    return [finding for finding in findings if finding["check"] == check]


@pytest.fixture(scope="module")
def node():
    with RealNode() as node:
        node.run()
        yield node


def test_running_node_does_not_conflict_with_its_own_port(node):
    result = node.swarmd("doctor")
    assert result.returncode == 0, result.stdout
    assert f"this node listens on {node.remote}" in result.stdout


@pytest.mark.parametrize(
    "text",
    [
        'log-levle = "info"',
        "log-level = info",
        'log-level = "loud"',
        'engine-addr = "x"',
        'engine-addr = "supervisor:/"',
        'store = "etcd"',
    ],
)
def test_invalid_file_is_an_error_while_the_node_runs(node, tmp_path, monkeypatch, text):
    monkeypatch.setitem(node.environment, "PATH", str(tmp_path))  # without etcd
    (path := tmp_path / "swarmd.toml").write_text(text)
    result = node.swarmd("doctor", "--json", f"--config={path}")
    assert result.returncode == 1, result.stderr
    (finding,) = filter_findings(json.loads(result.stdout), "options")
    assert f"the next start will fail: {path}" in finding["message"]


def test_port_conflict_names_the_process(tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as listener:
        address = f"127.0.0.1:{listener.getsockname()[1]}"
        status, findings = run_doctor(tmp_path, f'listen-remote-api = "{address}"')
    (finding,) = filter_findings(findings, "ports")
    assert (status, finding["severity"]) == (1, "error")
    assert f"PID {os.getpid()}" in finding["fix"]
    assert not (tmp_path / "state").exists()


def test_unreachable_manager_is_an_error_only_if_no_other_is_reachable(node, tmp_path):
    def severities(*addresses):
        managers = [{"node_id": address, "addr": address} for address in addresses]
        (tmp_path / "state.json").write_text(json.dumps(managers))
        findings = network.check_managers(NodeConfig(state_dir=tmp_path))
        return [finding.severity for finding in findings]

    down = f"127.0.0.1:{free_port()}"
    assert severities(down) == ["error"]
    assert severities(node.remote, down) == ["ok", "warning"]


def test_managers_are_checked_if_their_list_is_damaged(node, tmp_path):
    (tmp_path / "worker").mkdir()
    peers_file.save(tmp_path / "state.json", [peers_file.Remote("m", node.remote)])
    (tmp_path / "state.json").write_text("{")
    (finding,) = network.check_managers(NodeConfig(state_dir=tmp_path))
    assert finding.severity == "ok"


@pytest.mark.skipif(os.getuid() != 0, reason="overlay networks require root")
@pytest.mark.parametrize(
    ("name", "tools_fix", "etcd_fix"),
    [
        ("debian", "apt-get install iproute2 nftables util-linux", "apt-get install etcd-server"),
        ("rhel", "dnf install iproute nftables util-linux", "download etcd from https://"),
    ],
)
def test_missing_programs_are_reported_with_their_packages(
    tmp_path, monkeypatch, name, tools_fix, etcd_fix
):
    monkeypatch.setattr(platform, "freedesktop_os_release", lambda: {"ID": name})
    monkeypatch.setenv("PATH", str(tmp_path))
    tools, etcd = host.check_programs(NodeConfig(state_dir=tmp_path, store="etcd"))
    assert tools.fix == tools_fix
    assert etcd.severity == "error"
    assert etcd.message.endswith("which is not on PATH")
    assert etcd.fix.startswith(etcd_fix)


def test_one_server_needs_no_etcd(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(tmp_path))
    (etcd,) = host.check_programs(NodeConfig(state_dir=tmp_path, networks="off"))
    assert (etcd.severity, etcd.fix) == ("skipped", "")
    assert "etcd" in etcd.message.partition(": ")[2]  # A refused promotion refers to this.


def test_old_etcd_is_not_fixed_by_installing_its_package(tmp_path, monkeypatch):
    (tmp_path / "etcd").write_text("#!/bin/sh\necho 'etcd Version: 3.3.25'\n")
    (tmp_path / "etcd").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    (etcd,) = host.check_programs(NodeConfig(state_dir=tmp_path, networks="off"))
    assert etcd.fix.startswith("replace it with a release from https://")


def test_small_volatile_disk_is_reported():
    with disks.tmpfs_mounts() as mount:
        space, persistence = disk.check_disk(NodeConfig(state_dir=mount("size=10m") / "state"))
    assert space.severity == "error"
    assert "only 10.0 MiB" in space.message
    assert "is on tmpfs" in persistence.message


def test_vxlan_rule_that_needs_conntrack_is_reported(tmp_path):
    rule = "nft 'add rule inet fw incoming ct state new,established accept'"
    with networks.lan() as lan:
        machine = lan.host()
        subprocess.run(machine.enter("sh", "-ec", f"{NFTABLES_DROP}; {rule}"), check=True)
        settings = f'listen-remote-api = "{machine.address}:4242"'
        findings = filter_findings(run_doctor(tmp_path, settings, machine.enter)[1], "firewall")
    assert "blocks 4789/udp" in findings[0]["message"]


def test_firewall_is_checked_on_a_server_with_a_closed_cluster_port(tmp_path):
    with networks.lan() as lan:
        machine = lan.host()
        script = f"{NFTABLES_DROP}; ip route replace default dev lan0"
        subprocess.run(machine.enter("sh", "-ec", script), check=True)
        settings = 'listen-remote-api = "127.0.0.1:4242"'
        findings = filter_findings(run_doctor(tmp_path, settings, machine.enter)[1], "firewall")
    ports = [finding["message"].split()[3] for finding in findings]
    assert ports == ["25353/udp", "25353/tcp", "20000/tcp", "published", "published"], findings


@pytest.mark.parametrize("rules", [NFTABLES_DROP, IPTABLES_DROP], ids=["nftables", "iptables"])
def test_printed_commands_open_the_firewall(tmp_path, rules):
    if not shutil.which(program := rules.split()[0]):
        pytest.skip(f"{program} is not installed")
    with networks.lan() as lan:
        machine = lan.host()
        settings = f'listen-remote-api = "{machine.address}:4242"'
        subprocess.run(machine.enter("sh", "-c", rules), check=True)

        blocked = filter_findings(run_doctor(tmp_path, settings, machine.enter)[1], "firewall")
        ports = [finding["message"].split()[3] for finding in blocked]
        assert ports[:5] == ["4242/tcp", "4789/udp", "25353/udp", "25353/tcp", "20000/tcp"], blocked
        assert ports[5:] == ["published"] * 2, blocked
        for finding in blocked:
            fix = finding["fix"].replace("NODE_SUBNET", "10.0.0.0/24")
            subprocess.run(machine.enter("sh", "-c", fix), check=True)

        (finding,) = filter_findings(run_doctor(tmp_path, settings, machine.enter)[1], "firewall")
        assert finding["severity"] == "ok"
