"""Pack, download and unpack artifacts in constant memory. All functions block."""
