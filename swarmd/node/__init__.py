"""The node's parent process, which starts, supervises and stops its subprocesses.

On the first node of a cluster, the manager creates the root CA and the node certificate. The agent
starts in parallel, but receives its configuration only once the certificate exists. A joining node
starts only the agent, which enrolls and reports the role it was given. After that, the certificate
on disk determines the role. Promotion and demotion start or stop the manager without interrupting
the agent.

"Worker" in class and function names refers to a subprocess from the `workers` package, not to the
node role. This package uses only the standard library, to keep the parent small and reliable.
"""

from swarmd.node.node import Node
from swarmd.node.run import run_node

__all__ = ["Node", "run_node"]
