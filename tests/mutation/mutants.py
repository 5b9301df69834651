"""Mutants of the modules in `[tool.mutmut]`, and their installation in the running process."""

import ast
import importlib
import inspect
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path

import libcst as cst
from libcst import matchers
from mutmut.configuration import config
from mutmut.mutation.file_mutation import Mutation, create_mutations

# A mutant of this function changes the mode of /tmp.
_UNSAFE_FUNCTIONS = {"_make_directory"}
# In `pending[key] = None`, the value is never read.
_ADDS_TO_ORDERED_SET = matchers.Assign(
    targets=[matchers.AssignTarget(matchers.Subscript())], value=matchers.Name("None")
)


@dataclass(frozen=True, eq=False)
class Mutant:
    path: Path
    module: cst.Module
    mutation: Mutation

    @property
    def line(self) -> int:
        return self.mutation.source_span.start_line

    def mutated_source(self) -> str:
        return self.module.deep_replace(
            self.mutation.original_node, self.mutation.mutated_node
        ).code

    def __str__(self) -> str:
        pairs = zip(self.module.code.splitlines(), self.mutated_source().splitlines(), strict=False)
        old, new = next((old, new) for old, new in pairs if old != new)
        return f"{self.path}:{self.line}\n    - {old.strip()}\n    + {new.strip()}"


def find_mutants(locations: list[str]) -> Iterator[Mutant]:
    """Yield the mutants at these locations, each a PATH or PATH:LINE, or else all mutants."""
    paths = {Path(location.partition(":")[0]) for location in locations} or {
        path
        for directory in config().source_paths
        for path in directory.rglob("*.py")
        if config().should_mutate(path)
    }
    for path in sorted(paths):
        module, mutations, *_ = create_mutations(str(path), path.read_text())
        for mutation in filter(_is_useful, mutations):
            mutant = Mutant(path, module, mutation)
            if not locations or {str(path), f"{path}:{mutant.line}"} & set(locations):
                yield mutant


def _is_useful(mutation: Mutation) -> bool:
    function = mutation.contained_by_top_level_function
    if not isinstance(function, cst.FunctionDef) or function.name.value in _UNSAFE_FUNCTIONS:
        return False
    return not matchers.matches(mutation.original_node, _ADDS_TO_ORDERED_SET)


def install(path: Path, source: str | ast.Module, **new_globals: object) -> None:
    """Replace the code of a module's functions in place, so that imported names see the change."""
    module = importlib.import_module(".".join(path.with_suffix("").parts))
    vars(module).update(new_globals)
    namespace = {"__name__": module.__name__, **new_globals}
    exec(compile(source, str(path), "exec"), namespace)
    _copy_code(namespace, vars(module), path)


def _copy_code(source, target, path: Path) -> None:
    for name in source.keys() & target.keys():
        new, old = (getattr(names[name], "__func__", names[name]) for names in (source, target))
        if inspect.isclass(new) and new is not old:
            _copy_code(vars(new), vars(old), path)
        elif inspect.isfunction(new) and new.__code__.co_filename == str(path):
            old.__code__, old.__kwdefaults__ = new.__code__, new.__kwdefaults__
            old.__defaults__ = new.__defaults__


def install_probes(path: Path, mutants: Iterable[tuple[int, Mutant]], reached: set[int]) -> None:
    """Make the statement that contains each mutant add the mutant's number to `reached`."""
    tree = ast.parse(path.read_text())
    blocks = [
        block
        for node in ast.walk(tree)  # outer blocks come first
        for _, block in ast.iter_fields(node)
        if isinstance(block, list) and block and isinstance(block[0], ast.stmt)
    ]
    statements = [(block, statement) for block in blocks for statement in block]
    for number, mutant in mutants:
        *_, (block, statement) = (
            pair for pair in statements if pair[1].lineno <= mutant.line <= pair[1].end_lineno
        )
        if isinstance(statement, ast.FunctionDef | ast.AsyncFunctionDef):  # a default argument
            block, statement = statement.body, statement.body[0]
        block.insert(block.index(statement), ast.parse(f"_reached.add({number})").body[0])
    install(path, tree, _reached=reached)
