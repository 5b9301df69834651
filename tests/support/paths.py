"""Where the checkout is; tests/swarmkit has the facts about SwarmKit."""

from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).resolve().parents[2]
