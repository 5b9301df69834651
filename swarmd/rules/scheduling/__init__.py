"""Facts about tasks and nodes that placement depends on."""
