"""Makes the requests of schemathesis follow the two rules that OpenAPI cannot express."""

from typing import Any

import schemathesis


def without_fractions(value: Any) -> Any:
    """Writes 1.0 as 1. JSON Schema counts both as integers, but a node accepts only the second."""
    if isinstance(value, float) and value.is_integer():
        return int(value)
    if isinstance(value, list):
        return [without_fractions(item) for item in value]
    if isinstance(value, dict):
        return {name: without_fractions(item) for name, item in value.items()}
    return value


@schemathesis.hook
def before_call(_context: schemathesis.HookContext, case: schemathesis.Case, **_options: Any) -> None:
    # An assignment has the body validated again, and an absent one then counts as invalid.
    if isinstance(case.body, dict | list | float):
        case.body = without_fractions(case.body)
    case.query = query = without_fractions(case.query or {})
    # `_min_index` goes with the consistency `local`, and waits for its index.
    index = str(query.get("_min_index"))
    if index.isascii() and index.isdigit() and int(index) < 2**64:
        query["_min_index"] = 1
        if query.get("_consistency", "lease") in ("linearizable", "lease"):
            query["_consistency"] = "local"
