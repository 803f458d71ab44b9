# `mks plugin build` generates this module from pyproject.toml and plugin.py.

NAME: str
VERSION: str
EXPORTS_MEANING: bool
EXPORTS_TRIMMING: bool
EXPORTS_REMOVALS: bool
EXPORTS_DOCUMENTS: bool
READS_PARAMETERS: bool
EXPORTS_CHECK: bool
