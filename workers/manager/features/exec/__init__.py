"""Authorization and recording of exec and cp, and one-off tasks."""
