"""Libraries that several subprocesses use. They import no subprocess."""
