"""Fuzz target: netlink framing terminates, and parsed attributes survive re-encoding."""

from workers.common.nftables import netlink

_ATTRIBUTES = netlink.pack_attribute(1 | netlink.NESTED, netlink.pack_attribute(2, b"abcde"))
SEEDS = [netlink.pack_message(256, netlink.DUMP, _ATTRIBUTES + netlink.pack_attribute(3, b"")) * 2]


def check(data: bytes) -> None:
    for index, (_, payload) in enumerate(netlink.parse_messages(data)):
        assert index < len(data), "the parser does not advance"
        attributes = netlink.parse_attributes(payload[netlink.FAMILY_LENGTH :])
        encoded = b"".join(netlink.pack_attribute(*item) for item in attributes.items())
        assert attributes == netlink.parse_attributes(encoded)
