"""Rules for starting, restarting, moving and stopping tasks."""
