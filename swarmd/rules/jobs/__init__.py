"""Rules for jobs: their schedules, their runs, and the outcomes of those."""
