"""Parser for the supported subset of Go's template syntax.

    template = { text | action }            action   = "{{" … "}}", "{{- … -}}" trims whitespace
    action   = pipeline | if | with | range, each closed by "end", with "else" between
    pipeline = [ $x [ "," $y ] ":=" ] command { "|" command }
    command  = operand { operand }          operand  = .Field  $x  "text"  1  name  ( pipeline )

define, block, template, break and continue are not supported, because specs do not need them.
"""

from collections.abc import Collection, Iterator
from contextlib import contextmanager
from typing import Final

from swarmd.rules.templates.budget import Budget
from swarmd.rules.templates.lexer import Action, Token, tokenize
from swarmd.rules.templates.literals import literal
from swarmd.rules.templates.scope import Scope
from swarmd.rules.templates.tree import Block, Node, Nodes, Operand, Pipeline

_BLOCKS: Final = frozenset({"if", "with", "range"})
_UNSUPPORTED: Final = frozenset({"define", "block", "template", "break", "continue"})
_MAX_RANGE_VARIABLES: Final = 2  # key and value
_MAX_DEPTH: Final = 50  # nesting of blocks and parentheses; also bounds evaluation


def parse(source: str, functions: Collection[str], budget: Budget) -> Nodes:
    """Parse a template that may call only these functions; raises TemplateError."""
    return _Parser(tokenize(source, budget), functions).parse()


class _Parser:
    def __init__(self, items: Iterator[str | Action], functions: Collection[str]) -> None:
        self._items = items
        self._functions = functions
        self._scope = Scope()
        self._scope.declare("$")
        self._depth = 0

    def parse(self) -> Nodes:
        nodes, closing = self._parse_nodes()
        if closing is not None:
            raise closing.error(f"unexpected {{{{{closing.tokens[closing.next].text}}}}}")
        return nodes

    def _parse_nodes(self) -> tuple[Nodes, Action | None]:
        """Parse up to the next `else` or `end`. Return the nodes and that action (None at EOF)."""
        nodes: list[Node] = []
        with self._scope.block():
            for item in self._items:
                if isinstance(item, str):
                    nodes.extend([item] if item else [])
                elif item.keyword() in ("else", "end"):
                    return tuple(nodes), item
                else:
                    nodes.append(self._parse_node(item))
        return tuple(nodes), None

    def _parse_node(self, action: Action) -> Node:
        name = action.keyword()
        if name in _UNSUPPORTED:
            raise action.error(f"{{{{{name}}}}} is not supported in a spec")
        return (
            self._parse_block(name, action)
            if name in _BLOCKS
            else self._parse_pipeline(action, "command")
        )

    def _parse_block(self, keyword: str, action: Action) -> Block:
        action.next += 1
        with self._nest(action), self._scope.block():
            pipeline = self._parse_pipeline(action, keyword)
            body, closing = self._parse_nodes()
            otherwise: Nodes = ()
            if closing is not None and closing.keyword() == "else":
                otherwise, closing = self._parse_else(keyword, closing)
        if closing is None:
            raise action.error("unexpected EOF")
        if closing.keyword() == "else":
            raise closing.error("expected end; found {{else}}")
        return Block(keyword, pipeline, body, otherwise)

    def _parse_else(self, keyword: str, action: Action) -> tuple[Nodes, Action | None]:
        """Parse an else branch. An `else if` shares its `end` with the enclosing `if`."""
        action.next += 1
        action.skip_space()
        inner = action.peek()
        if inner is None:
            return self._parse_nodes()
        if inner.text != keyword or keyword == "range":
            raise action.error(f"unexpected <{inner.text}> in {{{{else}}}}")
        return (self._parse_block(keyword, action),), Action([], action.source, action.start)

    def _parse_pipeline(self, action: Action, context: str) -> Pipeline:
        """Parse the rest of an action as a pipeline."""
        pipeline = self._parse_commands(action, context)
        rest = action.peek()
        if rest is not None:
            raise action.error(f"unexpected <{rest.text}> in {context}")
        return pipeline

    def _parse_commands(self, action: Action, context: str) -> Pipeline:
        names, declares = _parse_declaration(action)
        if len(names) > (_MAX_RANGE_VARIABLES if context == "range" else 1):
            raise action.error(f"too many declarations in {context}")
        commands = [self._parse_command(action)]
        while action.take("sign", "|"):
            commands.append(self._parse_command(action))
        for name in names:
            self._bind_variable(action, name, declares=declares)
        return Pipeline(names, declares, tuple(commands))

    def _bind_variable(self, action: Action, name: str, *, declares: bool) -> None:
        if declares:
            self._scope.declare(name)
        elif name not in self._scope:
            raise action.error(f'undefined variable "{name}"')

    def _parse_command(self, action: Action) -> tuple[Operand, ...]:
        operands: list[Operand] = []
        action.skip_space()
        while operand := self._parse_operand(action):
            operands.append(operand)
            following = action.peek()
            if following is not None and following.kind not in ("space", "sign"):
                raise action.error(f"unexpected {following.text} in operand")
            action.skip_space()
        if not operands:
            raise action.error("missing value for command")
        return tuple(operands)

    def _parse_operand(self, action: Action) -> Operand | None:
        token = action.peek()
        if token is None or token.kind == "space":
            return None
        kind, value = self._parse_value(action, token)
        if not kind:
            return None
        fields = [token.text[1:]] if token.kind == "field" else []
        position = token.at
        while link := action.take("field"):
            position = link.at if len(fields) <= 1 else position  # the position that Go reports
            fields.append(link.text[1:])
        if fields and kind in ("literal", "nil", "function"):
            raise action.error(f"unexpected . after term {token.text!r}")
        end = action.tokens[action.next - 1].end
        return Operand(kind, value, tuple(fields), token.at, end, position)

    def _parse_value(self, action: Action, token: Token) -> tuple[str, object]:
        """Return the kind and value of the operand at `token`. The kind is "" if there is none."""
        if token.kind == "sign":
            return self._parse_parentheses(action) if token.text == "(" else ("", None)
        action.next += 1
        if token.kind in ("field", "dot"):
            return "dot", None
        if token.kind == "variable":
            self._bind_variable(action, token.text, declares=False)
            return "variable", token.text
        if token.kind == "word":
            return self._parse_identifier(action, token.text)
        return "literal", literal(action, token)

    def _parse_parentheses(self, action: Action) -> tuple[str, object]:
        action.next += 1
        with self._nest(action):
            pipeline = self._parse_commands(action, "parenthesized pipeline")
        if not action.take("sign", ")"):
            raise action.error("unclosed left paren")
        return "pipeline", pipeline

    def _parse_identifier(self, action: Action, name: str) -> tuple[str, object]:
        if name in ("true", "false"):
            return "literal", name == "true"
        if name == "nil":
            return "nil", None
        if name not in self._functions:
            raise action.error(f'function "{name}" not defined')
        return "function", name

    @contextmanager
    def _nest(self, action: Action) -> Iterator[None]:
        self._depth += 1
        if self._depth > _MAX_DEPTH:
            raise action.error("nested too deeply")
        yield
        self._depth -= 1


def _parse_declaration(action: Action) -> tuple[tuple[str, ...], bool]:
    """Return the variables that the pipeline sets, and whether it declares them."""
    start = action.next
    names: list[str] = []
    action.skip_space()
    while variable := action.take("variable"):
        names.append(variable.text)
        action.skip_space()
        sign = action.take("sign", ":=") or action.take("sign", "=")
        if sign:
            return tuple(names), sign.text == ":="
        if not action.take("sign", ","):
            break
        action.skip_space()
    action.next = start  # not a declaration: parse the variables as operands
    return (), False
