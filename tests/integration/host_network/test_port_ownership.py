"""A published port stays with its service."""

import pytest

from tests.support.network.two_hosts import ask, sh
from tests.support.nodes.cluster import wait

NEVER_HEALTHY = ("--health-cmd=false", "--health-start-period=1h")


@pytest.mark.parametrize("flags", [(), NEVER_HEALTHY], ids=["running", "starting"])
def test_another_services_task_gets_no_client(site, flags):
    node = site.first
    site.serve("other", node, 8080, "--network=back", "--no-isolate", *flags)
    wait(lambda: ":8080" in sh(node, "ss -ltn"), "the listener")
    wait(lambda: ask(site.task("app"), "all-tasks.other") == "other", "the task's own address")
    clients = [(site.client, node.host.address), (site.client, "fd77::1"), (node, "127.0.0.1")]
    assert ["web"] * 3 == [ask(*client) for client in clients]

    site.ctl("service", "scale", "--detach", "web=0")
    wait(lambda: ask(*clients[0]) == "ConnectionRefusedError", "the port to close")
    assert "other" not in [ask(*client) for client in clients]
    site.ctl("service", "rm", "other")
    site.ctl("service", "scale", "--detach", "web=1")
    node.settled()


def test_built_in_check_reaches_only_its_own_task(site):
    """The routing mesh lets the check through, and any other redirection fails it."""
    node = site.first
    flags = ("--health-tcp=8080", "--health-interval=200ms", "--health-action=withdraw")
    site.serve("checked", node, 8080, "--health-start-period=1h", *flags)

    def listing():
        return node.ctl("service", "ps", "--no-trunc", "checked").stdout

    wait(lambda: listing().lower().count("running") > 1, "the check to pass")
    chain = "type nat hook output priority -150; tcp dport 8080 dnat to 127.0.0.9;"
    sh(node, f"nft 'table ip detour {{ chain out {{ {chain} }}; }}'")
    try:
        wait(lambda: "closed or redirected" in listing(), "the check to fail")
    finally:
        sh(node, "nft delete table ip detour")
        site.ctl("service", "rm", "checked")
