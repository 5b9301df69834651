"""Long runs that look for leaks and lost tasks."""
