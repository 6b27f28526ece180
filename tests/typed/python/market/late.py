"""A table that the description must have, although only a function imports its module."""

from decimal import Decimal

from statehouse import Table

notes = Table("notes", key=Decimal, value=str)
