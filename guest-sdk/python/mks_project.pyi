# `mks plugin build` generates this module from pyproject.toml and plugin.py.

NAME: str
VERSION: str
EXPORTS_MEANING: bool
