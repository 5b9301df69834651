"""Follow operations and task moves, display their progress and explain delays and failures."""
