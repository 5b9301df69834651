"""Convert version 3 Compose files to the specs of a stack.

`project.load` parses each file, substitutes variables, validates the result against the schema and
merges the files. Validation expands all short syntax, so later steps only handle one canonical
form. `stack.build_stack` then converts the project to specs.

The caller provides the file contents, the environment and a function that reads referenced files.
Nothing in this package contacts the cluster.
"""
