"""Names for services that were given none: an adjective and an animal (pure)."""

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


def generate_name(random: Random) -> str:
    """With a number, as a cluster may have many."""
    words = random.choice(_ADJECTIVES), random.choice(_ANIMALS)
    return f"{'_'.join(words)}{random.randrange(1000)}"
