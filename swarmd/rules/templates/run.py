"""Template evaluation.

Referring to an unknown struct field or a missing map key is an error.
"""

from collections.abc import Mapping
from typing import Final

from swarmd.rules.templates.budget import Budget
from swarmd.rules.templates.errors import TemplateError
from swarmd.rules.templates.functions import FUNCTIONS, MISUSE, Function, check_argument_count, cost
from swarmd.rules.templates.scope import Scope
from swarmd.rules.templates.syntax import parse
from swarmd.rules.templates.tree import Block, Node, Nodes, Operand, Pipeline
from swarmd.rules.templates.values import Struct, kind_of, raw, to_string, truth

_MAX_EXCERPT_LENGTH: Final = 200


def expand(
    text: str,
    values: Struct,
    functions: Mapping[str, Function] | None = None,
    budget: Budget | None = None,
) -> str:
    """Expand a template, or raise TemplateError.

    `functions` extends the built-in functions. Pass the same `budget` to several calls to limit
    their combined cost.
    """
    if "{{" not in text:
        return text
    all_functions = {**FUNCTIONS, **(functions or {})}
    budget = budget or Budget()
    try:
        nodes = parse(text, all_functions, budget)
        return _Evaluator(text, values, all_functions, budget).render(nodes, values)
    except RecursionError as error:
        raise TemplateError("template: expansion: nested too deeply") from error


class _Evaluator:
    def __init__(
        self, source: str, values: Struct, functions: Mapping[str, Function], budget: Budget
    ) -> None:
        self._source = source
        self._functions = functions
        self._budget = budget
        self._output: list[str] = []
        self._scope = Scope()
        self._scope.declare("$", values)

    def render(self, nodes: Nodes, dot: object) -> str:
        self._run_nodes(nodes, dot)
        return "".join(self._output)

    def _run_nodes(self, nodes: Nodes, dot: object) -> None:
        with self._scope.block():
            for node in nodes:
                self._run_node(node, dot)

    def _run_node(self, node: Node, dot: object) -> None:
        self._budget.step()
        if isinstance(node, str):
            self._write(node)
        elif isinstance(node, Block):
            with self._scope.block():
                self._run_block(node, dot)
        else:
            value = self._eval_pipeline(node, dot)
            if not node.variables:
                self._budget.spend(0 if isinstance(value, str) else cost("print", [value]))
                self._write(to_string(value))

    def _write(self, text: str) -> None:
        self._budget.spend(len(text))
        self._output.append(text)

    def _run_block(self, block: Block, dot: object) -> None:
        if block.keyword == "range":
            self._run_range(block, dot)
            return
        value = self._eval_pipeline(block.pipeline, dot)
        if truth(value):
            self._run_nodes(block.body, value if block.keyword == "with" else dot)
        else:
            self._run_nodes(block.otherwise, dot)

    def _run_range(self, block: Block, dot: object) -> None:
        # Ranging over an integer is not supported, because a large one would block the process.
        items = self._eval_commands(block.pipeline, dot)
        if isinstance(items, list):
            items = dict(enumerate(items))
        if not isinstance(items, dict):
            message = f"range can't iterate over {_truncate(to_string(items))}"
            raise self._error(block.pipeline.commands[0][0], message)
        self._budget.spend(len(items))
        for key in sorted(items):
            with self._scope.block():
                self._run_iteration(block, key, items[key])
        if not items:
            self._run_nodes(block.otherwise, dot)

    def _run_iteration(self, block: Block, key: object, item: object) -> None:
        names = block.pipeline.variables
        values = (item,) if len(names) == 1 else (key, item)
        for name, value in zip(names, values, strict=False):
            self._bind(name, value, declares=block.pipeline.declares)
        self._run_nodes(block.body, item)

    def _eval_pipeline(self, pipeline: Pipeline, dot: object) -> object:
        value = self._eval_commands(pipeline, dot)
        for name in pipeline.variables:
            self._bind(name, value, declares=pipeline.declares)
        return value

    def _eval_commands(self, pipeline: Pipeline, dot: object) -> object:
        value: object = None
        for index, command in enumerate(pipeline.commands):
            value = self._eval_command(command, dot, [value] if index else [])
        return value

    def _bind(self, name: str, value: object, *, declares: bool) -> None:
        bind = self._scope.declare if declares else self._scope.assign
        bind(name, value)

    def _eval_command(
        self, command: tuple[Operand, ...], dot: object, piped: list[object]
    ) -> object:
        first, *rest = command
        if first.kind == "function":
            return self._call(first, rest, dot, piped)
        value = self._eval_operand(first, dot) if first.kind != "nil" else None
        if callable(value):  # a method, as in {{.Label "a"}}
            try:
                return value(*(self._eval_operand(operand, dot) for operand in rest), *piped)
            except MISUSE as error:
                name = first.fields[-1]
                raise self._error(first, f"error calling {name}: {error}") from error
        if rest or piped:
            excerpt = _truncate(self._source_text(first))
            raise self._error(first, f"can't give argument to non-function {excerpt}")
        if first.kind == "nil":
            raise self._error(first, "nil is not a command")
        return value

    def _call(
        self, callee: Operand, rest: list[Operand], dot: object, piped: list[object]
    ) -> object:
        name = str(callee.value)
        if name in ("and", "or") and rest:
            return self._short_circuit(name, rest, dot, piped)
        arguments = [*(self._eval_operand(operand, dot) for operand in rest), *piped]
        self._budget.spend(cost(name, arguments))
        try:
            result = self._functions[name](*arguments)
        except MISUSE as error:
            count_error = check_argument_count(name, self._functions[name], len(arguments))
            raise self._error(callee, count_error or f"error calling {name}: {error}") from error
        self._budget.spend(len(result) if isinstance(result, str) else 0)
        return result

    def _short_circuit(
        self, name: str, rest: list[Operand], dot: object, piped: list[object]
    ) -> object:
        value: object = None
        for operand in rest:
            value = self._eval_operand(operand, dot)
            if truth(value) == (name == "or"):
                return value
        return piped[0] if piped else value

    def _eval_operand(self, operand: Operand, dot: object) -> object:
        self._budget.step()
        if operand.kind == "function":
            return self._call(operand, [], dot, [])
        value = self._eval_base(operand, dot)
        for name in operand.fields:
            value = self._get_field(operand, value, name)
        return value

    def _eval_base(self, operand: Operand, dot: object) -> object:
        if isinstance(operand.value, Pipeline):
            return self._eval_pipeline(operand.value, dot)
        if operand.kind == "dot":
            return dot
        if operand.kind == "variable":
            return self._scope[str(operand.value)]
        return operand.value

    def _get_field(self, operand: Operand, value: object, name: str) -> object:
        if isinstance(value, Struct) and name in value.fields:
            return value.fields[name]
        if isinstance(value, dict):
            if name not in value:
                raise self._error(operand, f'map has no entry for key "{name}"')
            return value[name]
        raise self._error(operand, f"can't evaluate field {name} in type {kind_of(value)}")

    def _source_text(self, operand: Operand) -> str:
        return self._source[operand.start : operand.end]

    def _error(self, operand: Operand, message: str) -> TemplateError:
        before = self._source[: operand.at]
        line = before.count("\n") + 1
        column = len(raw(before.rpartition("\n")[2]))
        return TemplateError(
            f"template: expansion:{line}:{column}: "
            f'executing "expansion" at <{_truncate(self._source_text(operand))}>: {message}'
        )


def _truncate(text: str) -> str:
    """Shorten text for a message."""
    return text if len(text) <= _MAX_EXCERPT_LENGTH else f"{text[:_MAX_EXCERPT_LENGTH]}..."
