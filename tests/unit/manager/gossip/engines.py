"""Engines as their gossip sees each other, and their messages as they write them."""

from collections.abc import Iterable, Mapping

from workers.manager.gossip.messages import Members, parse_members

ALIVE, DEAD = 0, 2


def pack(value) -> bytes:
    """MessagePack of the old kind, with the widths that engines choose."""
    match value:
        case None | bool():
            return {None: b"\xc0", False: b"\xc2", True: b"\xc3"}[value]
        case int():
            return _number(value)
        case dict():
            size = len(value)
            start = bytes([0x80 | size]) if size < 16 else b"\xde" + size.to_bytes(2)
            return start + b"".join(pack(name) + pack(one) for name, one in value.items())
    data = value.encode() if isinstance(value, str) else value
    if len(data) < 32:
        return bytes([0xA0 | len(data)]) + data
    long = len(data) >= 1 << 16
    return (b"\xdb" if long else b"\xda") + len(data).to_bytes(4 if long else 2) + data


def _number(value: int) -> bytes:
    if value < 0:
        return b"\xd3" + value.to_bytes(8, signed=True)
    if value < 128:
        return bytes([value])
    size = next(size for size in (1, 2, 4, 8) if value < 1 << 8 * size)
    return bytes([0xCB + size.bit_length()]) + value.to_bytes(size)


def compress(data: bytes) -> bytes:
    """LZW, as engines write it: a clear first, and whenever the table is full."""
    packed = bytearray()
    codes: dict[bytes, int] = {}
    waiting = bits = 0
    width, newest = 9, 257

    def write(code: int) -> None:
        nonlocal waiting, bits
        waiting |= code << bits
        bits += width
        while bits >= 8:
            packed.append(waiting & 255)
            waiting >>= 8
            bits -= 8

    def count() -> None:
        nonlocal width, newest
        newest += 1
        if newest == 1 << width:
            width += 1
        if newest == 4095:
            write(256)
            codes.clear()
            width, newest = 9, 257

    before = b""
    write(256)
    for value in data:
        longer = before + bytes([value])
        if len(longer) == 1 or longer in codes:
            before = longer
            continue
        write(codes[before] if len(before) > 1 else before[0])
        count()
        if newest > 257:
            codes[longer] = newest
        before = longer[-1:]
    if before:
        write(codes[before] if len(before) > 1 else before[0])
        count()
    write(257)
    return bytes(packed) + bytes([waiting] if bits else [])


def members(listed: Mapping[str, bytes], dead: Iterable[str] = (), networks: bytes = b"") -> bytes:
    """Names and addresses, as one engine tells them to another."""
    header = {"Nodes": len(listed), "UserStateLen": len(networks), "Join": False}
    each = (
        {
            "Name": name,
            "Addr": address,
            "Port": 7946,
            "Meta": b"",
            "Incarnation": 1,
            "State": DEAD if name in dead else ALIVE,
            "Vsn": bytes([1, 5, 2, 0, 0, 0]),
        }
        for name, address in listed.items()
    )
    return b"\x06" + pack(header) + b"".join(map(pack, each)) + networks


def address_of(host: str) -> bytes:
    return bytes(int(part) for part in host.split("."))


class Engine:
    """At one address, under one name; `knows` is its list, with itself in it."""

    def __init__(self, host: str, generation: int = 1) -> None:
        self.name = f"{host}-{generation}"
        self.members = {self.name: address_of(host)}

    def push_pull(self, told: bytes) -> Members:
        """Its list as it was, while it adds what it is told."""
        answer = parse_members(members(self.members))
        for name in parse_members(told).names:
            found = name.decode()
            self.members[found] = address_of(found.rpartition("-")[0])
        return answer
