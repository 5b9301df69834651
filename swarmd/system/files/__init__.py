"""Opening, locking, flushing and watching files, including those that a task's user controls."""
