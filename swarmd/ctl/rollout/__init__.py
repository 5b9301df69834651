"""Wait for services to converge, display their progress and explain delays and failures."""
