"""Rules for scheduled jobs."""
