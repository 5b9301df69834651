"""Fuzz target: the MessagePack and LZW readers for gossip raise only ValueError."""

import contextlib

from workers.manager.features.gossip import lzw, messages

_MEMBERS = b"\x06\x81\xa5Nodes\x01\x83\xa4Name\xd9\x01a\xa4Addr\xa4\x0a\0\0\x01\xa5State\xd0\0"
_CODES = [256, *_MEMBERS, 257]  # clear, literals, end
_LZW = sum(code << 9 * index for index, code in enumerate(_CODES)).to_bytes(48, "little")
SEEDS = [messages.EMPTY_MEMBER_LIST, _MEMBERS, b"\x09\x82\xa4Algo\0\xa3Buf\xc4\x30" + _LZW]


def check(data: bytes) -> None:
    with contextlib.suppress(ValueError):
        members = messages.parse_members(data)
        assert all(name in members.message for name in members.names)
    with contextlib.suppress(ValueError):
        assert len(lzw.decompress(data, 1_000)) <= 1_000
