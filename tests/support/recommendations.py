"""Find the commands that messages recommend, in the source and in a program's output."""
