"""Pluralization for messages."""


def counted(number: int, thing: str) -> str:
    """Return a count with its noun, such as "1 task" or "2 tasks"."""
    return f"{number} {thing}" if number == 1 else f"{number} {thing}s"
