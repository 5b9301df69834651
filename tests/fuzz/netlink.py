"""Fuzz target: netlink framing terminates, and parsed attributes survive re-encoding."""

from workers.agent.networks.ingress import netlink

_ATTRIBUTES = netlink.attribute(1 | netlink.NESTED, netlink.attribute(2, b"abcde"))
SEEDS = [netlink.message(256, netlink.DUMP, _ATTRIBUTES + netlink.attribute(3, b"")) * 2]


def check(data: bytes) -> None:
    for index, (_, payload) in enumerate(netlink.messages(data)):
        assert index < len(data), "the parser does not advance"
        attributes = netlink.attributes(payload[netlink.FAMILY_LENGTH :])
        encoded = b"".join(netlink.attribute(*item) for item in attributes.items())
        assert attributes == netlink.attributes(encoded)
