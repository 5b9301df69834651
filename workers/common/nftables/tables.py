"""A data model for nftables tables, and the `nft` scripts that create or update them.

Each script runs as one transaction, so a packet sees either the old table or the new one. An update
contains only the differences, so its cost does not depend on the size of the table.

The name of every chain, set, map and object starts with `sw-`. nft cannot quote these names, and
its new versions turn ordinary words such as `vxlan` into keywords.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field


@dataclass(frozen=True, slots=True)
class Elements:
    """The type and contents of a set or map."""

    kind: str
    elements: AbstractSet[str] = frozenset()


@dataclass(frozen=True, slots=True)
class Chain:
    """An ordered list of rules. A chain without a hook is only reached from other rules."""

    rules: tuple[str, ...]
    hook: str = ""


@dataclass(frozen=True, slots=True)
class Table:
    name: str
    sets: Mapping[str, Elements] = field(default_factory=dict)
    chains: Mapping[str, Chain] = field(default_factory=dict)
    family: str = "ip"
    timeouts: Mapping[str, str] = field(default_factory=dict)
    """The definition of each `ct timeout` object."""

    def __post_init__(self) -> None:
        assert all(name.startswith("sw-") for name in (*self.sets, *self.chains, *self.timeouts))

    @property
    def reference(self) -> str:
        return f"{self.family} {self.name}"


def round_robin(values: Sequence[str]) -> str:
    """Return an expression that evaluates to each of the values in turn."""
    entries = ", ".join(f"{index} : {value}" for index, value in enumerate(values))
    return f"numgen inc mod {len(values)} map {{ {entries} }}"


def render_delete(name: str, family: str = "ip") -> str:
    """Return a script that deletes a table, and succeeds even if it does not exist."""
    return f"add table {family} {name}\ndelete table {family} {name}\n"


def render_replace(table: Table) -> str:
    """Return a script that replaces the entire table."""
    return (
        render_delete(table.name, table.family)
        + f"add table {table.reference}\n"
        + _join_lines(_add_commands(table))
    )


def render_diff(old: Table, new: Table) -> str:
    """Return a script that updates a table from `old` to `new`, or "" if they are equal."""
    return (
        _join_lines(_diff_commands(old, new))
        if _schema(old) == _schema(new)
        else render_replace(new)
    )


def _schema(table: Table) -> tuple[Mapping[str, str], ...]:
    """Return the set types, chain hooks and timeouts, which an update cannot change."""
    kinds = {name: elements.kind for name, elements in table.sets.items()}
    hooks = {name: chain.hook for name, chain in table.chains.items() if chain.hook}
    return kinds, hooks, table.timeouts


def _diff_commands(old: Table, new: Table) -> Iterator[str]:
    added = Table(
        new.name,
        family=new.family,
        chains={name: chain for name, chain in new.chains.items() if name not in old.chains},
    )
    changed = {
        name: chain.rules
        for name, chain in new.chains.items()
        if name in old.chains and old.chains[name] != chain
    }
    removed = [name for name in old.chains if name not in new.chains]
    yield from _add_commands(added)
    for name, new_set in new.sets.items():
        before = old.sets[name].elements
        yield from _element_commands("delete", new.reference, name, before - new_set.elements)
        yield from _element_commands("add", new.reference, name, new_set.elements - before)
    for name, rules in changed.items():
        yield f"flush chain {new.reference} {name}"
        yield from _rule_commands(new.reference, name, rules)
    for name in removed:
        yield f"flush chain {new.reference} {name}"
        yield f"delete chain {new.reference} {name}"


def _add_commands(table: Table) -> Iterator[str]:
    """Yield commands in dependency order: elements refer to chains, and rules refer to sets."""
    for name, definition in table.timeouts.items():
        yield f"add ct timeout {table.reference} {name} {{ {definition} }}"
    for name, chain in table.chains.items():
        hook = f" {{ {chain.hook} }}" if chain.hook else ""
        yield f"add chain {table.reference} {name}{hook}"
    for name, elements in table.sets.items():
        keyword = "map" if " : " in elements.kind else "set"
        yield f"add {keyword} {table.reference} {name} {{ type {elements.kind}; }}"
        yield from _element_commands("add", table.reference, name, elements.elements)
    for name, chain in table.chains.items():
        yield from _rule_commands(table.reference, name, chain.rules)


def _element_commands(
    verb: str, table: str, name: str, elements: AbstractSet[str]
) -> Iterator[str]:
    if elements:
        yield f"{verb} element {table} {name} {{ {', '.join(sorted(elements))} }}"


def _rule_commands(table: str, chain: str, rules: Iterable[str]) -> Iterator[str]:
    return (f"add rule {table} {chain} {rule}" for rule in rules)


def _join_lines(lines: Iterable[str]) -> str:
    return "".join(f"{line}\n" for line in lines)
