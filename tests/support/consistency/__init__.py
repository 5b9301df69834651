"""Load and faults for a quorum of managers, and the check of the resulting history."""
