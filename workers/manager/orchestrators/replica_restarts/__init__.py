"""Restarts of tasks: the policy, the replacements and the circuit breaker."""
