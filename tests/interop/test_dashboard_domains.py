"""Domains and their certificates in the dashboard, with a real proxy and Chromium."""

import shutil

import pytest

from swarmd.rules.labels import STACK
from tests.integration.https.sites import OPTIONS, Cluster
from tests.support.host.namespaces import in_network_namespace
from tests.support.network.networks import NetNode, lan
from tests.support.nodes.unix_users import NAMES, User, open_to_users
from tests.support.servers.browser import browser, skip_reason
from tests.support.servers.dashboard import (
    card,
    enable_dashboard,
    open_dashboard,
    overflows,
    wait_text,
)

pytestmark = [
    pytest.mark.interop,
    pytest.mark.skipif(bool(skip_reason()), reason=skip_reason()),
    pytest.mark.skipif(not shutil.which("nginx"), reason="not installed: nginx"),
    pytest.mark.timeout(240),
]


def test_domains_show_their_errors_and_certificates_to_users_of_the_stack():
    with lan() as net, NetNode(net.host(), *OPTIONS) as node:
        enable_dashboard(node)
        open_to_users(node)
        node.run()
        cluster = Cluster(node, net.host())
        names = "shop.internal,www.shop.internal=shop.internal"
        cluster.create("shop_web", names, f"--label={STACK}=shop")
        with in_network_namespace(node.host.name), browser(size=(390, 800)) as page:
            open_dashboard(page, node)
            error = cluster.wait_error("shop.internal", "the proxy is not enabled")
            assert error in wait_text(page, card("shop"), ".domains", "no certificate")
            wait_text(page, "document", "#problems", "^domains shop.internal and 1 more: the proxy")

            cluster.ctl("proxy", "enable")
            expected = (
                r"^shop.internal shop_web local expires [\d-]+"
                r" www.shop.internal redirect to shop.internal local expires [\d-]+ ?$"
            )
            wait_text(page, card("shop"), ".domains tbody", expected)
            wait_text(page, "document", "#problems", "^No problems detected")
            assert not overflows(page)

            cluster.create("bank_web", "bank.internal", f"--label={STACK}=bank")
            wait_text(page, card("bank"), ".domains", "bank.internal")
            page.open(User(node, NAMES[0]).grant("viewer", "--stack=shop").output("ui", "--print"))
            wait_text(page, card("shop"), ".domains tbody", expected)
            records = "import('/session.js').then(async (session) => {{ {} }})".format(
                "const live = session.readRecords(await session.request('/live'));"
                " for await (const batch of live) if (batch.length) return JSON.stringify(batch);"
            )
            snapshot = page.run(records)
            assert ("shop.internal" in snapshot, "bank" in snapshot) == (True, False)
