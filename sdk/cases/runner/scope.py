"""The names that the Python expressions of the cases can use."""

# ruff: noqa: F401

from array import array
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from enum import Enum
from math import inf, nan
from pathlib import Path
from types import MappingProxyType
from typing import Annotated, Any
from uuid import UUID

from pydantic import PlainSerializer, Secret, SecretBytes, SecretStr, create_model
from pydantic.dataclasses import dataclass


def model(kind, value):
    return create_model("Model", field=(kind, ...), __config__={"arbitrary_types_allowed": True})(field=value)


def aliased_dataclass(kind, value):
    @dataclass(config={"alias_generator": str.title})
    class Aliased:
        field: kind

    return Aliased(Field=value)
