"""Leader components that reject tasks whose node or volume is no longer suitable."""
