"""Parse signal names."""

import re
import signal
from typing import Final

_VALID: Final = frozenset(signal.valid_signals())


def parse(text: str) -> int:
    """Parse a signal number or name, with or without the SIG prefix, or raise ValueError."""
    name = text.upper().removeprefix("SIG")
    if re.fullmatch("[0-9]{1,3}", name):
        number = int(name)
    elif real_time := re.fullmatch(r"RT(MIN|MAX)([+-][0-9]{1,2})?", name):
        base = signal.SIGRTMIN if real_time[1] == "MIN" else signal.SIGRTMAX
        number = base + int(real_time[2] or 0)
    else:
        number = signal.Signals.__members__.get(f"SIG{name}", 0)
    if number not in _VALID:
        raise ValueError("must be a signal name or number, such as HUP")
    return int(number)
