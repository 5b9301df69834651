"""Manager monitoring: metrics, debug endpoints, peer health checks and clock jumps."""
