"""Backends for Django: `sessions` and `cache`. Only these modules need Django."""
