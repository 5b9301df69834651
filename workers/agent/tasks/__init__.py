"""The lifecycle of this node's tasks: state transitions, persistence and local restarts."""
