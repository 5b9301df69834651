"""Start the zygote in an interpreter that has no site-packages. Run this file by its path."""

import sys

if __name__ == "__main__":
    sys.path.append(__file__.rsplit("/", 4)[0] or "/")  # the parent of the `workers` package
    from workers.agent.spawn import zygote

    zygote.serve()
