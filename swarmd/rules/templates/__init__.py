"""The subset of Go's text/template that service specs can use.

    text = expand("{{.Service.Name}}-{{.Task.Slot}}", context(task, node))

Managers use this package to validate templates and agents use it to expand them, so a template that
a manager accepts works on every agent. Unknown functions and variables are rejected at parse time,
and error messages match Go's. The package performs no I/O.
"""

from swarmd.rules.templates.budget import Budget
from swarmd.rules.templates.container import expand_container
from swarmd.rules.templates.errors import TemplateError
from swarmd.rules.templates.run import expand
from swarmd.rules.templates.task_context import context
from swarmd.rules.templates.values import Struct

__all__ = ["Budget", "Struct", "TemplateError", "context", "expand", "expand_container"]
