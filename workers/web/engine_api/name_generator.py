"""Generate names for services that are created without one."""

from random import Random
from typing import Final

_ADJECTIVES: Final = (
    *("agile", "amber", "brave", "bright", "calm", "candid", "clever", "cosy", "eager", "early"),
    *("fair", "fleet", "frank", "gentle", "glad", "golden", "happy", "hardy", "jolly", "keen"),
    *("kind", "lively", "loyal", "lucid", "merry", "mild", "neat", "nimble", "patient", "plucky"),
    *("proud", "quick", "quiet", "ready", "robust", "sharp", "silver", "steady", "sunny", "swift"),
    *("tidy", "upbeat", "vivid", "warm", "wise", "witty", "young", "zesty"),
)
_ANIMALS: Final = (
    *("badger", "beaver", "bee", "bison", "crane", "cricket", "curlew", "deer", "dolphin", "eagle"),
    *("egret", "falcon", "ferret", "finch", "fox", "gannet", "gecko", "goose", "hare", "heron"),
    *("ibex", "jackdaw", "kestrel", "lark", "lizard", "lynx", "magpie", "marten", "mole", "newt"),
    *("orca", "otter", "owl", "plover", "puffin", "raven", "robin", "salmon", "seal", "sparrow"),
    *("starling", "stork", "swallow", "swan", "tern", "toad", "trout", "wren"),
)


def generate_name(rng: Random) -> str:
    """Return a name such as "brave_otter42". The number makes collisions unlikely."""
    parts = rng.choice(_ADJECTIVES), rng.choice(_ANIMALS)
    return f"{'_'.join(parts)}{rng.randrange(1000)}"
