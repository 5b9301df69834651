"""Generate Compose projects from a seed. They avoid the differences that the manual lists."""

import json
import random
from pathlib import Path
from typing import Any

import yaml

SHELL = {"SET": "shell", "EMPTY": "", "SPACED": "a  b", "BRACES": "k7{{Qz", "DOLLAR": "x$SET"}
REFERENCES = (
    *("$SET", "${SET}", "${EMPTY}", "$SPACED", "${DOLLAR}", "$$SET", "$${SET}", "$$$SET"),
    *("${NONE:-d}", "${NONE-d}", "${EMPTY:-d}", "${EMPTY-d}", "${SET:+y}", "${EMPTY:+y}"),
    *("${EMPTY+y}", "${NONE+y}", "${SET:?m}", "${EMPTY?m}", "${NONE:-$SET}", "${NONE:-a$$b}"),
    *("${NONE:-${EMPTY:-z}}", "${SET:-{x}}", "${NONE:-{x}}", "${DOT:-no}", "${A:-no}", "${B-no}"),
)
TEXTS = ("a", "x/y", "=", "é", "#", " #", " ", "\t", ":", "$1", "$ ", "$(date)", "\\n", "\\\\", "%")
WORDS = (
    *("run", "--flag=1", "#ops", "a#b", "''", '""', "'a  b'", '"a  b"', "a\\ b", "'a\\b'"),
    *('"a\\"b"', '"a\\nb"', "a\\tb", "'a'\"b\"c", "'a && b'", '"a|b"', "\\;", "$(date +%s)"),
    *("`id -u`", '"$(date)"', "~/x", "*", "é", "'it'\\''s'", "$(a 'b c')", "\n"),
)
VARIABLES = ("A", "B", "C", "D", "SET")
SECRETS = ("one", "two", "three")
CONDITIONS = ("service_started", "service_healthy", "service_completed_successfully")


class Tagged:
    """A value with `!reset` or `!override`."""

    def __init__(self, tag: str, value: Any) -> None:
        self.tag, self.value = tag, value


class _Dumper(yaml.SafeDumper):
    def represent_tagged(self, item: Tagged) -> yaml.Node:
        node = self.represent_data(item.value)
        node.tag = item.tag
        return node

    def ignore_aliases(self, data: Any) -> bool:
        return True


_Dumper.add_representer(Tagged, _Dumper.represent_tagged)


class Generator:
    """Writes one project. `files` and `environment` are the arguments for both programs."""

    def __init__(self, seed: int, root: Path) -> None:
        self._random, self._root, self._count = random.Random(seed), root, 0
        self._special: set[str] = set()
        self.environment = SHELL | {"HOME": str(root / "home")}
        if profiles := self._pick("", "debug", "debug,tools", "*"):
            self.environment["COMPOSE_PROFILES"] = profiles
        self.files = ["compose.yml"]
        self._write(".env", self._env_text(("DOT", "A")))
        names = ["db", "api", "web"]
        main = self._project(".", names)
        main["services"]["debug"] = self._service(".", names) | {
            "image": "debug",
            "profiles": [self._pick("debug", "tools")],
        }
        if self._chance(0.5):
            main["include"] = [self._include("sub", depth=2)]
            if self._chance(0.5):
                main["services"]["sub1"] = self._service(".", [], has_tags=True)
        self._write_yaml("compose.yml", main)
        for name in ("compose.override.yml", "other/third.yml")[: self._random.randrange(3)]:
            services = {
                key: self._service(".", names[: names.index(key)], has_tags=True)
                for key in self._some(names)
            }
            if self._chance(0.3):
                services["debug"] = {"profiles": self._pick(["tools"], Tagged("!reset", []))}
            self.files.append(self._write_yaml(name, {"services": services}))

    def _pick(self, *choices: Any) -> Any:
        return self._random.choice(choices)

    def _chance(self, probability: float) -> bool:
        return self._random.random() < probability

    def _some(self, choices: Any) -> list[Any]:
        return self._random.sample(list(choices), self._random.randint(1, min(3, len(choices))))

    def _write(self, name: str, text: str) -> str:
        (self._root / name).parent.mkdir(parents=True, exist_ok=True)
        (self._root / name).write_bytes(text.encode())
        return name

    def _write_yaml(self, name: str, value: Any) -> str:
        return self._write(name, yaml.dump(value, Dumper=_Dumper, allow_unicode=True))

    def _name(self, pattern: str) -> str:
        self._count += 1
        return pattern.format(self._count)

    def _text(self, *extra: str) -> str:
        pieces = self._some([*REFERENCES, *TEXTS, *TEXTS, *extra, *extra])
        return ".".join(pieces)

    def _env_text(self, names: Any, *extra: str) -> str:
        lines = []
        for name in self._some(names):
            value = self._pick(
                self._text(*extra),
                "'" + self._text(*extra, "\n", '"', "\\'") + "'",
                '"' + self._text(*extra, "\n", "'", '\\"', "\\$SET", "\\t", "\\q") + '"',
                "",
            )
            prefix, sign = self._pick("", "", "export ", "  "), self._pick("=", "=", " = ", ": ")
            lines.append(f"{prefix}{name}{sign}{value}{self._pick('', '', ' ', '  # note')}")
            lines += self._pick([], [], [""], ["# A=comment"], ["SPACED"], ["NONE"])
        end = self._pick("\n", "\n", "\r\n")
        return end.join(lines) + end

    def _env_file(self, directory: str) -> Any:
        name = self._name("vars/{}.env")
        if self._chance(0.1):
            return {"path": name, "required": False}
        if self._chance(0.2):
            lines = (f'{key}="{self._text("{{")}" # kept\n' for key in self._some(VARIABLES))
            self._write(f"{directory}/{name}", "".join(lines))
            return {"path": name, "format": "raw"}
        is_in_home = self._chance(0.1)
        text = self._env_text(VARIABLES, "{{", "$BRACES")
        self._write(f"{'home' if is_in_home else directory}/{name}", text)
        return f"~/{name}" if is_in_home else name

    def _command(self) -> Any:
        if self._chance(0.3):
            return [self._text() for _ in range(self._random.randint(1, 3))]
        words = self._some([*WORDS, "$SET", "$SPACED", '"$SPACED"', "${EMPTY}", "$$SET"])
        return self._pick(" ", "  ", "\n").join(["tool", *words])

    def _environment(self, directory: str) -> Any:
        """Return variables. Compose drops an entry that repeats an earlier one of a chain."""
        values = {}
        for name in self._some(VARIABLES):
            unique = self._name("{}")
            values[name] = self._pick(f"{self._text('$BRACES')}.{unique}", int(unique) + 0.5)
        if (name := self._pick(*VARIABLES)) not in self._special:
            self._special.add(name)
            values[name] = self._pick(True, None)
        # In an included project, Compose takes a name without a value only from a list.
        if (directory == "." or None not in values.values()) and self._chance(0.5):
            return values
        return [name if text is None else f"{name}={text}" for name, text in values.items()]

    def _check(self) -> Any:
        values = {
            "test": self._pick(self._text() + ".x", ["CMD", self._text()], ["NONE"]),
            "interval": self._pick("5s", "1m30s", "${NONE:-2s}"),
            "retries": self._pick(2, "${NONE:-4}"),
            "disable": self._chance(0.3),
        }
        return {key: values[key] for key in self._some(values)}

    def _secret(self, name: str) -> Any:
        target = self._pick("key", "/etc/key") + str(self._random.randrange(2))
        return self._pick(name, {"source": name}, {"source": name, "target": target})

    def _secrets(self) -> list[Any]:
        entries = map(self._secret, self._some(SECRETS))
        by_target = {
            json.dumps(item.get("target", item) if isinstance(item, dict) else item): item
            for item in entries
        }
        return list(by_target.values())

    def _dependencies(self, earlier: list[str]) -> Any:
        names = self._some(earlier)
        long = {
            name: {"condition": self._pick(*CONDITIONS)}
            | self._pick({}, {"restart": True}, {"required": False})
            for name in names
        }
        return self._pick(names, long)

    def _service(self, directory: str, earlier: list[str], *, has_tags: bool = False) -> Any:
        makers = {
            "command": self._command,
            "entrypoint": self._command,
            "environment": lambda: self._environment(directory),
            "env_file": lambda: [self._env_file(directory) for _ in range(self._pick(1, 2))],
            "healthcheck": self._check,
            "secrets": self._secrets,
            "networks": lambda: {"default": {"aliases": self._some("xyz")}},
            "volumes": lambda: [f"./{self._pick('a', 'b')}:/{self._pick('a', 'b')}"],
            **({"depends_on": lambda: self._dependencies(earlier)} if earlier else {}),
        }
        service = {key: make() for key, make in makers.items() if self._chance(0.5)}
        for key in makers if has_tags else ():
            if self._chance(0.08):
                service[key] = Tagged("!reset", [])
            elif self._chance(0.08) and not isinstance(value := makers[key](), str):
                service[key] = Tagged("!override", value)
        return service

    def _base(self, directory: str, depth: int) -> Any:
        """Write a file with a service to extend, and return the value of `extends`."""
        name = self._name(self._pick("base{}.yml", "lib/base{}.yml"))
        inner = str(Path(directory, name).parent)
        base = self._service(inner, [])
        if depth and self._chance(0.4):
            base["extends"] = self._base(inner, depth - 1)
        services = {"base": base, "unused": {"image": "${NONE}"}}
        self._write_yaml(f"{directory}/{name}", {"services": services})
        return {"file": name, "service": "base"}

    def _project(self, directory: str, names: list[str]) -> Any:
        services = {}
        for index, name in enumerate(names):
            extends = self._chance(0.5)
            services[name] = self._service(directory, names[:index], has_tags=extends)
            services[name]["image"] = name
            if extends and index and self._chance(0.5):
                services[name]["extends"] = self._pick(names[0], {"service": names[index - 1]})
            elif extends:
                services[name]["extends"] = self._base(directory, 2)
        own = SECRETS if directory == "." else SECRETS[:1]
        for name in own:
            self._write(f"{directory}/{name}.txt", f"{directory} {name}")
        return {"services": services, "secrets": {name: {"file": f"{name}.txt"} for name in own}}

    def _include(self, name: str, depth: int, parent: str = ".") -> Any:
        """Write a project in a directory of its own, and return the entry of `include`."""
        directory, names = f"{parent}/{name}", [f"{name}1", f"{name}2"]
        project = self._project(directory, names)
        if depth > 1 and self._chance(0.3):
            project["include"] = [self._include("deep", depth - 1, directory)]
        self._write_yaml(f"{directory}/compose.yml", project)
        if self._chance(0.6):
            self._write(f"{directory}/.env", self._env_text(("DOT", "B")))
        entry: dict[str, Any] = {"path": [f"{name}/compose.yml"]}
        if self._chance(0.3):
            override = {"services": {names[1]: self._service(directory, names[:1], has_tags=True)}}
            self._write_yaml(f"{directory}/more.yml", override)
            entry["path"].append(f"{name}/more.yml")
        if parent == "." and self._chance(0.3):
            entry["env_file"] = self._write(f"{name}.env", self._env_text(("DOT", "B")))
        return self._pick(entry, entry["path"][0])
