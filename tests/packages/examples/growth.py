"""Follow "From one server to three", and check that the new servers break nothing."""

import pytest

from tests.packages.examples.steps import GUIDE, SITE, add_server, fetch
from tests.packages.manual import ADDRESSES, CURL, HAS_THREE_MANAGERS, blocks, placement
from tests.packages.ssh_access import allow_login

ADD_SERVERS, SPREAD = blocks("From one server to three")


@pytest.fixture(scope="class")
def servers(cloud, installed):
    servers = [add_server(cloud, installed, "node1")]
    for number, address in enumerate(ADDRESSES[1:], 2):
        servers.append(cloud.add_server(f"node{number}", address))
        allow_login(servers[0], servers[-1], address)
    return servers


def check_shop(cloud):
    for address in ADDRESSES:
        cloud.client.wait(f"{CURL} {address}:8000/up", 60)
        cloud.client.check(f"for _ in 1 2 3 4; do {CURL} {address}:8000; done")
    order = fetch(cloud, f"{SITE}/orders -X POST")["order"]
    cloud.client.wait(f"""{SITE} | grep '"shipped":{order},'""", 60)


class TestGrowth:
    def test_add_servers(self, cloud, server):
        copy, deploy = GUIDE["Start the programs"]
        server.check(copy + deploy)
        server.check("swarmctl service create --name bot --workdir /root/shop host sleep 1d")
        server.check(f"cd /srv/dist; {ADD_SERVERS}")
        server.check(HAS_THREE_MANAGERS)
        check_shop(cloud)

    def test_programs_stay_with_redis(self, cloud, server):
        assert "Warning" not in server.check("swarmctl service scale shop_web=4")
        assert placement(server, "shop_web") == ["node1"] * 4
        check_shop(cloud)
        server.check("swarmctl service scale shop_web=2; swarmd restart report")
        assert "orders: 2" in server.check(
            "swarmctl exec --one-off shop_web flask --app shop report"
        )

    def test_drain_activate_and_rebalance(self, cloud, server):
        status, output = server.run("swarmctl node drain --timeout 120 node1")
        assert (status, "6 tasks could not be replaced" in output) == (1, True), output
        assert output.count("every other node has rejected it") == 1, output
        assert output.count("dir: ") == 1, output
        server.check("swarmctl node activate node1")
        server.wait("[ $(swarmctl service ls | grep -cE ' (2/2|1/1) *($|[^( ])') = 4 ]", 90)
        assert "shares localhost with shop_redis" in server.check("swarmctl service rebalance -a")
        assert "6 unavailable" in server.run("swarmctl plan --drain node1")[1]
        check_shop(cloud)

    def test_separation_is_reported(self, server):
        server.check("""
            swarmctl service create --name far --depends-on shop_redis \
              --replicas-max-per-node 1 host sleep 1d
        """)
        output = server.check("swarmctl service scale far=3")
        assert "far on node2, node3 cannot reach shop_redis at localhost" in output
        assert "cannot reach shop_redis" in server.check("cd ~/shop; swarmd deploy")
        server.check("swarmd rm far")

    def test_programs_follow_the_data(self, cloud, servers, server):
        servers[1].check("apt-get install redis-server; systemctl disable --now redis-server")
        server.check("swarmctl data move shop_redis.1 node2")
        server.wait("! pgrep -x 'gunicorn|rq'", 90)
        assert placement(server, "shop_web") == ["node2"] * 2
        check_shop(cloud)

    def test_spread_the_programs(self, cloud, server):
        server.check(SPREAD)
        assert len(set(placement(server, "shop_web"))) == 2
        assert len(set(placement(server, "shop_worker"))) == 2
        check_shop(cloud)
        server.check("swarmd restart report")
        assert cloud.client.run(f"busybox nc -w 2 {ADDRESSES[1]} 6379 -e true")[0] == 1
