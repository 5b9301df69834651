"""Grow the web application example to three managers, and reboot them."""

import re

import pytest

from tests.packages.manual import ADDRESSES, CURL, HAS_THREE_MANAGERS, POSTPONE_JOBS, placement
from tests.packages.procedures import MAINTENANCE
from tests.packages.real_hosts import LIMIT_SSH, REJECTED_LOGINS, hold_apt_locks
from tests.packages.rolls.steps import (
    NEW_PACKAGE,
    ROLL,
    create_servers,
    deploy_shop,
    no_failed_requests,
    refusal,
    request,
    run_with_reboots,
    start_roll,
)

pytestmark = [pytest.mark.usefixtures("stop_after_a_failure"), pytest.mark.timeout(1800)]
DRY_RUN, PLAN, PATCH = MAINTENANCE.blocks("Patch and reboot every node")
(WITH_HOOKS,) = MAINTENANCE.blocks("Take nodes out of a load balancer")
AVAILABILITY = "swarmctl node ls --format '{{.Availability}}{{.Problems}}'"


@pytest.fixture(scope="module")
def servers(cloud):
    servers = create_servers(cloud, cloud.add_server("template", "10.0.0.9"), "root")
    servers[0].check(f"""
        apt install {NEW_PACKAGE}
        {POSTPONE_JOBS}
        swarmd start
    """)
    deploy_shop(cloud, servers[0])
    return servers


def test_unsafe_reboots_are_refused(cloud, servers):
    assert "node1 would not start swarmd at boot" in refusal(cloud.client, DRY_RUN)
    servers[0].check("systemctl enable swarmd; swarmctl cluster update --autolock")
    assert "node1 would come back locked" in refusal(cloud.client, PATCH)
    servers[0].check("swarmctl cluster update --no-autolock")
    assert "node1 runs this command" in refusal(servers[0], PATCH)
    assert re.search("(?s)With one manager.*use --yes", refusal(cloud.client, PATCH))
    assert cloud.client.check(AVAILABILITY) == "Active"


def test_only_server_reboots_after_a_confirmation(cloud, servers):
    """Its firewall limits SSH connections, apt is busy, and sshd starts late."""
    servers[0].check(f"""{LIMIT_SSH}
        mkdir /etc/systemd/system/ssh.service.d
        printf '[Service]\\nExecStartPre=sleep 8' >/etc/systemd/system/ssh.service.d/late.conf
        {hold_apt_locks(until="grep -s waiting /run/swarmd-roll/output")}
    """)
    output, rebooted = run_with_reboots(cloud, servers, f"echo y | {PATCH}")
    servers[0].check("rm /etc/systemd/system/ssh.service.d/late.conf")
    assert "| waiting for python3" in output
    assert servers[0].check(REJECTED_LOGINS) == "0"
    assert "down during the reboot: shop_db.1, shop_web.1, shop_web.2" in output
    assert rebooted == ["node1"]
    assert "book" in cloud.client.check(request(ADDRESSES[0]))


def test_two_commands_make_three_managers(cloud, servers):
    # This replica has local data, but no pin.
    cloud.client.check("""
        swarmctl service create --name files --sandbox --user shop --writable-path /var/mail \
          host sleep 1d
    """)
    for address in ADDRESSES[1:]:
        add = f"swarmctl node add ssh://root@{address} --manager --package {NEW_PACKAGE}"
        cloud.client.check(add)
    cloud.client.check(f"{HAS_THREE_MANAGERS}; swarmctl service rebalance shop_web")


def test_plan_names_the_replicas_that_will_be_down(cloud):
    output = cloud.client.check(DRY_RUN)
    heading, *_, affected, only_here = PLAN.splitlines()
    assert output.startswith(heading)
    assert f"down during the reboot: files.1, shop_db.1\n{affected}" in output
    assert only_here.partition(": ")[2] in " ".join(output.partition("only here:")[2].split())
    assert re.search(r"3\. node\d \(leader", output)


def test_reboots_fail_no_request_and_resume_after_a_killed_client(cloud, servers):
    client = cloud.client
    order = re.findall(r"\d\. (node\d)", client.check(DRY_RUN))
    first = next(server for server in servers if server.tree.name == order[0])
    # The database must still run when its server begins to shut down.
    command = f"{WITH_HOOKS.strip()} -- 'pgrep -cx postgres >>/runs; true'"
    with no_failed_requests(cloud, "/static/hours", "open"):
        kill = start_roll(cloud, command)
        client.wait("grep draining /run/roll.log", 60)
        first.wait(f"{CURL} localhost/swarmd-health 2>&1 | grep 503", 60)
        first.wait_for_halt()
        client.check(kill)
        cloud.finish_reboot(first)
        client.wait("swarmctl node ls | grep rebooting", 60)
        output, rebooted = run_with_reboots(cloud, servers, command)

    assert sorted(rebooted) == sorted(order[1:])
    assert "Rebooted 3 nodes" in output
    assert [int(server.check("cat /runs")) > 0 for server in servers] == [True, False, False]
    hooks = [f"{verb} {name}" for name in (order[0], *rebooted) for verb in ("remove", "add")]
    assert client.check("cat /run/balancer.log").splitlines() == hooks
    assert client.check(AVAILABILITY).split() == ["Active"] * 3
    assert len(set(placement(client, "shop_web"))) == 2
    assert set(client.check("swarmctl service ps files --format '{{.Node}}'").split()) == {"node1"}
    assert "its server is about to reboot" in client.check("swarmctl explain shop_web")
    for address in ADDRESSES:
        client.check(f"{request(address)} | grep book; {CURL} {address}/swarmd-health")


def test_failed_command_reboots_nothing_and_restores_the_availability(cloud, servers):
    cloud.client.check("swarmctl node pause node1 node2 node3")
    output = refusal(cloud.client, f"{ROLL} --reboot -- 'echo no space; exit 100'")
    assert re.search(r"\| no space\n.*stopped at node\d: the command failed .* 100", output)
    assert cloud.client.check(AVAILABILITY).split() == ["Pause"] * 3
    assert not any(server.has_halted() for server in servers)


def test_missing_manager_prevents_a_roll(cloud, servers):
    cloud.power_off(servers.pop())
    cloud.client.wait("swarmctl node ls | grep Unreachable", 60)
    assert "manager node3 is unreachable" in refusal(cloud.client, f"{ROLL} --reboot --yes")
