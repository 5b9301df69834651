"""IP address parsing."""

import ipaddress

Address = ipaddress.IPv4Address | ipaddress.IPv6Address


def parse(text: str) -> Address | None:
    """Parse an IP address, or return None. IPv4-mapped addresses are converted to IPv4."""
    if "%" in text:  # a zone ID is only meaningful on one host
        return None
    try:
        address = ipaddress.ip_address(text)
    except ValueError:
        return None
    return getattr(address, "ipv4_mapped", None) or address
