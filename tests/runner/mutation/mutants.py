"""Mutants of the modules in `[tool.mutmut]`, and their installation in the running process.

mutmut changes operators, conditions, numbers and assigned values. This module also applies those
changes to properties and module-level tables, and adds two kinds: `operand` drops one operand of
`and` or `or`, and `row` drops one row of a table.

Strings, log calls, scalar constants and call arguments are not mutated. Most changed arguments only
raise `TypeError`, which would inflate the score.
"""

import ast
import difflib
import importlib
import inspect
import sys
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path

import libcst as cst
from libcst import matchers
from mutmut.configuration import config
from mutmut.mutation.file_mutation import Mutation, MutationVisitor
from mutmut.mutation.mutators import mutation_operators
from mutmut.mutation.pragma_handling import get_ignored_lines

_Function = ast.FunctionDef | ast.AsyncFunctionDef
# A mutant of this function changes the mode of /tmp.
_UNSAFE_FUNCTIONS = {"_make_directory"}
# In `pending[key] = None`, the value is never read.
_ADDS_TO_ORDERED_SET = matchers.Assign(
    targets=[matchers.AssignTarget(matchers.Subscript())], value=matchers.Name("None")
)
_ROW = matchers.DictElement() | matchers.Element(matchers.Call() | matchers.Tuple())


def _drop_operand(node: cst.BooleanOperation) -> Iterator[cst.BaseExpression]:
    """Drop one operand. In a chain, the nested operation on the left drops its own."""
    is_chain = type(getattr(node.left, "operator", None)) is type(node.operator)
    for kept in (node.left,) if is_chain else (node.left, node.right):
        yield kept.with_changes(lpar=[*node.lpar, *kept.lpar], rpar=[*kept.rpar, *node.rpar])


def _drop_row(node: cst.CSTNode) -> Iterator[cst.RemovalSentinel]:
    if matchers.matches(node, _ROW):
        yield cst.RemoveFromParent()


OPERATORS = [
    *mutation_operators,
    (cst.BooleanOperation, "operand", _drop_operand),
    ((cst.Element, cst.DictElement), "row", _drop_row),
]


class _Visitor(MutationVisitor):
    """Also visits decorated functions, which mutmut's own runner cannot replace."""

    def _skip_node_and_children(self, node: cst.CSTNode) -> bool:
        if isinstance(node, cst.FunctionDef):
            return node.name.value in _UNSAFE_FUNCTIONS
        return super()._skip_node_and_children(node)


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
        diff = difflib.ndiff(self.module.code.splitlines(), self.mutated_source().splitlines())
        lines = (f"    {line[0]} {line[1:].strip()}" for line in diff if line[0] in "+-")
        return "\n".join([f"{self.path}:{self.line}", *lines])


def find_mutants(locations: list[str], kinds: list[str]) -> Iterator[Mutant]:
    """Yield the mutants of these kinds at each PATH or PATH:LINE. An empty list selects all."""
    paths = {Path(location.partition(":")[0]) for location in locations} or {
        path
        for directory in config().source_paths
        for path in directory.rglob("*.py")
        if config().should_mutate(path)
    }
    operators = [operator for operator in OPERATORS if not kinds or operator[1] in kinds]
    for path in sorted(paths):
        wrapper = cst.MetadataWrapper(cst.parse_module(source := path.read_text()))
        visitor = _Visitor(operators, get_ignored_lines(str(path), source, wrapper, None))
        module, tables = wrapper.visit(visitor), _find_tables(source).values()
        for mutation in visitor.mutations:
            mutant = Mutant(path, module, mutation)
            is_selected = not locations or {str(path), f"{path}:{mutant.line}"} & set(locations)
            if is_selected and _is_useful(mutant, tables):
                yield mutant


def _find_tables(source: str) -> dict[str, ast.AnnAssign]:
    """Return the module's constants that contain a collection, by name."""
    return {
        node.target.id: node
        for node in ast.parse(source).body
        if isinstance(node, ast.AnnAssign)
        and node.value
        and any(isinstance(part, ast.Tuple | ast.Dict) for part in ast.walk(node.value))
    }


def _is_useful(mutant: Mutant, tables: Iterable[ast.AnnAssign]) -> bool:
    mutation = mutant.mutation
    if any(table.lineno <= mutant.line <= table.end_lineno for table in tables):
        return not isinstance(mutation.original_node, cst.AnnAssign)
    is_in_function = isinstance(mutation.contained_by_top_level_function, cst.FunctionDef)
    return is_in_function and not matchers.matches(
        mutation.original_node, _ADDS_TO_ORDERED_SET | _ROW
    )


def install(path: Path, source: str, **new_globals: object) -> None:
    """Replace a module's functions and tables in place, so that imported names see the change."""
    module = importlib.import_module(".".join(path.with_suffix("").parts))
    vars(module).update(new_globals)
    namespace = {"__name__": module.__name__, **new_globals}
    exec(compile(source, str(path), "exec"), namespace)
    _copy_code(namespace, vars(module), path)
    originals = _find_tables(path.read_text())
    for name, table in _find_tables(source).items():
        if ast.dump(table) != ast.dump(originals[name]):
            # Evaluated again, because the rows must refer to the module's own classes.
            old = getattr(module, name)
            exec(ast.unparse(table), vars(module))
            for importer in list(sys.modules.values()):
                if getattr(importer, "__dict__", {}).get(name) is old:
                    setattr(importer, name, getattr(module, name))


def _copy_code(source, target, path: Path) -> None:
    for name in source.keys() & target.keys():
        new, old = _undecorated(source[name]), _undecorated(target[name])
        if inspect.isclass(new) and new is not old:
            _copy_code(vars(new), vars(old), path)
        elif inspect.isfunction(new) and new.__code__.co_filename == str(path):
            old.__code__, old.__kwdefaults__ = new.__code__, new.__kwdefaults__
            old.__defaults__ = new.__defaults__


def _undecorated(value):
    if isinstance(value, property):
        return value.fget
    return value.func if isinstance(value, cached_property) else inspect.unwrap(value)


def install_probes(path: Path, mutants: Iterable[tuple[int, Mutant]], reached: set[int]) -> None:
    """Make the statement that contains each mutant add the mutant's number to `reached`.

    A mutant in a table is reached by each function that names the table.
    """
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
        probe = ast.parse(f"_reached.add({number})").body[0]
        if isinstance(statement, _Function):  # a default argument
            statement.body.insert(0, probe)
        elif block is tree.body:
            for function in _find_readers(tree, statement.target.id):
                function.body.insert(0, probe)
        else:
            block.insert(block.index(statement), probe)
    install(path, ast.unparse(tree), _reached=reached)


def _find_readers(tree: ast.Module, name: str) -> list[_Function]:
    return [
        function
        for function in ast.walk(tree)
        if isinstance(function, _Function)
        and any(isinstance(node, ast.Name) and node.id == name for node in ast.walk(function))
    ]
