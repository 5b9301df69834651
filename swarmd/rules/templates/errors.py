"""Template exceptions."""


class TemplateError(ValueError):
    """A template could not be parsed or expanded."""
