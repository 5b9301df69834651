"""State directories and backups that the releases have written, and the test that opens them."""
