"""The syntax tree of a template."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Operand:
    """A value followed by optional field accesses.

    `kind` is dot, variable, literal, nil, function or pipeline. The operand spans
    `source[start:end]`, and `at` is the position reported in error messages.
    """

    kind: str
    value: object
    fields: tuple[str, ...]
    start: int
    end: int
    at: int


@dataclass(frozen=True, slots=True)
class Pipeline:
    """A chain of commands, each passing its result to the next, with an optional assignment."""

    variables: tuple[str, ...]
    declares: bool
    commands: tuple[tuple[Operand, ...], ...]


@dataclass(frozen=True, slots=True)
class Block:
    """An `if`, `with` or `range` block and its `else` branch."""

    keyword: str
    pipeline: Pipeline
    body: "Nodes"
    otherwise: "Nodes"


Node = str | Pipeline | Block
Nodes = tuple[Node, ...]
