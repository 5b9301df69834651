"""The Docker clients that the tests run."""

import shutil

CLIENTS = sorted({path for path in ("/usr/bin/docker", shutil.which("docker")) if path})
