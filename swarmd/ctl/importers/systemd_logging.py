"""Convert a unit's output settings to a log driver."""

from typing import Any, Final

from swarmd.ctl.importers.directives import Directive, UnsupportedValueError
from swarmd.ctl.importers.placeholders import render_templates
from swarmd.ctl.importers.systemd_file import Unit
from swarmd.rules.runtime import log_drivers

_KEYS: Final = {"stdout": "StandardOutput", "stderr": "StandardError"}
_JOURNAL: Final = ("journal", "syslog")  # systemd treats them alike
_FILE_MODES: Final = ("append", "file", "truncate")


def logging(unit: Unit) -> dict[str, Any]:
    """Return the service's `logging` section. Other destinations are left to be reported.

    A file takes precedence over the journal, which is used only if the unit refers to it.
    """
    section = unit.service
    directives = {
        stream: assignments[-1]
        for stream, key in _KEYS.items()
        if (assignments := section.peek(key)) and assignments[-1].value
    }
    section.accept("StandardOutput", ("",))
    section.accept("StandardError", ("", "inherit"))
    if "stdout" in directives and (
        "stderr" not in directives or directives["stderr"].value == "inherit"
    ):
        directives["stderr"] = directives["stdout"]
    values = [directives[stream].value if stream in directives else "" for stream in _KEYS]
    if values == ["null", "null"]:
        section.consume(*_KEYS.values())
        return {"driver": "none"}
    files = {
        stream: directive
        for stream, directive in directives.items()
        if directive.value.partition(":")[0] in _FILE_MODES
    }
    if files:
        return _file(unit, files)
    identifier = section.peek("SyslogIdentifier")
    if not (set(values) & set(_JOURNAL) or (identifier and "" in values)):
        return {}
    for key in _KEYS.values():
        section.accept(key, _JOURNAL)
    tag = section.parse(lambda text: _tag(unit, text), "SyslogIdentifier")
    return {"driver": log_drivers.JOURNALD, "options": {"tag": tag}}


def _file(unit: Unit, files: dict[str, Directive]) -> dict[str, Any]:
    paths = {}
    for directive in dict.fromkeys(files.values()):
        unit.service.consume(directive.key)
        mode, _, path = directive.value.partition(":")
        with unit.service.converting(directive):
            paths[directive] = render_templates(unit.expand(path, templated=True))
            if not paths[directive].startswith("/"):
                raise ValueError("the path must be absolute")
        if mode != "append":
            unit.service.warn(directive, "differs: output is appended to the file")
    options = {f"{stream}-path": paths[directive] for stream, directive in files.items()}
    if options.get("stdout-path") == options.get("stderr-path"):
        options = {"path": options["stdout-path"]}
    return {"driver": log_drivers.FILE, "options": options | {"max-size": log_drivers.NO_ROTATION}}


def _tag(unit: Unit, text: str) -> str:
    tag = unit.expand(text, templated=True)
    if " " in tag:
        raise UnsupportedValueError("a tag cannot contain spaces")
    return render_templates(tag)
