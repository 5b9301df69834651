"""Sample applications that the tests deploy."""
