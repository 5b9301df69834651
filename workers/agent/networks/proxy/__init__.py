"""The HTTPS proxy: an nginx that the agent configures, and that outlives the agent."""
