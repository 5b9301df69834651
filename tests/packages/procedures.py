"""The procedures for upgrades, reboots and backups that several suites follow."""

import contextlib
import re

from tests.packages.manual import HAS_THREE_MANAGERS
from tests.support.manual.doc_page import DocPage

UPGRADING = DocPage("server/upgrade.md")
MAINTENANCE = DocPage("cluster/maintenance.md")
BACKUP = DocPage("features/backup.md")
PACKAGE = "./swarmd_VERSION_ARCH.deb"
"""The placeholder for the package's file."""
_UPGRADE_STOPPED, _ = DocPage("reference/upgrade-notes.md").blocks("From versions before")
UPGRADE_STOPPED = _UPGRADE_STOPPED.replace(PACKAGE, "/srv/dist/swarmd_*.deb")
"""Upgrades one server from any release."""
LIST_NODES, UPGRADE_NODE = MAINTENANCE.blocks("Upgrade by hand")


def reboot_node(cloud, server, manager, *, has_pinned_replica=False, unlisted=None):
    """Reboot one of three managers. The context `unlisted` removes it from the load balancer."""
    list_nodes, plan, drain, activate = (
        block.replace("node1", server.tree.name) for block in MAINTENANCE.blocks("Reboot by hand")
    )
    assert len(re.findall("Ready.*(Leader|Reachable)", manager.check(list_nodes))) == 3
    if has_pinned_replica:
        status, output = manager.run(plan)
        assert (status, "unavailable" in output, "affected" in output) == (4, True, True), output
        status, output = manager.run(drain)
        assert (status, "stopped" in output) == (1, True), output
    else:
        assert "move" in manager.check(plan)
        manager.check(drain)
    assert server.run("pgrep -f 'gunicor[n]|http[.]server|redis-server .*638[0]'") == (1, "")
    with unlisted or contextlib.nullcontext():
        cloud.power_off(server)
        cloud.power_on(server)
        # The other managers may not have noticed the reboot yet.
        server.wait(f"swarmd status && {HAS_THREE_MANAGERS}")
        manager.check(activate)


def create_backups(server):
    """Create and verify both kinds of backup; return the recovery key of cluster.backup."""
    create, create_nightly = BACKUP.blocks("Create a backup")
    (verify,) = BACKUP.blocks("Verify a backup")
    (key,) = re.findall(r"SWMBKP-1-\S+", server.check(create))
    server.check(f"echo {key} | {verify}")
    assert server.run(f"echo wrong | {verify}")[0] != 0

    server.check("echo 'a long passphrase' >/root/backup.pass; touch /mnt/nightly.backup")
    server.check(create_nightly)
    server.check(f"</root/backup.pass {verify.replace('cluster.backup', '/mnt/nightly.backup')}")
    return key
