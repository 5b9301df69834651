"""Hide the host's node from the tests' Python processes, if there is no mount namespace.

The hook is loaded by a .pth file, because tests set their own PYTHONPATH and sitecustomize. That
file has no effect outside a test run.
"""

import importlib
import os
import sysconfig
from pathlib import Path
from typing import Final

_VARIABLE: Final = "TEST_PYTHON_HOOK"
PTH_LINE: Final = (
    f"import os; hook = os.environ.get('{_VARIABLE}');"
    " hook and exec(((file := open(hook, 'rb')).read(), file.close())[0], {})\n"
)


def hide_node() -> None:
    path = Path(sysconfig.get_path("purelib"), "swarmd-tests.pth")
    if not path.exists() or path.read_text() != PTH_LINE:
        draft = path.with_suffix(f".{os.getpid()}")
        draft.write_text(PTH_LINE)
        draft.replace(path)
    os.environ[_VARIABLE] = importlib.import_module("tests.support.host.python_hook").__file__
