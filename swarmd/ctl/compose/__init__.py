"""Convert version 3 Compose files to the specs of a stack.

`project.load_documents` substitutes variables in the parsed files, validates each result against
the schema and merges the files. Validation expands all short syntax, so later steps only handle one
canonical form. `stack.build_stack` then converts the project to specs.

The caller provides the parsed files, the environment and a function that reads referenced files.
Nothing in this package contacts the cluster.
"""
