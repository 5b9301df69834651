"""Fake Docker Engine gossip peers, and encoders for their messages."""

from collections.abc import Iterable, Mapping

from workers.manager.features.gossip.messages import Members, parse_members

ALIVE, DEAD = 0, 2


def pack(value) -> bytes:
    """Encode a value as old-format MessagePack, with the widths that Docker Engine uses."""
    match value:
        case None | bool():
            return {None: b"\xc0", False: b"\xc2", True: b"\xc3"}[value]
        case int():
            return _pack_int(value)
        case dict():
            size = len(value)
            start = bytes([0x80 | size]) if size < 16 else b"\xde" + size.to_bytes(2)
            return start + b"".join(pack(name) + pack(item) for name, item in value.items())
    data = value.encode() if isinstance(value, str) else value
    if len(data) < 32:
        return bytes([0xA0 | len(data)]) + data
    long = len(data) >= 1 << 16
    return (b"\xdb" if long else b"\xda") + len(data).to_bytes(4 if long else 2) + data


def _pack_int(value: int) -> bytes:
    if value < 0:
        return b"\xd3" + value.to_bytes(8, signed=True)
    if value < 128:
        return bytes([value])
    size = next(size for size in (1, 2, 4, 8) if value < 1 << 8 * size)
    return bytes([0xCB + size.bit_length()]) + value.to_bytes(size)


def compress(data: bytes) -> bytes:
    """Compress with LZW like Docker Engine: a clear code first and whenever the table is full."""
    packed = bytearray()
    codes: dict[bytes, int] = {}
    buffer = bits = 0
    width, last_code = 9, 257

    def write(code: int) -> None:
        nonlocal buffer, bits
        buffer |= code << bits
        bits += width
        while bits >= 8:
            packed.append(buffer & 255)
            buffer >>= 8
            bits -= 8

    def next_code() -> None:
        nonlocal width, last_code
        last_code += 1
        if last_code == 1 << width:
            width += 1
        if last_code == 4095:
            write(256)
            codes.clear()
            width, last_code = 9, 257

    prefix = b""
    write(256)
    for value in data:
        longer = prefix + bytes([value])
        if len(longer) == 1 or longer in codes:
            prefix = longer
            continue
        write(codes[prefix] if len(prefix) > 1 else prefix[0])
        next_code()
        if last_code > 257:
            codes[longer] = last_code
        prefix = longer[-1:]
    if prefix:
        write(codes[prefix] if len(prefix) > 1 else prefix[0])
        next_code()
    write(257)
    return bytes(packed) + bytes([buffer] if bits else [])


def members(
    addresses: Mapping[str, bytes], dead: Iterable[str] = (), networks: bytes = b""
) -> bytes:
    """Encode a member list from names and packed addresses."""
    header = {"Nodes": len(addresses), "UserStateLen": len(networks), "Join": False}
    entries = (
        {
            "Name": name,
            "Addr": address,
            "Port": 7946,
            "Meta": b"",
            "Incarnation": 1,
            "State": DEAD if name in dead else ALIVE,
            "Vsn": bytes([1, 5, 2, 0, 0, 0]),
        }
        for name, address in addresses.items()
    )
    return b"\x06" + pack(header) + b"".join(map(pack, entries)) + networks


def address_of(host: str) -> bytes:
    return bytes(int(part) for part in host.split("."))


class Engine:
    """A gossip peer. Its member list includes itself."""

    def __init__(self, host: str, generation: int = 1) -> None:
        self.name = f"{host}-{generation}"
        self.members = {self.name: address_of(host)}

    def push_pull(self, message: bytes) -> Members:
        """Merge a received member list and return the previous list."""
        previous = parse_members(members(self.members))
        for name in parse_members(message).names:
            member = name.decode()
            self.members[member] = address_of(member.rpartition("-")[0])
        return previous
