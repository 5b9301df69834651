"""A table of nftables as data, and what `nft` reads to make or change it (pure).

What `nft` reads at once is one transaction: each packet meets the old table or the new one. A
change says only what differs, so that its time does not grow with what is there.
"""

from collections.abc import Iterable, Iterator, Mapping
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field


@dataclass(frozen=True, slots=True)
class Elements:
    """A set or a map: what it is of, and what is in it."""

    kind: str
    elements: AbstractSet[str] = frozenset()


@dataclass(frozen=True, slots=True)
class Chain:
    """Rules in order, and where the kernel asks them; elsewhere other rules lead to them."""

    rules: tuple[str, ...]
    hook: str = ""


@dataclass(frozen=True, slots=True)
class Table:
    name: str
    sets: Mapping[str, Elements] = field(default_factory=dict)
    chains: Mapping[str, Chain] = field(default_factory=dict)


def render_delete(name: str) -> str:
    """Works whether it is there or not."""
    return f"add table ip {name}\ndelete table ip {name}\n"


def render_replace(table: Table) -> str:
    """The table anew, in place of what is there."""
    return render_delete(table.name) + f"add table ip {table.name}\n" + _lines(_additions(table))


def render_diff(old: Table, new: Table) -> str:
    """From one to the other; empty where nothing differs. Both are of one name."""
    return _lines(_steps(old, new)) if _frame(old) == _frame(new) else render_replace(new)


def _frame(table: Table) -> tuple[dict[str, str], dict[str, str]]:
    """What cannot be changed in a table that stands."""
    kinds = {name: one.kind for name, one in table.sets.items()}
    return kinds, {name: one.hook for name, one in table.chains.items() if one.hook}


def _steps(old: Table, new: Table) -> Iterator[str]:
    added = Table(
        new.name,
        chains={name: one for name, one in new.chains.items() if name not in old.chains},
    )
    changed = {
        name: one.rules
        for name, one in new.chains.items()
        if name in old.chains and old.chains[name] != one
    }
    gone = [name for name in old.chains if name not in new.chains]
    yield from _additions(added)
    for name, one in new.sets.items():
        before = old.sets[name].elements
        yield from _elements("delete", new.name, name, before - one.elements)
        yield from _elements("add", new.name, name, one.elements - before)
    for name, rules in changed.items():
        yield f"flush chain ip {new.name} {name}"
        yield from _rules(new.name, name, rules)
    for name in gone:
        yield f"flush chain ip {new.name} {name}"
        yield f"delete chain ip {new.name} {name}"


def _additions(table: Table) -> Iterator[str]:
    """Chains first, as elements lead to them; then elements, as rules ask for sets."""
    for name, one in table.chains.items():
        hook = f" {{ {one.hook} }}" if one.hook else ""
        yield f"add chain ip {table.name} {name}{hook}"
    for name, elements in table.sets.items():
        what = "map" if " : " in elements.kind else "set"
        yield f"add {what} ip {table.name} {name} {{ type {elements.kind}; }}"
        yield from _elements("add", table.name, name, elements.elements)
    for name, one in table.chains.items():
        yield from _rules(table.name, name, one.rules)


def _elements(verb: str, table: str, name: str, elements: AbstractSet[str]) -> Iterator[str]:
    if elements:
        yield f"{verb} element ip {table} {name} {{ {', '.join(sorted(elements))} }}"


def _rules(table: str, chain: str, rules: Iterable[str]) -> Iterator[str]:
    return (f"add rule ip {table} {chain} {rule}" for rule in rules)


def _lines(lines: Iterable[str]) -> str:
    return "".join(f"{line}\n" for line in lines)
