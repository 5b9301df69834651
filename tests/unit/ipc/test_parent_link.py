"""A subprocess's link to its parent."""

from swarmd.config import NodeConfig
from swarmd.ipc.messages import CertificateRenewed, Managers, Ready
from swarmd.ipc.parent_link import ParentLink

CONFIG = NodeConfig(hostname="host")


def test_report_sends_the_message():
    sent = []
    ParentLink(CONFIG, sent.append).report(Ready())
    assert [Ready()] == sent


async def test_updates_arrive_in_order_until_eof():
    link = ParentLink(CONFIG, [].append)
    for message in (Managers(("a",)), CertificateRenewed(), None):
        link.deliver(message)
    assert [Managers(("a",)), CertificateRenewed()] == [update async for update in link.updates()]
